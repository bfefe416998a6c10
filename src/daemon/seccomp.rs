//! Avoids the system calls that a seccomp filter answers with SIGSYS, as that of Debian's unit for Redis does.

use std::fs;

/// Call it before a thread or a signal handler exists.
pub fn adapt() {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let is_filtered = status.lines().any(|line| line.split_whitespace().eq(["Seccomp:", "2"]));
    if is_filtered && !may_lower_priority() {
        kv_storage::fjall::keep_worker_priority();
    }
}

/// A filter cannot be read, and that of a container allows the call, so a child process tries it.
fn may_lower_priority() -> bool {
    // SAFETY: the process has one thread, and the child only makes system calls.
    let child = unsafe { libc::fork() };
    if child == 0 {
        let _ = rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable);
        let has_failed = rustix::process::nice(1).is_err();
        // SAFETY: it runs no destructor of the parent's state.
        unsafe { libc::_exit(has_failed.into()) }
    }
    let mut status = -1;
    // SAFETY: `status` outlives the call.
    child > 0 && unsafe { libc::waitpid(child, &raw mut status, 0) } == child && status == 0
}
