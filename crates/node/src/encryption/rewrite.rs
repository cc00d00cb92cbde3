//! Drives the re-encryption of data that was written before the node had a master key or before a
//! table had its named key, and reports how much remains.
//!
//! Compaction rewrites the engine's files. Old log segments are deleted once the engine has
//! persisted their contents. Quarantined data is not rewritten, and counts as unencrypted until an
//! operator deletes it.
//!
//! Tested by `cluster_tests/security/encryption.rs`.

use meridian_placement::log_limit;
use meridian_placement::replicas::local::LocalReplicas;
use meridian_replica::options::DataDir;
use meridian_runtime as rt;
use meridian_storage::{Store, plain_bytes};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of how much data remains to be encrypted.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops. Returns immediately if the node does not encrypt data on disk.
pub async fn watch(replicas: Arc<LocalReplicas>) {
    let DataDir::Path(dir) = replicas.node.options.data.clone() else { return };
    let Some(cipher) = replicas.node.options.cipher.clone() else { return };
    let mut previous_bytes = None;
    let mut choice = None;
    loop {
        replicas.table_keys.release(&replicas.node, || replicas.is_idle());
        if std::mem::replace(&mut choice, cipher.choice()) != choice {
            // The log picks up the key choice on its next write.
            let _ = replicas.node.log.write_durably(Vec::new()).await;
        }
        if replicas.node.log.usage().plain_bytes > 0 {
            log_limit::trim_while(&replicas.node, |held| held.plain_bytes > 0).await;
            // The next write deletes the segments that no group needs. A failed log write ends the process.
            let _ = replicas.node.log.write_durably(Vec::new()).await;
        }
        let data_dir = dir.clone();
        let quarantined = rt::blocking(move || unencrypted_quarantines(&data_dir)).await;
        let quarantined_bytes: u64 = quarantined.iter().map(|(_, bytes)| bytes).sum();
        let remaining_bytes = replicas.node.log.usage().plain_bytes
            + replicas.node.engine.plain_bytes()
            + quarantined_bytes;
        metrics::gauge!("meridian_unencrypted_bytes").set(remaining_bytes as f64);
        if previous_bytes.is_none() && !quarantined.is_empty() {
            let folders: Vec<PathBuf> = quarantined.into_iter().map(|(folder, _)| folder).collect();
            tracing::warn!(
                ?folders,
                "these directories were quarantined before the node encrypted its data: move them \
                 to a safe place. They may be the only copy of some data; see \
                 docs/operations/damaged-data.md"
            );
        }
        if remaining_bytes == 0 && previous_bytes.is_some_and(|bytes| bytes > 0) {
            tracing::info!("all data of the node is encrypted");
        }
        previous_bytes = Some(remaining_bytes);
        rt::sleep(POLL_INTERVAL).await;
    }
}

/// The quarantined directories that are not encrypted, with their sizes in bytes.
fn unencrypted_quarantines(dir: &Path) -> Vec<(PathBuf, u64)> {
    let folders = Store::ALL.iter().flat_map(|store| store.quarantines(dir).unwrap_or_default());
    let plain = folders.map(|folder| (folder.clone(), plain_bytes(&folder)));
    plain.filter(|(_, bytes)| *bytes > 0).collect()
}
