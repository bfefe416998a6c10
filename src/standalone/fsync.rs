//! Tells an operator whose `appendfsync` trades durability for speed that KV does not, and how to choose the same.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kv_config::SyncPolicy;

const PROBES: usize = 9;

/// An `appendfsync` that replies before the fsync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RelaxedFsync {
    EverySecond,
    Never,
}

impl RelaxedFsync {
    pub fn named(value: &str) -> Option<RelaxedFsync> {
        match &*value.to_ascii_lowercase() {
            "everysec" => Some(RelaxedFsync::EverySecond),
            "no" => Some(RelaxedFsync::Never),
            _ => None,
        }
    }

    /// Measures the disk of `directory` in the background, so that a slow one does not delay the start.
    pub fn log_difference(self, policy: SyncPolicy, directory: PathBuf) {
        if policy == SyncPolicy::Always {
            std::thread::spawn(move || log::warn!("{}", self.describe(measure(&directory))));
        }
    }

    fn describe(self, fsync: io::Result<Duration>) -> String {
        let (directive, policy, loss) = match self {
            RelaxedFsync::EverySecond => ("everysec", "interval", "the last second"),
            RelaxedFsync::Never => ("no", "never", "what the operating system has not flushed"),
        };
        let cost = match fsync {
            Ok(took) => format!("which takes {:.2} ms on this disk", took.as_secs_f64() * 1000.0),
            Err(error) => format!("whose time could not be measured ({error})"),
        };
        format!(
            "despite `appendfsync {directive}`, every write waits for an fsync, {cost}. To follow Redis, add `kv-set \
             storage.sync {policy}`; a power loss can then lose {loss}"
        )
    }
}

/// The median time of a small write and its fsync.
fn measure(directory: &Path) -> io::Result<Duration> {
    let file = tempfile::tempfile_in(directory)?;
    let mut times = [Duration::ZERO; PROBES];
    for (number, time) in times.iter_mut().enumerate() {
        let began = Instant::now();
        file.write_all_at(&[number as u8; 128], 0)?;
        file.sync_data()?;
        *time = began.elapsed();
    }
    times.sort_unstable();
    Ok(times[PROBES / 2])
}
