//! The memory that this process may use.

use std::path::Path;

/// cgroup v1 reports "no limit" as a number near 2^63.
const UNLIMITED_BYTES: u64 = 1 << 62;

/// The machine's memory, or the lowest limit of this process's cgroups if that is less.
pub(super) fn bytes() -> Option<u64> {
    physical_bytes().into_iter().chain(lowest_limit(Path::new("/"))).min()
}

/// The C library uses sysinfo(2), which also works where systemd's `ProcSubset=pid` hides `/proc/meminfo`.
fn physical_bytes() -> Option<u64> {
    // SAFETY: glibc and musl declare them like this, and they have no preconditions.
    unsafe extern "C" {
        safe fn get_phys_pages() -> std::ffi::c_long;
        safe fn getpagesize() -> std::ffi::c_int;
    }
    let pages = u64::try_from(get_phys_pages()).ok().filter(|pages| *pages > 0)?;
    pages.checked_mul(u64::try_from(getpagesize()).ok()?)
}

fn lowest_limit(root: &Path) -> Option<u64> {
    let read = |path: &Path| std::fs::read_to_string(root.join(path)).unwrap_or_default();
    // In an LXC container, this file may be the only one that shows the limit.
    let meminfo = read("proc/meminfo".as_ref());
    let total_kib = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next());
    let mut limits = Vec::from_iter(total_kib.and_then(|kib| kib.parse::<u64>().ok()).map(|kib| kib << 10));

    let cgroups = read("proc/self/cgroup".as_ref());
    let groups = cgroups.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
    // The line of cgroup v2 names no controller.
    let directories = |controller: &str| {
        let own = groups.clone().find(|(controllers, _)| controllers.split(',').any(|name| name == controller));
        let mount = Path::new("sys/fs/cgroup").join(controller);
        // In a container, the group itself is mounted in place of the root.
        Path::new(own.map_or("", |(_, group)| group)).ancestors().map(move |group| mount.join(group))
    };
    let number = |text: &str| text.trim().parse::<u64>().ok();
    for directory in directories("") {
        limits.extend(number(&read(&directory.join("memory.max"))));
        limits.extend(number(&read(&directory.join("memory.high"))));
    }
    for directory in directories("memory") {
        limits.extend(number(&read(&directory.join("memory.limit_in_bytes"))));
        // This includes the parents that a container cannot see.
        let statistics = read(&directory.join("memory.stat"));
        limits.extend(statistics.lines().find_map(|line| number(line.strip_prefix("hierarchical_memory_limit ")?)));
    }
    limits.into_iter().filter(|bytes| *bytes < UNLIMITED_BYTES).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_reports_the_physical_memory() {
        assert!((64 << 20..1 << 50).contains(&physical_bytes().unwrap()));
    }

    #[test]
    fn the_lowest_limit_applies() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            std::fs::create_dir_all(root.path().join(path).parent().unwrap()).unwrap();
            std::fs::write(root.path().join(path), text).unwrap();
            lowest_limit(root.path())
        };
        assert_eq!(write("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"), None);
        assert_eq!(write("sys/fs/cgroup/memory.max", "9000\n"), Some(9000));
        assert_eq!(write("proc/self/cgroup", "4:cpu,memory:/docker/1\n0::/system.slice/kv.service\n"), Some(9000));
        assert_eq!(write("proc/meminfo", "MemTotal:        8 kB\nMemFree: 1 kB\n"), Some(8192));
        assert_eq!(write("sys/fs/cgroup/system.slice/kv.service/memory.max", "max\n"), Some(8192));
        assert_eq!(write("sys/fs/cgroup/system.slice/kv.service/memory.high", "5000\n"), Some(5000));
        assert_eq!(write("sys/fs/cgroup/system.slice/memory.max", "4000\n"), Some(4000));
        assert_eq!(write("sys/fs/cgroup/memory/docker/memory.limit_in_bytes", "3000\n"), Some(3000));
        assert_eq!(write("sys/fs/cgroup/memory/memory.stat", "rss 1\nhierarchical_memory_limit 2000\n"), Some(2000));
    }
}
