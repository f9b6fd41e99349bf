//! The memory and CPU time of a process, from proc(5).

/// A field of the process's status: `VmRSS:` is its current memory, and `VmHWM:` the peak.
pub fn status_bytes(pid: u32, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(field))
        .expect("Linux tells memory use");
    let kilobytes: u64 = line
        .trim()
        .trim_end_matches(" kB")
        .parse()
        .expect("a number of kB");
    kilobytes * 1024
}

/// User and system time. `None` once the process has been reaped.
pub fn cpu_seconds(pid: u32) -> Option<f64> {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, after_name) = stat.rsplit_once(") ").expect("a name in parentheses");
    let ticks = after_name.split(' ').skip(11).take(2);
    let ticks: f64 = ticks.map(|t| t.parse::<f64>().expect("a number")).sum();
    Some(ticks / TICKS_PER_SECOND)
}
