//! Watches the certificate files of a running process and reloads them.
//!
//! # Invariants
//!
//! - A new certificate takes effect within a minute of its files being in place. Invalid files
//!   change nothing.
//! - The metric for the remaining days refers to the certificate in effect.
//!
//! Tested by `tls_tests.rs` of `meridian-config`.

use meridian_client::tls::Tls;
use std::time::{Duration, SystemTime};

/// How often the files are read.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
const DAY_SECONDS: f64 = 24.0 * 3600.0;

/// Polls the files forever.
pub async fn follow(tls: Tls) {
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    let mut reported = None;
    loop {
        ticks.tick().await;
        reload_files(&tls, &mut reported);
    }
}

/// Reads the files once. An error is logged unless it equals the previous one.
fn reload_files(tls: &Tls, reported: &mut Option<String>) {
    let problem = match tls.renew() {
        Ok(false) => None,
        Ok(true) => {
            tracing::info!(until = tls.validity().last_day(), "loaded a new certificate");
            None
        }
        Err(problem) => Some(problem.text),
    };
    if let Some(problem) = problem.as_ref().filter(|new| reported.as_ref() != Some(*new)) {
        tracing::error!(problem, "cannot load the new certificate; keeping the current one");
    }
    *reported = problem;
    let left = tls.validity().left(SystemTime::now()).as_secs_f64() / DAY_SECONDS;
    metrics::gauge!("meridian_tls_certificate_days_left").set(left);
}
