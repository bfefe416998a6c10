//! Process statistics, CPU affinity and timers. The statistics come from `/proc`, and are `None` without it.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;

use crate::BenchError;

/// Clock ticks per second in `/proc` (`USER_HZ`).
const TICKS: u64 = 100;

/// The bytes of allocated blocks, because journals are sparse files.
pub fn disk_usage(path: &Path) -> Result<f64, BenchError> {
    fn blocks(path: &Path) -> io::Result<u64> {
        if path.is_dir() {
            return path.read_dir()?.map(|entry| blocks(&entry?.path())).sum();
        }
        Ok(path.metadata()?.blocks())
    }
    Ok(512.0 * blocks(path).map_err(BenchError::io(format!("measure {}", path.display())))? as f64)
}

/// A program in the directory of `kv-bench`.
pub fn program_beside(name: &str) -> Result<PathBuf, BenchError> {
    Ok(std::env::current_exe().map_err(BenchError::io("locate kv-bench"))?.with_file_name(name))
}

/// A child process that is killed when this is dropped.
pub struct Process(pub std::process::Child);

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Resident memory of a process, in MiB.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct MemoryMib {
    pub now: f64,
    pub peak: f64,
}

/// Memory of the given process, or of this one for `None`.
pub fn memory_mib(process: Option<u32>) -> Option<MemoryMib> {
    let process = process.map_or("self".to_string(), |id| id.to_string());
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let mib = |name| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        let kib: f64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
        Some(kib / 1024.0)
    };
    Some(MemoryMib { now: mib("VmRSS:")?, peak: mib("VmHWM:")? })
}

/// CPU time of this process.
pub fn processor_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

pub fn processor_time_of_other_threads() -> Duration {
    processor_time().saturating_sub(clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default())
}

/// CPU time of another process, with a resolution of 10 ms.
pub fn processor_time_of(process: u32) -> Option<Duration> {
    user_and_system_time(process, 14)
}

pub fn processor_us_of_exited_children(process: u32) -> Option<u64> {
    Some(user_and_system_time(process, 16)?.as_micros() as u64)
}

/// Adds two consecutive fields of `/proc/PID/stat`, numbered as in proc(5).
fn user_and_system_time(process: u32, first_field: usize) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The second field is the program name in parentheses, which may contain any character.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(first_field - 3);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    Some(Duration::from_millis((ticks()? + ticks()?) * 1000 / TICKS))
}

/// Total CPU time of other processes in microseconds.
pub fn processor_us(processes: &[u32]) -> Result<f64, BenchError> {
    total(processes, |process| Some(processor_time_of(process)?.as_micros() as u64))
}

pub fn total(processes: &[u32], statistic: fn(u32) -> Option<u64>) -> Result<f64, BenchError> {
    let total: Option<f64> = processes.iter().map(|&process| Some(statistic(process)? as f64)).sum();
    total.ok_or_else(|| BenchError::Cluster("cannot read the servers' statistics from /proc".into()))
}

/// The bytes that another process has caused to be written to disks.
pub fn written_bytes(process: u32) -> Option<u64> {
    let io = std::fs::read_to_string(format!("/proc/{process}/io")).ok()?;
    io.lines().find_map(|line| line.strip_prefix("write_bytes:")?.trim().parse().ok())
}

/// CPU time that the hypervisor has stolen from this machine, with a resolution of 10 ms.
pub fn stolen_time() -> Option<Duration> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    let ticks: u64 = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().nth(7)?.parse().ok()?;
    Some(Duration::from_millis(ticks * 1000 / TICKS))
}

/// Runs `start` pinned to all cores but one, so that child processes inherit those cores, then pins this thread to the
/// remaining core. The flag is false if there is only one core or pinning failed.
pub fn isolate_cores<T>(start: impl FnOnce() -> T) -> (T, bool) {
    use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

    let allowed = sched_getaffinity(None).unwrap_or_default();
    let cores: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|&core| allowed.is_set(core)).collect();
    let Some((&own, others @ [_, ..])) = cores.split_last() else { return (start(), false) };
    let pin_to = |cores: &[usize]| {
        let mut set = CpuSet::new();
        cores.iter().for_each(|&core| set.set(core));
        sched_setaffinity(None, &set).is_ok()
    };
    let (is_isolated, started) = (pin_to(others), start());
    (started, pin_to(&[own]) && is_isolated)
}

/// How often the threads of a process have been woken after a wait.
pub fn wake_ups(process: u32) -> Option<u64> {
    let threads = std::fs::read_dir(format!("/proc/{process}/task")).ok()?.flatten();
    let statuses = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("status")).ok());
    let count = |line: &str| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<u64>().ok();
    statuses.map(|status| status.lines().find_map(count)).sum()
}

/// Tokio's timers are up to a millisecond late, so this uses a timer of the kernel where it can.
pub async fn sleep_precisely_until(due: Instant) {
    match wait_for_timerfd(due).await {
        Ok(()) => return,
        Err(error) => log::error!("cannot set a precise timer, so a latency is too high: {error}"),
    }
    tokio::time::sleep_until(due.into()).await;
}

async fn wait_for_timerfd(due: Instant) -> std::io::Result<()> {
    use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime};

    let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
    // SAFETY: an `OwnedFd` keeps its descriptor open and unchanged.
    let timer = unsafe { tokio::io::unix::AsyncFd::register(timer) }?;
    // Zero would disarm the timer.
    let it_value = (due - Instant::now()).max(Duration::from_nanos(1)).try_into().map_err(std::io::Error::other)?;
    timerfd_settime(&timer, TimerfdTimerFlags::empty(), &Itimerspec { it_value, it_interval: Default::default() })?;
    timer.readable().await.map(drop)
}
