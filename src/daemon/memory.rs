//! The memory settings of the process.

/// Keeps the process from holding much more memory than it uses. Call it before any thread starts. A system that
/// refuses a setting only uses more memory.
pub fn configure() {
    // mimalloc spreads its pages thinly over its address space, and huge pages would make all of that resident.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    // By default glibc has eight arenas per core, and each keeps its own peak.
    #[cfg(target_env = "gnu")]
    {
        const CORES_PER_ARENA: usize = 8;
        let arenas = std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(CORES_PER_ARENA));
        // SAFETY: this parameter takes any positive number.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, arenas as i32) };
    }
}
