//! The processor time and the memory that this process uses.

use rustix::time::{ClockId, clock_gettime};

/// Sets the metrics of the process. Those that the system does not provide are left out.
pub fn record_usage() {
    let used = clock_gettime(ClockId::ProcessCPUTime);
    let used_ms = u64::try_from(used.tv_sec * 1000 + used.tv_nsec / 1_000_000).unwrap_or(0);
    metrics::counter!("meridian_process_cpu_milliseconds_total").absolute(used_ms);
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib = status.lines().find_map(|line| {
        line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB")?.parse::<f64>().ok()
    });
    if let Some(kib) = kib {
        metrics::gauge!("meridian_process_resident_bytes").set(kib * 1024.0);
    }
}
