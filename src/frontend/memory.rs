//! The memory use that the metrics and Redis's `INFO` report.

/// The process's resident memory; `None` without `/proc`.
pub fn resident_bytes() -> Option<f64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kilobytes = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some((kilobytes.trim().trim_end_matches("kB").trim().parse::<u64>().ok()? * 1024) as f64)
}
