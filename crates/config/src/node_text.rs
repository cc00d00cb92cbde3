//! Renders a node's configuration as TOML.

use super::choices::{FailurePolicy, LogFormat, STALE_WAIT_DEFAULT, StaleRegionPolicy};
use super::node::{NodeConfig, SLOW_REQUEST_MS_DEFAULT};
use super::stores::{self, StoreConfig};
use super::{TraceConfig, audit, destinations, master_key, named_keys, vaults};
use meridian_base::limits::{SPLIT_BYTES_DEFAULT, SPLIT_REQUESTS_PER_SECOND_DEFAULT};
use std::path::Path;

impl NodeConfig {
    /// Renders TOML that parses to the same configuration. It includes secret options of object stores, but not the
    /// contents of secret files.
    pub fn to_toml(&self) -> String {
        self.text(str::to_owned)
    }

    /// Renders the configuration. `secret` renders the values of secret object store options.
    fn text(&self, secret: fn(&str) -> String) -> String {
        let quoted: fn(&str) -> String = |s| toml::Value::String(s.to_owned()).to_string();
        let path = |p: &Path| quoted(&p.display().to_string());
        let seeds: Vec<String> = self.seeds.iter().map(|s| quoted(s.as_str())).collect();
        let policy = match self.region_failure_policy {
            FailurePolicy::Manual => "manual",
            FailurePolicy::Auto => "auto",
        };
        let format = match self.log_format {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        };
        let mut lines = vec![
            format!("node_id = {}", self.node_id),
            format!("region = {}", quoted(&self.region)),
            format!("zone = {}", quoted(&self.zone)),
            format!("listen_client = \"{}\"", self.listen_client),
            format!("listen_admin = \"{}\"", self.listen_admin),
            format!("listen_peer = \"{}\"", self.listen_peer),
            format!("advertise_client = \"{}\"", self.advertise_client),
            format!("advertise_admin = \"{}\"", self.advertise_admin),
            format!("advertise_peer = \"{}\"", self.advertise_peer),
            format!("seeds = [{}]", seeds.join(", ")),
            format!("data_dir = {}", path(&self.data_dir)),
            format!("engine = \"{}\"", self.engine.name()),
            format!("partitions = {}", self.partitions),
            format!("latency_ms = {}", self.latency.as_millis()),
            format!("disk_free_bytes_min = {}", self.disk_free_bytes_min),
            format!("busy_disk_bytes_per_s = {}", self.busy_disk_bytes_per_s),
            format!("region_failure_policy = \"{policy}\""),
            format!("silence_ms = {}", self.silence.as_millis()),
            format!("operation_deadline_s = {}", self.operation_deadline_s),
            format!("repair_delay_ms = {}", self.repair_delay_ms),
            format!("snapshot_bytes_per_s_max = {}", self.snapshot_bytes_per_s_max),
            format!("index_read_wait_ms = {}", self.index_read_wait.as_millis()),
            format!("restore_bytes_per_s_max = {}", self.restore_bytes_per_s_max),
            format!("log_format = \"{format}\""),
            format!("log_level = {}", quoted(&self.log_level)),
        ];
        // The remaining settings are written only if they differ from their defaults.
        if self.stale_region_policy == StaleRegionPolicy::Wait {
            lines.push("stale_region_policy = \"wait\"".to_owned());
        }
        if self.stale_wait != STALE_WAIT_DEFAULT {
            lines.push(format!("stale_wait_ms = {}", self.stale_wait.as_millis()));
        }
        let sizes = [
            ("engine_memory_bytes", self.engine_memory_bytes),
            ("engine_cache_bytes", self.engine_cache_bytes),
            ("vector_cache_bytes", self.vector_cache_bytes),
            ("request_memory_bytes", self.request_memory_bytes),
            ("backup_memory_bytes", self.backup_memory_bytes),
            ("archive_interval_s", self.archive_interval_s),
            (
                "slow_request_ms",
                Some(self.slow_request_ms).filter(|set| *set != SLOW_REQUEST_MS_DEFAULT),
            ),
            ("split_bytes", Some(self.split_bytes).filter(|set| *set != SPLIT_BYTES_DEFAULT)),
            (
                "split_requests_per_second",
                Some(self.split_requests_per_second)
                    .filter(|set| *set != SPLIT_REQUESTS_PER_SECOND_DEFAULT),
            ),
        ];
        let set = |(name, bytes): (&str, Option<u64>)| Some(format!("{name} = {}", bytes?));
        lines.extend(sizes.into_iter().filter_map(set));
        lines.extend(self.comparison.to_lines());
        lines.extend(self.traces.iter().flat_map(TraceConfig::to_lines));
        if let Some(file) = &self.cluster_secret_file {
            lines.push(format!("cluster_secret_file = {}", path(file)));
        }
        if let Some(archive) = &self.archive {
            lines.push(match &archive.store {
                StoreConfig::Folder(folder) => format!("archive_dir = {}", path(folder)),
                StoreConfig::Url(store) => format!("archive_url = {}", quoted(&store.url)),
            });
            lines.extend(master_key::lines(&archive.keys, quoted));
        }
        if let Some(keys) = &self.encryption {
            lines.extend(master_key::lines(keys, quoted));
        }
        if let Some(file) = &self.credentials_file {
            lines.push(format!("credentials_file = {}", path(file)));
        }
        if self.require_access_keys && self.credentials_file.is_none() {
            lines.push("require_access_keys = true".to_owned());
        }
        if self.require_s3_permissions {
            lines.push("require_s3_permissions = true".to_owned());
        }
        if !self.require_named_keys {
            lines.push("require_named_keys = false".to_owned());
        }
        if !self.require_admin_nonces {
            lines.push("require_admin_nonces = false".to_owned());
        }
        if self.upgrade_without_rollback {
            lines.push("upgrade_without_rollback = true".to_owned());
        }
        if self.auto_join {
            lines.push("auto_join = true".to_owned());
        }
        if self.read_leases {
            lines.push("read_leases = true".to_owned());
        }
        if let Some(is_allowed) = self.allow_faults {
            lines.push(format!("allow_faults = {is_allowed}"));
        }
        if let Some(folder) = &self.bucket_dir {
            lines.push(format!("bucket_dir = {}", path(folder)));
        }
        // TOML requires tables to follow all top-level settings.
        lines.extend(stores::tables(self.archive.as_ref(), &self.buckets, secret));
        lines.extend(named_keys::lines(&self.named_keys, quoted));
        lines.extend(vaults::lines(&self.vaults, quoted, secret));
        lines.extend(destinations::lines(&self.destinations, quoted));
        lines.extend(self.tls.lines("peers", quoted));
        lines.extend(self.audit.iter().flat_map(|config| audit::lines(config, quoted)));
        lines.push(String::new());
        lines.join("\n")
    }

    /// The configuration for a person to read: [`NodeConfig::to_toml`] with `<hidden>` for secrets.
    pub fn to_display_text(&self) -> String {
        let secret = self.cluster_secret.as_ref().map(|s| format!("# cluster_secret = {s:?}\n"));
        // The comment precedes the TOML tables, so that it does not appear to belong to one.
        secret.unwrap_or_default() + &self.text(|_| "<hidden>".to_owned())
    }
}
