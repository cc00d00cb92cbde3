//! The arguments of `meridian playground`.

use crate::console::EmbeddedArgs;
use crate::dev::region_name;
use clap::Args;
use meridian_base::limits::{SPLIT_BYTES, SPLIT_BYTES_DEFAULT};
use meridian_config::EngineChoice;
use meridian_deploy::Layout;
use meridian_drill::cli::durations::parse_duration;
use std::path::PathBuf;
use std::time::Duration;

/// Arguments of `playground`.
#[derive(Debug, Clone, Args)]
pub struct PlaygroundArgs {
    /// Create the table `orders`, and keep writing and reading a few of its items every second.
    #[arg(long, conflicts_with_all = ["credentials", "require_access_keys"])]
    pub sample: bool,
    /// Run a reference layout, with a router in each data region and a load balancer in front of them.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["regions", "witness"])]
    pub layout: Option<Layout>,
    /// Names of the regions, the router's preferred one first; at most 9 [default: us-east-1,eu-west-1,ap-northeast-1].
    #[arg(long, value_delimiter = ',', value_parser = region_name)]
    pub regions: Option<Vec<String>>,
    /// Add a witness: a region of this name with one node and no tables [default regions: us-east-1,eu-west-1].
    #[arg(long, value_name = "REGION", value_parser = region_name)]
    pub witness: Option<String>,
    /// Nodes in each region but a witness or a standby, at most 10 [default: 3].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=10))]
    pub nodes_per_region: Option<u16>,
    /// Node j of region i serves clients on this + 10 i + j, admin 100 higher, peers 200 higher;
    /// the router is 90 higher, and its regional listener 91 [default: 8000].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub base_port: Option<u16>,
    /// The data directory [default: a temporary directory that is deleted on exit].
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// The directory of the vault `offsite`, whose key is DIR.key. Playgrounds can share it [default: `vault` in the
    /// data directory].
    #[arg(long, value_name = "DIR")]
    pub vault_dir: Option<PathBuf>,
    /// Post the stream of a table to a URL as Lambda events; may be repeated.
    #[arg(long, value_name = "TABLE=URL")]
    pub trigger: Vec<String>,
    /// Round-trip time between regions.
    #[arg(long, default_value = "60ms", value_parser = parse_duration)]
    pub latency: Duration,
    /// Storage engine: lsm or sled [default: lsm].
    #[arg(long)]
    pub engine: Option<EngineChoice>,
    /// Partitions of a new table [default: 4].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub partitions: Option<u32>,
    /// Size at which a partition splits, in bytes.
    #[arg(long, default_value_t = SPLIT_BYTES_DEFAULT, value_parser = clap::value_parser!(u64).range(SPLIT_BYTES))]
    pub split_bytes: u64,
    /// Maximum total bytes per second that restores write on each node; 0 for no limit.
    #[arg(long, default_value_t = 0)]
    pub restore_bytes_per_s_max: u64,
    /// Accept only requests that are signed with one of this file's access keys; by default any
    /// request is accepted.
    #[arg(long, value_name = "FILE")]
    pub credentials: Option<PathBuf>,
    /// Accept only signed requests, including those signed with keys from `admin key add`.
    #[arg(long)]
    pub require_access_keys: bool,
    /// Encrypt all traffic, including between nodes, with generated certificates.
    #[arg(long)]
    pub tls: bool,
    #[command(flatten)]
    pub console: EmbeddedArgs,
}
