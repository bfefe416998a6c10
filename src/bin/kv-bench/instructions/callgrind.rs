//! Runs nodes under callgrind, and reads how many instructions they have executed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::BenchError;

const PROFILE: &str = "profile-";
/// Callgrind ends the name of a profile with the number of its thread.
const EVENT_LOOP: &str = "-01";
/// Only the disk thread calls the functions of this module.
const ENGINE_WRITE: &str = "fjall::batch::";

/// The directory with the profiles and the control pipes.
pub struct Callgrind(pub PathBuf);

impl Callgrind {
    /// Runs `program`, at first without counting.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("valgrind");
        command.args(["--quiet", "--tool=callgrind", "--instr-atstart=no", "--separate-threads=yes"]);
        command.args(["--fair-sched=yes", "--vgdb-poll=500", &self.pipes()]);
        command.arg(format!("--callgrind-out-file={}%p", self.0.join(PROFILE).display())).arg(program);
        command
    }

    fn pipes(&self) -> String {
        format!("--vgdb-prefix={}", self.0.join("vgdb").display())
    }

    /// Sends a monitor command to each process, and waits until it is done.
    pub fn control(&self, processes: &[u32], words: &[&str]) -> Result<(), BenchError> {
        for process in processes {
            // Without `--max-invoke-ms=0`, vgdb needs the permission to trace the process.
            let options = [&self.pipes(), "--max-invoke-ms=0", &format!("--pid={process}")];
            let output = Command::new("vgdb").args(options).args(words).output().map_err(BenchError::io("run vgdb"))?;
            if !output.status.success() {
                return Err(BenchError::Cluster(format!("vgdb failed: {}", String::from_utf8_lossy(&output.stderr))));
            }
        }
        Ok(())
    }

    /// The instructions of the event loops and the disk threads since the last call.
    pub fn take_count(&self, processes: &[u32]) -> Result<u64, BenchError> {
        self.control(processes, &["dump"])?;
        let read = || {
            let mut count = 0;
            for entry in fs::read_dir(&self.0)? {
                let (name, path) =
                    entry.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))?;
                if name.starts_with(PROFILE) && name.contains('.') {
                    count += request_instructions(&name, &fs::read_to_string(&path)?);
                    fs::remove_file(path)?;
                }
            }
            Ok(count)
        };
        match read().map_err(BenchError::io("read callgrind's profiles"))? {
            0 => Err(BenchError::Cluster("callgrind's profiles have no instructions".into())),
            count => Ok(count),
        }
    }
}

/// Zero for the profile of a background thread.
fn request_instructions(name: &str, profile: &str) -> u64 {
    let total = profile.lines().rev().find_map(|line| line.strip_prefix("totals:")?.trim().parse().ok());
    total.filter(|_| name.ends_with(EVENT_LOOP) || profile.contains(ENGINE_WRITE)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_threads_do_not_count() {
        let profile = |function| format!("events: Ir\nfn=(1) {function}\n0 70\n\ntotals: 70\n");
        assert_eq!(request_instructions("profile-9.1-01", &profile("main")), 70);
        assert_eq!(request_instructions("profile-9.1-07", &profile("fjall::batch::WriteBatch::commit")), 70);
        assert_eq!(request_instructions("profile-9.1-04", &profile("fjall::worker_pool::worker_tick")), 0);
    }
}
