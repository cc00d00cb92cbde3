//! The processor time and the memory that this process uses.

use meridian_runtime::os;

/// Sets the metrics of the process. Those that the system does not provide are left out.
pub fn record_usage() {
    let used_ms = u64::try_from(os::cpu_time().as_millis()).unwrap_or(u64::MAX);
    metrics::counter!("meridian_process_cpu_milliseconds_total").absolute(used_ms);
    if let Some(bytes) = os::resident_bytes() {
        metrics::gauge!("meridian_process_resident_bytes").set(bytes as f64);
    }
}
