//! `meridian dev`: one node of one region in this process.

use crate::console::{Embedded, EmbeddedArgs};
use crate::node::kind::Kind;
use crate::node::run;
use crate::node::{archive, buckets, dev_triggers};
use anyhow::Context;
use clap::Args;
use meridian_base::limits::{SPLIT_BYTES, SPLIT_BYTES_DEFAULT};
use meridian_client::tls::directory::issue_for_loopback;
use meridian_client::tls::{Part, Tls, TlsMode};
use meridian_config::Credentials;
use meridian_config::logging;
use meridian_config::{
    DISK_FREE_BYTES_MIN_DEFAULT, EngineChoice, FailurePolicy, LogFormat, NodeConfig,
    STALE_WAIT_DEFAULT, StaleRegionPolicy, TlsConfig,
};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Logs warnings, except the one about open files, whose limit matters only to a server with thousands of clients.
pub const QUIET_LOG: &str = "warn,meridian_server::listener::open_files=off";

/// The smallest `disk_free_bytes_min` of `dev` and the playground.
const DISK_RESERVE_BYTES_MIN: u64 = 8 << 20;

/// Arguments of `dev`.
#[derive(Debug, Args)]
pub struct DevArgs {
    /// Listen address for clients; port 0 selects a free port.
    #[arg(long, default_value = "127.0.0.1:8000")]
    pub listen: SocketAddr,
    /// The same as --listen 127.0.0.1:PORT.
    #[arg(long, conflicts_with = "listen")]
    pub port: Option<u16>,
    /// Listen address for /health, /metrics and /admin [default: a free port].
    #[arg(long)]
    pub listen_admin: Option<SocketAddr>,
    /// The data directory.
    #[arg(long, default_value = "meridian-data", conflicts_with = "in_memory")]
    pub data_dir: PathBuf,
    /// Post the stream of a table to a URL as Lambda events; may be repeated.
    #[arg(long, value_name = "TABLE=URL")]
    pub trigger: Vec<String>,
    /// The Kinesis endpoint for EnableKinesisStreamingDestination.
    #[arg(long, value_name = "URL")]
    pub kinesis: Option<String>,
    /// Encode binary values in Kinesis records in Base64 twice, as DynamoDB was seen to do.
    #[arg(long, requires = "kinesis")]
    pub kinesis_double_base64: bool,
    /// Keep the data in memory only.
    #[arg(long, conflicts_with = "engine")]
    pub in_memory: bool,
    /// Storage engine: lsm or sled.
    #[arg(long, default_value = "lsm")]
    pub engine: EngineChoice,
    /// Partitions of a new table.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub partitions: u32,
    /// Size at which a partition splits, in bytes.
    #[arg(long, default_value_t = SPLIT_BYTES_DEFAULT, value_parser = clap::value_parser!(u64).range(SPLIT_BYTES))]
    pub split_bytes: u64,
    /// Name of the region.
    #[arg(long, default_value = "us-east-1", value_parser = region_name)]
    pub region: String,
    /// Accept only requests that are signed with one of this file's access keys; by default any
    /// request is accepted.
    #[arg(long, value_name = "FILE")]
    pub credentials: Option<PathBuf>,
    /// Accept only signed requests, including those signed with keys from `admin key add`.
    #[arg(long)]
    pub require_access_keys: bool,
    /// Serve HTTPS in addition to HTTP, with a generated certificate.
    #[arg(long)]
    pub tls: bool,
    /// Log level or filter.
    #[arg(long, default_value = "warn")]
    pub log_level: String,
    #[command(flatten)]
    pub console: EmbeddedArgs,
}

pub fn region_name(text: &str) -> Result<String, String> {
    let has_valid_characters = text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if has_valid_characters && !text.is_empty() && text.len() <= 64 {
        return Ok(text.to_owned());
    }
    Err("a region name consists of letters, digits and dashes".to_owned())
}

/// Runs the node until it is asked to stop.
pub async fn run(args: &DevArgs) -> anyhow::Result<()> {
    anyhow::ensure!(
        logging::filter_is_valid(&args.log_level),
        "--log-level {} is not a valid level or filter",
        args.log_level
    );
    logging::start(
        LogFormat::Text,
        if args.log_level == "warn" { QUIET_LOG } else { &args.log_level },
    );
    // The notice is printed instead of logged, because the default log level of `dev` would hide it.
    meridian_drill::cli::quick_build::print_quick_build_notice();
    let mut config = config(args)?;
    // The temporary directory is deleted when the node has stopped.
    let temporary = args.in_memory.then(tempfile::tempdir).transpose()?;
    let folder = temporary.as_ref().map_or(&*config.data_dir, |folder| folder.path()).to_owned();
    if args.tls {
        config.tls = tls(&folder.join("tls"))?;
    }
    let console = Embedded::bind(&args.console, config.require_access_keys, &folder).await?;
    run::node(config, Kind::Dev, None, console, Some(&folder)).await.map_err(|error| {
        match error.downcast_ref::<std::io::Error>().map(std::io::Error::kind) {
            Some(std::io::ErrorKind::AddrInUse) => anyhow::anyhow!(
                "{error:#}; stop the `dev`, playground or other program that uses it, or give another port"
            ),
            _ => error,
        }
    })
}

/// A configuration that accepts both HTTPS and HTTP, with a certificate for this machine.
pub fn tls(folder: &Path) -> anyhow::Result<TlsConfig> {
    let files = issue_for_loopback(folder, "node-1", Part::Node(1))?;
    let tls = Tls::read(files).map_err(|problem| anyhow::anyhow!(problem.text))?;
    let everywhere = TlsConfig::everywhere(TlsMode::Optional, tls);
    // The node of `dev` has no peers.
    Ok(TlsConfig { nodes: TlsMode::Off, ..everywhere })
}

/// Reads a file of access keys.
pub fn credentials(path: &Path) -> anyhow::Result<Credentials> {
    let read = Credentials::read(path);
    read.map_err(|error| anyhow::anyhow!("--credentials {} {error}", path.display()))
}

/// The `disk_free_bytes_min` of `dev` and the playground, which often run on a volume that is smaller than the default.
/// The directory need not exist yet.
pub fn disk_free_bytes_min(data_dir: &Path) -> u64 {
    let free_bytes = data_dir.ancestors().find_map(|it| meridian_storage::free_bytes(it).ok());
    free_bytes.map_or(DISK_FREE_BYTES_MIN_DEFAULT, disk_reserve_bytes)
}

fn disk_reserve_bytes(free_bytes: u64) -> u64 {
    (free_bytes / 10).clamp(DISK_RESERVE_BYTES_MIN, DISK_FREE_BYTES_MIN_DEFAULT)
}

/// The configuration of the node of `dev`.
pub fn config(args: &DevArgs) -> anyhow::Result<NodeConfig> {
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let listen = args.port.map_or(args.listen, |port| (Ipv4Addr::LOCALHOST, port).into());
    let admin = args.listen_admin.unwrap_or(any_port);
    let data_dir = if args.in_memory {
        PathBuf::new()
    } else {
        std::path::absolute(&args.data_dir).context("cannot resolve the data directory")?
    };
    Ok(NodeConfig {
        node_id: 1,
        region: args.region.clone(),
        zone: "a".to_owned(),
        listen_client: listen,
        listen_admin: admin,
        listen_peer: any_port,
        advertise_client: listen.into(),
        advertise_admin: admin.into(),
        advertise_peer: any_port.into(),
        seeds: Vec::new(),
        data_dir: data_dir.clone(),
        engine: if args.in_memory { EngineChoice::Memory } else { args.engine },
        encryption: None,
        named_keys: std::collections::BTreeMap::new(),
        engine_memory_bytes: None,
        engine_cache_bytes: None,
        vector_cache_bytes: None,
        request_memory_bytes: None,
        partitions: args.partitions,
        split_bytes: args.split_bytes,
        split_requests_per_second: meridian_base::limits::SPLIT_REQUESTS_PER_SECOND_DEFAULT,
        cluster_secret_file: None,
        cluster_secret: None,
        credentials_file: args.credentials.clone(),
        credentials: args.credentials.as_deref().map(credentials).transpose()?,
        require_access_keys: args.require_access_keys || args.credentials.is_some(),
        require_s3_permissions: false,
        require_admin_nonces: false,
        require_named_keys: false,
        upgrade_without_rollback: true,
        allow_faults: None,
        auto_join: false,
        read_leases: false,
        latency: Duration::ZERO,
        disk_free_bytes_min: disk_free_bytes_min(&data_dir),
        busy_disk_bytes_per_s: meridian_config::BUSY_DISK_BYTES_PER_S_DEFAULT,
        region_failure_policy: FailurePolicy::Manual,
        stale_region_policy: StaleRegionPolicy::Serve,
        stale_wait: STALE_WAIT_DEFAULT,
        silence: Duration::from_millis(meridian_config::SILENCE_MS_DEFAULT),
        comparison: Default::default(),
        slow_request_ms: meridian_config::SLOW_REQUEST_MS_DEFAULT,
        traces: None,
        repair_delay_ms: meridian_config::REPAIR_DELAY_MS_DEFAULT,
        operation_deadline_s: meridian_config::OPERATION_DEADLINE_S_DEFAULT,
        snapshot_bytes_per_s_max: meridian_config::SNAPSHOT_BYTES_PER_S_MAX_DEFAULT,
        // Application tests often read an index immediately after a write.
        index_read_wait: Duration::from_millis(100),
        archive: (!args.in_memory).then(|| archive::config_in(&data_dir)),
        restore_bytes_per_s_max: 0,
        archive_interval_s: None,
        destinations: dev_triggers::destinations(
            &args.trigger,
            args.kinesis.as_deref(),
            args.kinesis_double_base64,
        )?,
        vaults: std::collections::BTreeMap::new(),
        backup_memory_bytes: None,
        bucket_dir: (!args.in_memory).then(|| buckets::folder_in(&data_dir)),
        buckets: std::collections::BTreeMap::new(),
        log_format: LogFormat::Text,
        log_level: args.log_level.clone(),
        tls: TlsConfig::default(),
        audit: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_reserve_fits_a_small_volume() {
        let reserve_mib = |free_mib: u64| disk_reserve_bytes(free_mib << 20) >> 20;
        assert_eq!([0, 64, 200, 100_000].map(reserve_mib), [8, 8, 20, 256]);
    }
}
