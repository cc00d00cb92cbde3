//! The command-line options of the drill that rebuilds a region.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};

use crate::cli::args::{ModeArgs, item_bytes, rate};
use crate::cli::durations::parse_duration;

/// Arguments of `meridian drill region-rebuild`.
#[derive(Debug, Clone, Args)]
pub struct RegionRebuildArgs {
    /// Number of trials, each with a new playground.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=10_000))]
    pub trials: u32,
    /// Items of the table before the load.
    #[arg(long, default_value_t = 20_000, value_parser = value_parser!(u32).range(1..=50_000_000))]
    pub items: u32,
    /// Padding of each item, in bytes.
    #[arg(long, default_value_t = 1024, value_parser = item_bytes)]
    pub item_bytes: usize,
    /// Writes per second, and as many reads [default: 100, or less if the machine does not sustain that].
    #[arg(long, value_parser = rate)]
    pub rate: Option<f64>,
    /// Nodes in each of the three regions, at most 5.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..=5))]
    pub nodes_per_region: u16,
    /// Round trip between the regions.
    #[arg(long, default_value = "60ms", value_parser = parse_duration)]
    pub latency: Duration,
    /// Timeout for the rebuild.
    #[arg(long, default_value = "10m", value_parser = parse_duration)]
    pub recovery_timeout: Duration,
    /// Exit with status 3 if the RTO of a trial is longer.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub rto_max: Option<Duration>,
    /// Where `report.html`, `report.json` and `junit.xml` are written.
    #[arg(long, value_name = "DIR", default_value = "drill-report")]
    pub report: PathBuf,
    #[command(flatten)]
    pub mode: ModeArgs,
}
