//! The command-line options of the growth drill.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};

use crate::cli::args::{AccessArgs, ModeArgs, rate};
use crate::cli::durations::parse_duration;

/// Arguments of `meridian drill growth`.
#[derive(Debug, Clone, Args)]
pub struct GrowthArgs {
    /// The table grows until it has this many partitions.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u16).range(2..=1000))]
    pub until_partitions: u16,
    /// Size at which a partition is split. A playground gets it as its `split_bytes`; with --cluster, the drill
    /// requests the splits.
    #[arg(long, default_value_t = 65_536, value_parser = value_parser!(u64).range(16_384..=1 << 30))]
    pub split_bytes: u64,
    /// Nodes that are added to the three of the playground's first region.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(0..=7))]
    pub add_nodes: u16,
    /// Past seconds to which the table is restored at the end.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(0..=100))]
    pub restore_points: u16,
    /// Padding of each item, in bytes.
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u16).range(100..))]
    pub item_bytes: u16,
    /// Writes per second, and as many strongly consistent reads [default: 100; less if a playground does not sustain
    /// that].
    #[arg(long, value_parser = rate)]
    pub rate: Option<f64>,
    /// Clients that share the rate.
    #[arg(long, default_value_t = 32, value_parser = value_parser!(u16).range(1..=1000))]
    pub clients: u16,
    /// Exit with status 3 if writes to a splitting partition pause for longer (99th percentile).
    #[arg(long, value_name = "DURATION", default_value = "500ms", value_parser = parse_duration)]
    pub pause_max: Duration,
    /// Exit with status 3 if a node ends further from its region's mean in bytes.
    #[arg(long, value_name = "PERCENT", default_value_t = 15)]
    pub deviation_max: u32,
    /// Timeout for the next split, for balance, for a consumer to catch up, and for a restore.
    #[arg(long, default_value = "5m", value_parser = parse_duration)]
    pub recovery_timeout: Duration,
    /// A URL that must return a status of 2xx, or a shell command that must succeed. It is checked every second; when
    /// it fails, the drill stops and undoes its changes.
    #[arg(long, value_name = "URL|COMMAND")]
    pub abort_unless: Option<String>,
    /// Print each phase and event on stderr when it begins.
    #[arg(long)]
    pub verbose: bool,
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
    /// Seed of the load; by default random, and printed.
    #[arg(long)]
    pub seed: Option<u64>,
}

impl GrowthArgs {
    pub fn rate(&self) -> f64 {
        self.rate.unwrap_or(100.0)
    }
}
