//! Reloads the configuration of a running process.
//!
//! # Invariants
//!
//! - An invalid file changes nothing.
//! - A changed setting either takes effect or is reported as requiring a restart. In that case
//!   every later reload reports it again.
//!
//! Tested by `tests.rs`.

use super::{ConfigError, NodeConfig, RouterConfig, TlsConfig};
use meridian_archive::KeyId;
use std::collections::BTreeMap;
use tokio::signal::unix::Signal;

const LOG_LEVEL: &str = "log_level";
const CREDENTIALS: &str = "credentials_file";
const SECRET: &str = "cluster_secret_file";
const TLS: &str = "tls";

/// Reloads the configuration at each SIGHUP, forever. `renew` applies it and returns the settings that require a
/// restart.
pub async fn reload_on_sighup<C>(
    mut hangups: Signal,
    read: impl Fn() -> Result<C, ConfigError>,
    renew: impl Fn(&C) -> Vec<String>,
) -> ! {
    loop {
        if hangups.recv().await.is_none() {
            std::future::pending::<()>().await;
        }
        match read().map(|new| renew(&new).join(", ")) {
            Ok(waiting) if waiting.is_empty() => tracing::info!("reloaded the configuration"),
            Ok(waiting) => {
                tracing::warn!(%waiting, "reloaded the configuration; some settings require a restart");
            }
            Err(error) => {
                tracing::error!(%error, "cannot reload the configuration; keeping the current one")
            }
        }
    }
}

impl NodeConfig {
    /// Applies the log level, the access keys and the certificates of `new`. Returns the changed settings that require
    /// a restart, which include whether clients must sign requests and the TLS modes.
    pub fn renew(&self, new: &NodeConfig) -> Vec<String> {
        let mut waiting = differing_settings(&self.to_toml(), &new.to_toml());
        waiting.retain(|name| ![LOG_LEVEL, CREDENTIALS, SECRET, TLS].contains(&name.as_str()));
        if self.cluster_secret != new.cluster_secret {
            waiting.push(SECRET.to_owned());
        }
        match (&self.credentials, &new.credentials) {
            (Some(known), Some(keys)) => known.replace(keys),
            (None, None) => {}
            _ => waiting.push(CREDENTIALS.to_owned()),
        }
        waiting.extend(self.tls.renew(&new.tls));
        crate::logging::set_filter(&new.log_level);
        waiting
    }
}

/// The ids of the master keys that a configuration's files held when this value was created. A node reads them only at
/// startup.
pub struct KeyFiles(BTreeMap<String, Vec<Option<KeyId>>>);

impl KeyFiles {
    pub fn of(config: &NodeConfig) -> Self {
        let archive = config.archive.iter().map(|it| ("archive_key_file".to_owned(), &it.keys));
        let data = config.encryption.iter().map(|keys| ("encryption_key_file".to_owned(), keys));
        let named =
            config.named_keys.iter().map(|(name, keys)| (format!("named_keys.{name}.file"), keys));
        let vaults =
            config.vaults.iter().map(|(name, it)| (format!("vaults.{name}.key_file"), &it.keys));
        let all = archive.chain(data).chain(named).chain(vaults);
        KeyFiles(all.map(|(setting, keys)| (setting, keys.ids_in_files())).collect())
    }

    /// The settings whose files hold other keys in `new`.
    pub fn changed(&self, new: &NodeConfig) -> Vec<String> {
        let mut new = KeyFiles::of(new).0;
        new.retain(|setting, ids| self.0.get(setting).is_some_and(|old| old != ids));
        new.into_keys().collect()
    }
}

impl RouterConfig {
    /// Applies the log level and the certificates of `new`. Returns the changed settings that require a restart.
    pub fn renew(&self, new: &RouterConfig) -> Vec<String> {
        let mut waiting = differing_settings(&self.to_toml(), &new.to_toml());
        waiting.retain(|name| ![LOG_LEVEL, SECRET, TLS].contains(&name.as_str()));
        if self.cluster_secret != new.cluster_secret {
            waiting.push(SECRET.to_owned());
        }
        waiting.extend(self.tls.renew(&new.tls));
        crate::logging::set_filter(&new.log_level);
        waiting
    }
}

impl TlsConfig {
    /// Applies the certificates of `new`. Returns the name of the section if a TLS mode has changed.
    fn renew(&self, new: &TlsConfig) -> Option<String> {
        let modes = |config: &TlsConfig| [config.clients, config.admin, config.nodes];
        if let (Some(known), Some(tls)) = (&self.tls, &new.tls) {
            known.replace(tls);
        }
        (modes(self) != modes(new)).then(|| TLS.to_owned())
    }
}

/// The names of the settings that differ between two TOML texts.
fn differing_settings(one: &str, other: &str) -> Vec<String> {
    let read = |text: &str| text.parse::<toml::Table>().unwrap_or_default();
    let one = read(one);
    let other = read(other);
    let names = one.keys().chain(other.keys().filter(|name| !one.contains_key(*name)));
    names.filter(|name| one.get(*name) != other.get(*name)).cloned().collect()
}
