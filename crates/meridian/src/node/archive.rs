//! Opens the object stores of the point-in-time archive and of the vaults, and generates a key for an archive that was
//! not configured.

use crate::node::kind::Kind;
use anyhow::Context;
use meridian_archive::MasterKey;
use meridian_backup::archive::{ArchiveOptions, UPLOAD_INTERVAL, Vault};
use meridian_backup::folder_store::FolderStore;
use meridian_backup::workspace::default_memory_bytes;
use meridian_base::hex;
use meridian_config::{
    ARCHIVE, ArchiveConfig, EngineChoice, KeySource, MasterKeys, NodeConfig, StoreConfig,
    VaultConfig,
};
use meridian_replica::tasks::backoff::Backoff;
use meridian_runtime::os;
use meridian_stores as stores;
use object_store::ObjectStore;
use object_store::memory::InMemory;
use rand::Rng;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::oneshot;

const KEY_BACKOFF_MIN: Duration = Duration::from_secs(1);
const KEY_BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Longest time for which a starting node waits for its archive directory.
const FOLDER_TIMEOUT: Duration = Duration::from_secs(5);
/// The file in the data directory that records where the archive directory was last found.
const FOLDER_RECORD: &str = "archive-mount";

/// The archive configuration of `dev` and the playground, which keep the archive in their data directory.
pub fn config_in(folder: &Path) -> ArchiveConfig {
    let store = StoreConfig::Folder(folder.join("archive"));
    ArchiveConfig { store, keys: MasterKeys::in_file(folder.join("archive.key"), ARCHIVE) }
}

/// Generates the master key of an archive if its key file does not exist. Does nothing for a key command.
pub fn ensure_key(archive: &ArchiveConfig) -> anyhow::Result<()> {
    match &archive.keys.current {
        KeySource::File(file) => ensure_key_file(file),
        KeySource::Command(_) => Ok(()),
    }
}

/// Creates the directory of a playground's vault and the key beside it, unless they exist.
pub fn ensure_vault(folder: &Path) -> anyhow::Result<VaultConfig> {
    let failed = || format!("cannot create the vault {}", folder.display());
    let folder: PathBuf = std::path::absolute(folder).with_context(failed)?.components().collect();
    meridian_storage::ensure_dir(&folder).with_context(failed)?;
    let url = url::Url::from_file_path(&folder).ok().with_context(failed)?;
    let mut key_file = folder.into_os_string();
    key_file.push(".key");
    ensure_key_file(key_file.as_ref())?;
    Ok(VaultConfig::at_url(url.into(), key_file.into()))
}

/// Creates a key file that only its owner can read, unless the file exists.
fn ensure_key_file(file: &Path) -> anyhow::Result<()> {
    let failed = || format!("cannot create the key {}", file.display());
    if meridian_storage::exists(file)? {
        return Ok(());
    }
    let text = hex::encode(&random_key());
    // The file gets its name only when it is complete: an empty key would fail every later start.
    let folder = file.with_file_name(".");
    meridian_storage::ensure_dir(file.parent().unwrap_or(&folder))?;
    let mut key = tempfile::NamedTempFile::new_in(folder).with_context(failed)?;
    writeln!(key, "{text}").and_then(|()| key.as_file().sync_all()).with_context(failed)?;
    match key.persist_noclobber(file) {
        Err(failure) if failure.error.kind() != std::io::ErrorKind::AlreadyExists => {
            Err(failure.error).with_context(failed)
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

fn random_key() -> [u8; 32] {
    let mut bytes = [0; 32];
    rand::rng().fill_bytes(&mut bytes);
    bytes
}

/// The archive options of a node, or `None` if no archive is configured. For `dev`, a missing key is generated.
pub async fn options(config: &NodeConfig, kind: Kind) -> anyhow::Result<Option<ArchiveOptions>> {
    let options_with = |store: Arc<dyn ObjectStore>, key| ArchiveOptions {
        restore_bytes_per_s_max: Some(config.restore_bytes_per_s_max).filter(|limit| *limit > 0),
        memory_bytes: config
            .backup_memory_bytes
            .unwrap_or_else(|| default_memory_bytes(os::memory_bytes())),
        upload_interval: config.archive_interval_s.map_or(UPLOAD_INTERVAL, Duration::from_secs),
        ..ArchiveOptions::new(store, key)
    };
    if config.engine == EngineChoice::Memory {
        // Like the node's data, the archive is lost when the process exits.
        return Ok(Some(options_with(Arc::new(InMemory::new()), MasterKey::new(random_key()))));
    }
    let Some(archive) = &config.archive else { return Ok(None) };
    match kind {
        Kind::Dev => ensure_key(archive)?,
        Kind::Cluster => {}
    }
    let key = archive.keys.read().await.map_err(anyhow::Error::msg)?;
    let field = match archive.store {
        StoreConfig::Folder(_) => "archive_dir",
        StoreConfig::Url(_) => "archive_url",
    };
    let store = match (stores::folder_of(&archive.store), kind) {
        (Some(folder), Kind::Cluster) => open_shared_folder(folder, &config.data_dir).await,
        (folder, Kind::Dev | Kind::Cluster) => {
            if let Some(folder) = folder {
                let context = || format!("{field}: {}", folder.display());
                std::fs::create_dir_all(&folder).with_context(context)?;
            }
            stores::open(&archive.store).context(field)?
        }
    };
    Ok(Some(options_with(store, key)))
}

/// Opens an archive directory whose mount may be missing or hang. The node does not need it in order to serve.
async fn open_shared_folder(folder: PathBuf, data_dir: &Path) -> Arc<dyn ObjectStore> {
    // A failure is reported when the node opens its data.
    let _ = meridian_storage::ensure_dir(data_dir);
    let store = FolderStore::with_record(folder.clone(), data_dir.join(FOLDER_RECORD));
    let preparing = store.clone();
    let (done, outcome) = oneshot::channel();
    // This is a thread instead of a blocking task, because the runtime's shutdown would wait for a task.
    std::thread::spawn(move || done.send(preparing.prepare()));
    let error = match tokio::time::timeout(FOLDER_TIMEOUT, outcome).await {
        Ok(Ok(Ok(()))) => return Arc::new(store),
        Ok(Ok(Err(error))) => error.to_string(),
        Ok(Err(_)) | Err(_) => "it does not respond".to_owned(),
    };
    tracing::warn!(
        directory = %folder.display(),
        error,
        "the archive directory is not available; mount or create it, and archiving resumes"
    );
    Arc::new(store)
}

/// Opens the vaults without waiting for their stores or key services, which a node does not need in order to serve.
pub async fn open_vaults(config: &NodeConfig) -> anyhow::Result<BTreeMap<String, Vault>> {
    let mut vaults = BTreeMap::new();
    for (name, vault) in &config.vaults {
        let key = match vault.keys.current {
            KeySource::File(_) => {
                let key = vault.keys.read().await;
                Arc::new(key.map_err(|error| anyhow::anyhow!("vaults.{name}.{error}"))?.into())
            }
            KeySource::Command(_) => {
                let key = Arc::default();
                tokio::spawn(fetch_key(name.clone(), vault.keys.clone(), Arc::clone(&key)));
                key
            }
        };
        let store =
            stores::open_vault(&vault.store).with_context(|| format!("vaults.{name}.url"))?;
        vaults
            .insert(name.clone(), Vault { store, key, storage_class: vault.storage_class.clone() });
    }
    Ok(vaults)
}

/// Runs a vault's `key_command` until it succeeds.
async fn fetch_key(vault: String, keys: MasterKeys, slot: Arc<OnceLock<MasterKey>>) {
    let mut backoff = Backoff::new(KEY_BACKOFF_MIN, KEY_BACKOFF_MAX);
    while slot.get().is_none() {
        match keys.read().await {
            Ok(key) => {
                slot.get_or_init(|| key);
            }
            Err(error) => {
                tracing::warn!(vault, error, "cannot obtain the key of a vault; retrying");
                backoff.wait().await;
            }
        }
    }
}
