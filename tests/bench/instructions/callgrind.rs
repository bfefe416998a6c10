//! Runs nodes under callgrind, and reads how many instructions they have executed.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use crate::BenchError;

const PROFILE: &str = "profile-";
/// Callgrind ends the name of a profile with the number of its thread.
const EVENT_LOOP: &str = "-01";
/// Only the disk thread calls the functions of this type.
const ENGINE_WRITE: &str = "kv_node::store::disk::Writer";
/// A worker thread runs the long batches of a transactional bucket.
const EXECUTOR: &str = "kv_transactions::state::executor::";
/// Every event loop calls the functions of this crate.
const RUNTIME: &str = "tokio::";

/// The directory with the profiles and the control pipes.
pub struct Callgrind(pub PathBuf);

impl Callgrind {
    /// Runs `program`, at first without counting.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("valgrind");
        command.args(["--quiet", "--tool=callgrind", "--instr-atstart=no", "--separate-threads=yes"]);
        command.args(["--fair-sched=yes", "--vgdb-poll=500"]).arg(program);
        // Valgrind reads these paths later, when `kv-server redis` has overwritten the command line with its title.
        let profile = format!("--callgrind-out-file={}%p", self.0.join(PROFILE).display());
        command.env("VALGRIND_OPTS", format!("{} {profile}", self.pipes()));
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

    /// The instructions of the threads that serve requests, since the last call.
    pub fn take_count(&self, processes: &[u32]) -> Result<u64, BenchError> {
        self.control(processes, &["dump"])?;
        let profiles = self.take_profiles().map_err(BenchError::io("read callgrind's profiles"))?;
        count(&profiles)
    }

    fn take_profiles(&self) -> io::Result<Vec<Profile>> {
        let mut profiles = vec![];
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(PROFILE) && name.contains('.') {
                profiles.push(Profile { name, text: fs::read_to_string(entry.path())? });
                fs::remove_file(entry.path())?;
            }
        }
        Ok(profiles)
    }
}

/// What callgrind has recorded for one thread.
struct Profile {
    name: String,
    text: String,
}

impl Profile {
    /// Zero for a background thread.
    fn request_instructions(&self) -> u64 {
        let total = self.text.lines().rev().find_map(|line| line.strip_prefix("totals:")?.trim().parse().ok());
        let serves_requests = [ENGINE_WRITE, EXECUTOR].iter().any(|module| self.text.contains(module));
        total.filter(|_| self.name.ends_with(EVENT_LOOP) || serves_requests).unwrap_or(0)
    }
}

fn count(profiles: &[Profile]) -> Result<u64, BenchError> {
    let count = profiles.iter().map(Profile::request_instructions).sum();
    if count == 0 {
        return Err(BenchError::Cluster("callgrind's profiles have no instructions".into()));
    }
    if !profiles.iter().any(|profile| profile.text.contains(RUNTIME)) {
        let problem =
            "kv-server has no symbols, so its disk thread cannot be counted; use a build that is not stripped";
        return Err(BenchError::Cluster(problem.into()));
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile(thread: u32, function: &str) -> Profile {
        let text = format!("events: Ir\nfn=(1) {function}\n0 70\n\ntotals: 70\n");
        Profile { name: format!("profile-9.1-{thread:02}"), text }
    }

    #[test]
    fn background_threads_do_not_count() {
        let profiles = [
            profile(1, "tokio::runtime::io::driver::Driver::turn"),
            profile(4, "kv_storage::fjall::flushers::run"),
            profile(7, "<kv_node::store::disk::Writer>::run"),
        ];
        assert_eq!(count(&profiles).unwrap(), 140);
    }

    #[test]
    fn a_stripped_program_is_refused() {
        let error = count(&[profile(1, "0x0000000000a1b2c0"), profile(7, "0x0000000000d4e5f0")]).unwrap_err();
        assert!(error.to_string().contains("no symbols"), "{error}");
    }
}
