//! Parses and validates configuration.
//!
//! A file is read into a raw form in which each setting may be absent or wrong, then validated
//! into a [`NodeConfig`] or a [`RouterConfig`].
//!
//! # Invariants
//!
//! - All errors in a file are reported together, each with the setting and its allowed values.
//! - Flags override the environment, which overrides the file.
//! - A secret is read from the file that a setting names, and never printed.
//!
//! Tested by `tests.rs`, which also keeps `docs/reference/config.md` in step.

mod audit;
mod choices;
mod comparison;
mod credentials;
mod destinations;
mod field;
pub mod logging;
mod master_key;
mod named_keys;
mod node;
mod node_fields;
mod node_text;
mod overrides;
mod redacted;
mod renewal;
mod router;
mod stores;
#[cfg(test)]
mod tests;
mod tls;
#[cfg(test)]
mod tls_tests;
mod tracing_export;
mod vaults;

use field::{Field, Validator};

pub use audit::{AUDIT_FILE_BYTES_MIN, AuditConfig};
pub use choices::{EngineChoice, FailurePolicy, LogFormat, STALE_WAIT_DEFAULT, StaleRegionPolicy};
pub use credentials::Credentials;
pub use destinations::{DestinationConfig, DestinationKind};
pub use field::{ConfigErrors, FieldDoc, Problem, markdown};
pub use master_key::{ARCHIVE, ENCRYPTION, KeySettings, KeySource, MasterKeys};
pub use node::NodeConfig;
pub use node::{
    BUSY_DISK_BYTES_PER_S_DEFAULT, DISK_FREE_BYTES_MIN_DEFAULT, OPERATION_DEADLINE_S_DEFAULT,
    PARTITIONS_DEFAULT, REPAIR_DELAY_MS_DEFAULT, REQUEST_MEMORY_BYTES_MIN, SILENCE_MS_DEFAULT,
    SLOW_REQUEST_MS_DEFAULT, SNAPSHOT_BYTES_PER_S_MAX_DEFAULT,
};
pub use node_fields::NODE_FIELDS;
pub use overrides::Overrides;
pub use renewal::{KeyFiles, reload_on_sighup};
pub use router::{ROUTER_FIELDS, RouterConfig, RouterRegion};
pub use stores::{ArchiveConfig, StoreConfig, StoreKinds, UrlStore};
pub use tls::TlsConfig;
pub use tracing_export::TraceConfig;
pub use vaults::VaultConfig;

use meridian_client::Secret;
use meridian_client::readable::excerpt;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

/// Why a configuration could not be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file could not be read.
    #[error("cannot read the configuration {path}")]
    Unreadable { path: String, source: std::io::Error },
    /// The file is not TOML.
    #[error("{path} is not TOML: {text}")]
    Syntax { path: String, text: String },
    /// The file is TOML, but has invalid settings.
    #[error("{path}: {errors}")]
    Invalid { path: String, errors: ConfigErrors },
}

/// Reads a file and applies overrides to it.
fn read_table(path: &Path, overrides: &Overrides) -> Result<toml::Table, ConfigError> {
    let name = path.display().to_string();
    let text = meridian_client::operator_file::read(path)
        .map_err(|source| ConfigError::Unreadable { path: name.clone(), source })?;
    let mut table: toml::Table =
        toml::from_str(&text).map_err(|e| ConfigError::Syntax { path: name, text: excerpt(e) })?;
    overrides.apply(&mut table);
    Ok(table)
}

/// Reads a raw form out of a table.
///
/// Every field of a raw form accepts any value and other keys are collected under `unknown`, so
/// this succeeds for every table.
fn raw<T: serde::de::DeserializeOwned>(table: toml::Table) -> Result<T, ConfigErrors> {
    table.try_into().map_err(|e: toml::de::Error| {
        ConfigErrors(vec![Problem {
            field: "file".into(),
            text: e.message().to_owned(),
            file: None,
        }])
    })
}

/// Reads and validates the log filter.
fn log_level(validator: &mut Validator, field: Field<String>) -> String {
    let level = validator.or_default("log_level", field, "info".to_owned());
    if !crate::logging::filter_is_valid(&level) {
        validator.reject("log_level", &format!("\"{level}\""));
    }
    level
}

/// Reads the cluster secret, which is required if `exposed` lists any addresses that are not loopback addresses.
fn secret(
    validator: &mut Validator,
    field: Field<PathBuf>,
    exposed: &[String],
) -> (Option<PathBuf>, Option<Secret>) {
    const NAME: &str = "cluster_secret_file";
    let file = validator.optional(NAME, field);
    let Some(path) = file.as_deref() else {
        if validator.has_no_error(NAME) && !exposed.is_empty() {
            let list = exposed.join(", ");
            validator.problem(NAME, format!("is required, because these are not loopback: {list}"));
        }
        return (None, None);
    };
    let secret = Secret::read(path);
    if let Err(text) = &secret {
        validator.file_problem(NAME, path, format!("{} {text}", path.display()));
    }
    (file, secret.ok())
}

/// A `host:port` that is advertised to other processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address(String);

impl Address {
    /// The text, as written.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn host(&self) -> &str {
        self.0.rsplit_once(':').map_or("", |(host, _)| host)
    }

    /// Whether only this machine can reach the address. Of host names, only `localhost` qualifies.
    pub fn is_loopback(&self) -> bool {
        let host = self.host().trim_start_matches('[').trim_end_matches(']');
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }
}

impl std::str::FromStr for Address {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (host, port) = text.rsplit_once(':').ok_or(())?;
        let port: u16 = port.parse().map_err(|_| ())?;
        let named = !host.is_empty()
            && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._:[]".contains(c));
        let literal = !host.contains(':') || text.parse::<SocketAddr>().is_ok();
        if named && literal && port != 0 { Ok(Address(text.to_owned())) } else { Err(()) }
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Address(address.to_string())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
