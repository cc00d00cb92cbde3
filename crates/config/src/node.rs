//! The configuration of one node (`node.toml`).

use super::audit::{self, AuditConfig, RawAudit};
use super::choices::{
    EngineChoice, FailurePolicy, LogFormat, STALE_WAIT_DEFAULT, StaleRegionPolicy,
};
use super::comparison::ComparisonConfig;
use super::credentials::Credentials;
use super::destinations::{self, DestinationConfig};
use super::field::{Field, Validator};
use super::master_key::{self, ENCRYPTION, MasterKeys, RawKeys};
use super::named_keys::{self, RawNamedKey};
use super::node_fields::NODE_FIELDS;
use super::stores::{self, ArchiveConfig, RawArchive, StoreConfig, StoreKinds};
use super::tls::{self, RawTls, TlsConfig};
use super::vaults::{self, RawVault, VaultConfig};
use super::{Address, ConfigError, ConfigErrors, Overrides, TraceConfig};
use meridian_base::limits::{SPLIT_BYTES, SPLIT_BYTES_DEFAULT, SPLIT_REQUESTS_PER_SECOND_DEFAULT};
use meridian_client::Secret;
use meridian_client::tls::{Holder, Part, TlsMode};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const SLOW_REQUEST_MS_DEFAULT: u64 = 100;
/// The minimum of `request_memory_bytes`. Seven eighths of this amount hold the largest possible request, with memory
/// to spare for others.
pub const REQUEST_MEMORY_BYTES_MIN: usize = 64 << 20;
/// The maximum of each memory setting.
const MEMORY_SETTING_BYTES_MAX: u64 = 16 << 40;

/// `node.toml` before validation.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RawNodeConfig {
    node_id: Field<u64>,
    region: Field<String>,
    zone: Field<String>,
    listen_client: Field<String>,
    listen_admin: Field<String>,
    listen_peer: Field<String>,
    advertise_client: Field<String>,
    advertise_admin: Field<String>,
    advertise_peer: Field<String>,
    seeds: Field<Vec<String>>,
    auto_join: Field<bool>,
    read_leases: Field<bool>,
    data_dir: Field<PathBuf>,
    engine: Field<String>,
    engine_memory_bytes: Field<u64>,
    engine_cache_bytes: Field<u64>,
    vector_cache_bytes: Field<u64>,
    request_memory_bytes: Field<u64>,
    partitions: Field<u32>,
    split_bytes: Field<u64>,
    split_requests_per_second: Field<u64>,
    cluster_secret_file: Field<PathBuf>,
    credentials_file: Field<PathBuf>,
    require_access_keys: Field<bool>,
    require_s3_permissions: Field<bool>,
    require_named_keys: Field<bool>,
    require_admin_nonces: Field<bool>,
    upgrade_without_rollback: Field<bool>,
    allow_faults: Field<bool>,
    latency_ms: Field<u64>,
    disk_free_bytes_min: Field<u64>,
    busy_disk_bytes_per_s: Field<u64>,
    region_failure_policy: Field<String>,
    silence_ms: Field<u64>,
    stale_region_policy: Field<String>,
    stale_wait_ms: Field<u64>,
    operation_deadline_s: Field<u64>,
    repair_delay_ms: Field<u64>,
    snapshot_bytes_per_s_max: Field<u64>,
    compare_interval_s: Field<u64>,
    compare_bytes_per_s_max: Field<u64>,
    index_read_wait_ms: Field<u64>,
    archive_dir: Field<PathBuf>,
    archive_url: Field<String>,
    archive_options: Field<BTreeMap<String, String>>,
    archive_interval_s: Field<u64>,
    archive_key_file: Field<PathBuf>,
    archive_key_command: Field<String>,
    archive_old_key_files: Field<Vec<PathBuf>>,
    encryption_key_file: Field<PathBuf>,
    encryption_key_command: Field<String>,
    encryption_old_key_files: Field<Vec<PathBuf>>,
    named_keys: Field<BTreeMap<String, RawNamedKey>>,
    restore_bytes_per_s_max: Field<u64>,
    backup_memory_bytes: Field<u64>,
    bucket_dir: Field<PathBuf>,
    buckets: Field<BTreeMap<String, String>>,
    bucket_options: Field<BTreeMap<String, String>>,
    vaults: Field<BTreeMap<String, RawVault>>,
    destinations: Field<BTreeMap<String, toml::Table>>,
    slow_request_ms: Field<u64>,
    trace_endpoint: Field<String>,
    trace_sample_one_in: Field<u64>,
    log_format: Field<String>,
    log_level: Field<String>,
    tls: Field<RawTls>,
    audit: Field<RawAudit>,
    #[serde(flatten)]
    unknown: BTreeMap<String, toml::Value>,
}

/// A node's validated configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    pub node_id: u64,
    pub region: String,
    pub zone: String,
    pub listen_client: SocketAddr,
    pub listen_admin: SocketAddr,
    pub listen_peer: SocketAddr,
    /// The client address that is advertised to other processes.
    pub advertise_client: Address,
    /// The admin address that is advertised to other processes.
    pub advertise_admin: Address,
    /// The peer address that is advertised to other nodes.
    pub advertise_peer: Address,
    /// The peer addresses through which the node discovers the cluster.
    pub seeds: Vec<Address>,
    /// Whether the node joins its cluster, or rejoins it with an empty directory, without `node add`.
    pub auto_join: bool,
    /// Whether the node's leaders serve strong reads under a lease.
    pub read_leases: bool,
    pub data_dir: PathBuf,
    pub engine: EngineChoice,
    /// The master keys for encryption at rest; `None` disables it.
    pub encryption: Option<MasterKeys>,
    /// The keys that tables choose among.
    pub named_keys: BTreeMap<String, MasterKeys>,
    /// Memory for memtables; `None` for the default.
    pub engine_memory_bytes: Option<u64>,
    /// Memory for the block cache; `None` for the default.
    pub engine_cache_bytes: Option<u64>,
    pub vector_cache_bytes: Option<u64>,
    /// Memory for requests in flight; `None` for the default.
    pub request_memory_bytes: Option<u64>,
    /// Partitions of a new table.
    pub partitions: u32,
    pub split_bytes: u64,
    pub split_requests_per_second: u64,
    /// The file of the cluster secret.
    pub cluster_secret_file: Option<PathBuf>,
    pub cluster_secret: Option<Secret>,
    /// The file of the access keys of clients.
    pub credentials_file: Option<PathBuf>,
    /// The access keys in `credentials_file`.
    pub credentials: Option<Credentials>,
    /// Whether clients must sign requests.
    pub require_access_keys: bool,
    /// Whether imports and exports need a policy that allows their `s3:` actions.
    pub require_s3_permissions: bool,
    /// Whether a `KMSMasterKeyId` that would have no effect is refused.
    pub require_named_keys: bool,
    /// Whether a signed admin call without TLS needs a nonce.
    pub require_admin_nonces: bool,
    /// Whether the node may open, and irreversibly upgrade, a data directory that was not finalized with 0.6.0 or later.
    pub upgrade_without_rollback: bool,
    /// Whether operators may inject faults. None permits only the blackhole of a drill.
    pub allow_faults: Option<bool>,
    /// The round-trip time that is injected between regions.
    pub latency: Duration,
    /// The free disk space below which writes are refused.
    pub disk_free_bytes_min: u64,
    pub busy_disk_bytes_per_s: u64,
    pub region_failure_policy: FailurePolicy,
    pub stale_region_policy: StaleRegionPolicy,
    /// With [`StaleRegionPolicy::Serve`]: how long a returning region waits for a current region before it serves.
    pub stale_wait: Duration,
    /// How long a region must be silent before the `auto` policy marks it Lost.
    pub silence: Duration,
    /// How long a node must be unreachable before its replicas are recreated elsewhere.
    pub repair_delay_ms: u64,
    pub operation_deadline_s: u64,
    pub snapshot_bytes_per_s_max: u64,
    pub comparison: ComparisonConfig,
    /// The longest time that a read of a global index waits for earlier writes.
    pub index_read_wait: Duration,
    /// The point-in-time archive; `None` disables archiving.
    pub archive: Option<ArchiveConfig>,
    /// The interval between uploads to the archive; none for the default.
    pub archive_interval_s: Option<u64>,
    pub vaults: BTreeMap<String, VaultConfig>,
    pub destinations: BTreeMap<String, DestinationConfig>,
    /// Maximum bytes per second that restores write; 0 for no limit.
    pub restore_bytes_per_s_max: u64,
    /// Memory for restores, exports and archive compaction; none for the default.
    pub backup_memory_bytes: Option<u64>,
    /// The directory whose subdirectories are buckets.
    pub bucket_dir: Option<PathBuf>,
    /// The buckets outside `bucket_dir`.
    pub buckets: BTreeMap<String, StoreConfig>,
    /// 0 disables the slow-request log.
    pub slow_request_ms: u64,
    pub traces: Option<TraceConfig>,
    pub log_format: LogFormat,
    pub log_level: String,
    pub tls: TlsConfig,
    pub audit: Option<AuditConfig>,
}

impl NodeConfig {
    /// Reads a file, applies `overrides`, and validates the result. `kinds` validates the object stores.
    pub fn load(
        path: &Path,
        overrides: &Overrides,
        kinds: &dyn StoreKinds,
    ) -> Result<Self, ConfigError> {
        let table = super::read_table(path, overrides)?;
        Self::from_table(table, kinds)
            .map_err(|errors| ConfigError::Invalid { path: path.display().to_string(), errors })
    }

    /// Validates the contents of a file.
    pub fn from_table(table: toml::Table, kinds: &dyn StoreKinds) -> Result<Self, ConfigErrors> {
        validate(super::raw(table)?, kinds)
    }

    /// Logs a warning for each insecure setting.
    pub fn warn_about_insecure_settings(&self) {
        self.tls.warn(&[
            ("listen_client", self.listen_client, self.tls.clients),
            ("listen_admin", self.listen_admin, self.tls.admin),
            ("listen_peer", self.listen_peer, self.tls.nodes),
        ]);
        if self.require_access_keys && !self.require_s3_permissions {
            tracing::warn!(
                "anyone who may import a table can read every export, unless a policy denies it: allow \
                 the s3: actions in the policies, then set `require_s3_permissions = true`"
            );
        }
    }
}

fn validate(raw: RawNodeConfig, kinds: &dyn StoreKinds) -> Result<NodeConfig, ConfigErrors> {
    let mut validator = Validator::new(NODE_FIELDS);
    validator.reject_unknown(raw.unknown.keys());
    let node_id = validator.required("node_id", raw.node_id);
    if validator.has_no_error("node_id") {
        validator.check_range("node_id", node_id, 1..=u64::MAX);
    }
    let region = name(&mut validator, "region", raw.region);
    let zone = match raw.zone {
        Field::Absent => "a".to_owned(),
        // A template may fill the zone in from a label that is not set.
        Field::Given(zone) if zone.is_empty() => "a".to_owned(),
        given => name(&mut validator, "zone", given),
    };
    let client = listener(
        &mut validator,
        "listen_client",
        raw.listen_client,
        "advertise_client",
        raw.advertise_client,
    );
    let admin = listener(
        &mut validator,
        "listen_admin",
        raw.listen_admin,
        "advertise_admin",
        raw.advertise_admin,
    );
    let peer = listener(
        &mut validator,
        "listen_peer",
        raw.listen_peer,
        "advertise_peer",
        raw.advertise_peer,
    );
    let seeds: Vec<Address> = validator
        .or_default("seeds", raw.seeds, Vec::new())
        .iter()
        .filter_map(|seed| validator.parse("seeds", seed))
        .collect();
    let data_dir = validator.required("data_dir", raw.data_dir);
    let engine = match raw.engine {
        Field::Absent => Some(EngineChoice::Lsm),
        given => validator.parsed("engine", given),
    };
    let raw_settings = RawKeys {
        file: raw.encryption_key_file,
        command: raw.encryption_key_command,
        old_files: raw.encryption_old_key_files,
    };
    let encryption = master_key::keys(&mut validator, ENCRYPTION, raw_settings);
    let named_keys = named_keys::keys(&mut validator, raw.named_keys, encryption.is_some());
    if encryption.is_some() && engine == Some(EngineChoice::Sled) {
        validator.problem("engine", "sled cannot encrypt: use lsm, or no encryption_key_…");
    }
    let mut bytes = |name: &str, field, minimum| {
        let bytes = validator.optional(name, field);
        validator.check_range(name, bytes.unwrap_or(minimum), minimum..=MEMORY_SETTING_BYTES_MAX);
        bytes
    };
    let engine_memory_bytes = bytes("engine_memory_bytes", raw.engine_memory_bytes, 4 << 20);
    let engine_cache_bytes = bytes("engine_cache_bytes", raw.engine_cache_bytes, 1 << 20);
    let vector_cache_bytes = bytes("vector_cache_bytes", raw.vector_cache_bytes, 1 << 20);
    let backup_memory_bytes = bytes("backup_memory_bytes", raw.backup_memory_bytes, 64 << 20);
    let minimum = REQUEST_MEMORY_BYTES_MIN as u64;
    let request_memory_bytes = bytes("request_memory_bytes", raw.request_memory_bytes, minimum);
    let partitions = validator.or_default("partitions", raw.partitions, PARTITIONS_DEFAULT);
    let latency_ms = validator.or_default("latency_ms", raw.latency_ms, 0);
    let disk_free_bytes_min = validator.or_default(
        "disk_free_bytes_min",
        raw.disk_free_bytes_min,
        DISK_FREE_BYTES_MIN_DEFAULT,
    );
    let busy_disk_bytes_per_s = validator.or_default(
        "busy_disk_bytes_per_s",
        raw.busy_disk_bytes_per_s,
        BUSY_DISK_BYTES_PER_S_DEFAULT,
    );
    let policy = match raw.region_failure_policy {
        Field::Absent => Some(FailurePolicy::Manual),
        given => validator.parsed("region_failure_policy", given),
    };
    let silence_ms = validator.or_default("silence_ms", raw.silence_ms, SILENCE_MS_DEFAULT);
    let stale_region_policy = match raw.stale_region_policy {
        Field::Absent => StaleRegionPolicy::Serve,
        // If the value is invalid, the validator has recorded an error, so the fallback is never used.
        given => validator.parsed("stale_region_policy", given).unwrap_or(StaleRegionPolicy::Serve),
    };
    let stale_wait_ms = validator.or_default(
        "stale_wait_ms",
        raw.stale_wait_ms,
        STALE_WAIT_DEFAULT.as_secs() * 1000,
    );
    validator.check_range("stale_wait_ms", stale_wait_ms, 1_000..=3_600_000);
    let comparison =
        ComparisonConfig::read(&mut validator, raw.compare_interval_s, raw.compare_bytes_per_s_max);
    let operation_deadline_s = validator.or_default(
        "operation_deadline_s",
        raw.operation_deadline_s,
        OPERATION_DEADLINE_S_DEFAULT,
    );
    validator.check_range("operation_deadline_s", operation_deadline_s, 600..=31_536_000);
    let repair_delay_ms =
        validator.or_default("repair_delay_ms", raw.repair_delay_ms, REPAIR_DELAY_MS_DEFAULT);
    let snapshot_bytes_per_s_max = validator.or_default(
        "snapshot_bytes_per_s_max",
        raw.snapshot_bytes_per_s_max,
        SNAPSHOT_BYTES_PER_S_MAX_DEFAULT,
    );
    let log_format = match raw.log_format {
        Field::Absent => Some(LogFormat::Text),
        given => validator.parsed("log_format", given),
    };
    let log_level = super::log_level(&mut validator, raw.log_level);
    let slow_request_ms =
        validator.or_default("slow_request_ms", raw.slow_request_ms, SLOW_REQUEST_MS_DEFAULT);
    validator.check_range("slow_request_ms", slow_request_ms, 0..=600_000);
    let traces = TraceConfig::read(&mut validator, raw.trace_endpoint, raw.trace_sample_one_in);
    validator.check_range("partitions", partitions, 1..=1024);
    let split_bytes = validator.or_default("split_bytes", raw.split_bytes, SPLIT_BYTES_DEFAULT);
    validator.check_range("split_bytes", split_bytes, SPLIT_BYTES);
    let split_requests_per_second = validator.or_default(
        "split_requests_per_second",
        raw.split_requests_per_second,
        SPLIT_REQUESTS_PER_SECOND_DEFAULT,
    );
    validator.check_range(
        "split_requests_per_second",
        split_requests_per_second,
        100..=1_000_000_000,
    );
    validator.check_range("latency_ms", latency_ms, 0..=10_000);
    validator.check_range("silence_ms", silence_ms, 500..=3_600_000);
    validator.check_range("repair_delay_ms", repair_delay_ms, 3_000..=604_800_000);

    let listens = [&client, &admin, &peer].into_iter().flatten().map(|l| l.listen);
    let exposed = listens.filter(|l| !l.ip().is_loopback()).map(|l| l.to_string());
    let remote = seeds.iter().filter(|s| !s.is_loopback()).map(Address::to_string);
    let exposed: Vec<String> = exposed.chain(remote).collect();
    let (cluster_secret_file, cluster_secret) =
        super::secret(&mut validator, raw.cluster_secret_file, &exposed);
    let raw_settings = RawArchive {
        dir: raw.archive_dir,
        url: raw.archive_url,
        options: raw.archive_options,
        keys: RawKeys {
            file: raw.archive_key_file,
            command: raw.archive_key_command,
            old_files: raw.archive_old_key_files,
        },
    };
    let archive = stores::archive(&mut validator, raw_settings, kinds);
    let archive_interval_s = validator.optional("archive_interval_s", raw.archive_interval_s);
    validator.check_range("archive_interval_s", archive_interval_s.unwrap_or(1), 1..=60);
    let destinations = destinations::destinations(&mut validator, raw.destinations);
    let vaults = vaults::vaults(&mut validator, raw.vaults, archive.as_ref(), kinds);
    let index_read_wait_ms = validator.or_default("index_read_wait_ms", raw.index_read_wait_ms, 0);
    validator.check_range("index_read_wait_ms", index_read_wait_ms, 0..=1000);
    let restore_bytes_per_s_max =
        validator.or_default("restore_bytes_per_s_max", raw.restore_bytes_per_s_max, 0);
    let bucket_dir = validator.optional("bucket_dir", raw.bucket_dir);
    let buckets = stores::buckets(&mut validator, raw.buckets, raw.bucket_options, kinds);
    let (credentials_file, credentials) = credentials(&mut validator, raw.credentials_file);
    let has_file = credentials_file.is_some();
    let require_access_keys =
        validator.or_default("require_access_keys", raw.require_access_keys, has_file);
    if has_file && !require_access_keys {
        validator.problem(
            "require_access_keys",
            "false contradicts credentials_file: remove one of them",
        );
    }
    let tls = tls::tls(&mut validator, raw.tls, &tls::PEERS, |holder: &Holder| match holder.part {
        Part::Node(node) if node == node_id => Ok(()),
        Part::Node(_) | Part::Role(_) => {
            Err(format!("is for {holder}, but `node_id` is {node_id}"))
        }
    });
    let require_s3_permissions =
        validator.or_default("require_s3_permissions", raw.require_s3_permissions, false);
    let require_named_keys =
        validator.or_default("require_named_keys", raw.require_named_keys, true);
    let require_admin_nonces =
        validator.or_default("require_admin_nonces", raw.require_admin_nonces, true);
    let upgrade_without_rollback =
        validator.or_default("upgrade_without_rollback", raw.upgrade_without_rollback, false);
    let allow_faults = validator.optional("allow_faults", raw.allow_faults);
    let read_leases = validator.or_default("read_leases", raw.read_leases, false);
    let auto_join = validator.or_default("auto_join", raw.auto_join, false);
    let is_authenticated = cluster_secret_file.is_some() || tls.nodes == TlsMode::Required;
    if auto_join && !is_authenticated && validator.has_no_error("cluster_secret_file") {
        validator.problem(
            "auto_join",
            "needs authenticated peers: set cluster_secret_file, or `peers = \"required\"` under [tls]",
        );
    }
    let audit = audit::audit(&mut validator, raw.audit);
    let complete = client.zip(admin).zip(peer).zip(engine).zip(policy.zip(log_format));
    let config =
        complete.map(|((((client, admin), peer), engine), (policy, log_format))| NodeConfig {
            node_id,
            region,
            zone,
            listen_client: client.listen,
            listen_admin: admin.listen,
            listen_peer: peer.listen,
            advertise_client: client.advertise,
            advertise_admin: admin.advertise,
            advertise_peer: peer.advertise,
            seeds,
            auto_join,
            read_leases,
            data_dir,
            engine,
            encryption,
            named_keys,
            engine_memory_bytes,
            engine_cache_bytes,
            vector_cache_bytes,
            request_memory_bytes,
            partitions,
            split_bytes,
            split_requests_per_second,
            cluster_secret_file,
            cluster_secret,
            credentials_file,
            credentials,
            require_access_keys,
            require_s3_permissions,
            require_admin_nonces,
            require_named_keys,
            upgrade_without_rollback,
            allow_faults,
            latency: Duration::from_millis(latency_ms),
            disk_free_bytes_min,
            busy_disk_bytes_per_s,
            region_failure_policy: policy,
            stale_region_policy,
            stale_wait: Duration::from_millis(stale_wait_ms),
            silence: Duration::from_millis(silence_ms),
            repair_delay_ms,
            operation_deadline_s,
            comparison,
            slow_request_ms,
            traces,
            snapshot_bytes_per_s_max,
            index_read_wait: Duration::from_millis(index_read_wait_ms),
            archive,
            archive_interval_s,
            vaults,
            destinations,
            restore_bytes_per_s_max,
            backup_memory_bytes,
            bucket_dir,
            buckets,
            log_format,
            log_level,
            tls,
            audit,
        });
    validator.finish(config)
}

/// The default number of partitions of a new table.
pub const PARTITIONS_DEFAULT: u32 = 4;
/// The default free disk space below which writes are refused.
pub const DISK_FREE_BYTES_MIN_DEFAULT: u64 = 256 * 1024 * 1024;
/// The default silence after which `auto` marks a region Lost.
pub const SILENCE_MS_DEFAULT: u64 = 3_000;
/// One day, so that an operation survives an object store outage that is repaired on the same day.
pub const OPERATION_DEADLINE_S_DEFAULT: u64 = 24 * 3600;
/// Five minutes, so that a reboot does not cause a node's replicas to be recreated.
pub const REPAIR_DELAY_MS_DEFAULT: u64 = 300_000;
/// The default disk throughput above which a node counts as busy. Any working disk sustains far more.
pub const BUSY_DISK_BYTES_PER_S_DEFAULT: u64 = 8 * 1024 * 1024;
/// The default rate limit for sending snapshots, which is about half of a gigabit link.
pub const SNAPSHOT_BYTES_PER_S_MAX_DEFAULT: u64 = 64 * 1024 * 1024;

/// Reads the access keys of clients, if a file is configured.
fn credentials(
    validator: &mut Validator,
    field: Field<PathBuf>,
) -> (Option<PathBuf>, Option<Credentials>) {
    const NAME: &str = "credentials_file";
    let file = validator.optional(NAME, field);
    let known = file.as_deref().map(|path| {
        Credentials::read(path).map_err(|text| {
            validator.file_problem(NAME, path, format!("{} {text}", path.display()))
        })
    });
    (file, known.and_then(Result::ok))
}

struct Listener {
    listen: SocketAddr,
    advertise: Address,
}

fn listener(
    validator: &mut Validator,
    listen_name: &str,
    listen: Field<String>,
    advertise_name: &str,
    advertise: Field<String>,
) -> Option<Listener> {
    let text = validator.required(listen_name, listen);
    let listen =
        if text.is_empty() { None } else { validator.parse::<SocketAddr>(listen_name, &text) };
    let absent = matches!(advertise, Field::Absent);
    let advertised = validator.parsed::<Address>(advertise_name, advertise);
    let listen = listen?;
    if absent && listen.ip().is_unspecified() {
        validator
            .problem(advertise_name, format!("is required, because {listen_name} is a wildcard"));
    }
    Some(Listener { listen, advertise: advertised.unwrap_or_else(|| Address::from(listen)) })
}

/// Reads the name of a region or zone.
fn name(validator: &mut Validator, field: &str, value: Field<String>) -> String {
    let name = validator.required(field, value);
    let good = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if !good || name.len() > NAME_BYTES_MAX || (name.is_empty() && validator.has_no_error(field)) {
        validator.reject(field, &format!("\"{name}\""));
    }
    name
}

/// The maximum length of the name of a region or zone.
const NAME_BYTES_MAX: usize = 64;
