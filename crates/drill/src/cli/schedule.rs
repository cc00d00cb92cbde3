//! The options of an unattended drill, and of the drill lease.

use std::time::Duration;

use clap::Args;

use crate::cli::durations::parse_duration;

const LEASE_DEFAULT: Duration = Duration::from_secs(60);
const LEASE_MIN: Duration = Duration::from_secs(10);
const LEASE_MAX: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, Default, Args)]
pub struct ScheduleArgs {
    /// Never prompt, abort when applications are harmed or on any failure that the drill did not cause, and exit with
    /// status 4 instead of drilling a cluster that is not ready. Needs --cluster.
    #[arg(long, conflicts_with = "stop_node")]
    pub unattended: bool,
    /// Application tables that an unattended drill may take down; `*` stands for any characters.
    #[arg(long, value_name = "PATTERN,…", value_delimiter = ',', requires = "unattended")]
    pub allow_unavailable: Vec<String>,
    /// Application tables whose acknowledged updates an unattended drill may destroy, as a failover or a network
    /// partition can; `*` stands for any characters.
    #[arg(long, value_name = "PATTERN,…", value_delimiter = ',', requires = "unattended")]
    pub allow_lost_updates: Vec<String>,
    /// How long the drill may be silent before the cluster undoes it [default: 60s].
    #[arg(long, value_name = "DURATION", value_parser = lease)]
    pub lease: Option<Duration>,
}

impl ScheduleArgs {
    pub fn lease_ms(&self) -> u64 {
        u64::try_from(self.lease.unwrap_or(LEASE_DEFAULT).as_millis()).unwrap_or(u64::MAX)
    }
}

fn lease(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text)?;
    if !(LEASE_MIN..=LEASE_MAX).contains(&duration) {
        return Err("give a duration between 10s and 60m".to_owned());
    }
    Ok(duration)
}
