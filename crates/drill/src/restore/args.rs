//! The command-line options of the restore drill.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::cli::args::{AccessArgs, LimitArgs, ModeArgs, item_bytes, rate};
use crate::cli::durations::parse_duration;

/// Arguments of `meridian drill restore`.
#[derive(Debug, Clone, Args)]
pub struct RestoreArgs {
    /// Number of trials.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub trials: u32,
    /// Items of the table.
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u32).range(1..=50_000_000))]
    pub items: u32,
    /// Padding of each item, in bytes.
    #[arg(long, default_value_t = 1024, value_parser = item_bytes)]
    pub item_bytes: usize,
    /// Writes per second, one in ten of them a delete, and as many reads [default: 500; less if a playground does
    /// not sustain that].
    #[arg(long, value_parser = rate)]
    pub rate: Option<f64>,
    /// Clients that share the rate.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub clients: u16,
    /// Partitions of a new table of the playground.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub partitions: u32,
    /// Maximum bytes per second that restores write on each node of the playground; 0 for no limit.
    #[arg(long, default_value_t = 0)]
    pub restore_bytes_per_s_max: u64,
    /// After the trials, how many times traffic is measured alternately with and without an
    /// on-demand backup and a restore.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=10_000))]
    pub pairs: u32,
    /// Load before the damage, and on its own in a pair.
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub warmup: Duration,
    /// Timeout for a restore or a backup.
    #[arg(long, default_value = "10m", value_parser = parse_duration)]
    pub recovery_timeout: Duration,
    /// Nodes of the playground's region.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=10))]
    pub nodes_per_region: u16,
    /// Storage engine of the playground.
    #[arg(long)]
    pub engine: Option<String>,
    /// The playground's data directory; by default a temporary one.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Where `report.html`, `report.json` and `junit.xml` are written.
    #[arg(long, value_name = "DIR", default_value = "drill-report")]
    pub report: PathBuf,
    #[command(flatten)]
    pub mode: ModeArgs,
    #[command(flatten)]
    pub access: AccessArgs,
    #[command(flatten)]
    pub limits: LimitArgs,
    /// Seed of the keys and of the damage; by default random, and printed.
    #[arg(long)]
    pub seed: Option<u64>,
}

impl RestoreArgs {
    pub fn rate(&self) -> f64 {
        self.rate.unwrap_or(500.0)
    }
}
