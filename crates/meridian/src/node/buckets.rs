//! Opens the configured buckets for exports and imports.

use anyhow::Context;
use meridian_backup::buckets::{BucketStorage, Buckets};
use meridian_config::{EngineChoice, NodeConfig, StoreConfig};
use meridian_stores as stores;
use std::path::{Path, PathBuf};

/// The directory in which `dev` and the playground keep their buckets, given their data directory.
pub fn folder_in(folder: &Path) -> PathBuf {
    folder.join("buckets")
}

/// Opens a node's buckets. With the memory engine, the buckets are in memory too.
pub fn open(config: &NodeConfig) -> anyhow::Result<Buckets> {
    if config.engine == EngineChoice::Memory {
        return Ok(Buckets::in_memory());
    }
    let place = |(name, store): (&String, &StoreConfig)| {
        let place = match stores::folder_of(store) {
            Some(folder) => BucketStorage::Folder(folder),
            None => BucketStorage::Store(
                stores::open(store).with_context(|| format!("buckets.{name}"))?,
            ),
        };
        anyhow::Ok((name.clone(), place))
    };
    let named = config.buckets.iter().map(place).collect::<Result<_, _>>()?;
    Ok(Buckets::new(named, config.bucket_dir.clone()))
}
