//! Opens the data directory of a release before 0.6.0: checks the operator's consent, and converts `lsm-tree` files.
//!
//! During the conversion, the node reports to its peers that it is starting, because a node that is silent
//! for minutes is considered dead and its replicas are recreated elsewhere.
//!
//! Tested by `tests/operations/cluster/test_rolling_upgrade.py`, and the conversion itself by `meridian-storage`.

use crate::startup::start_error::StartError;
use crate::startup::stores;
use async_trait::async_trait;
use bytes::Bytes;
use meridian_base::NodeId;
use meridian_membership::legacy::check_consent;
use meridian_replica::identity::IdentityFile;
use meridian_replica::options::{DataDir, Options};
use meridian_runtime as rt;
use meridian_storage::{EngineKind, StorageError, Store, convert_engine, is_old_engine};
use meridian_transport::{Handler, Kind, PeerConfig, serve};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

/// Bytes converted between two progress lines in the log.
const PROGRESS_LOG_BYTES: u64 = 1_000_000_000;
/// How long the temporary peer server may take to send its last responses.
const STOP_GRACE: Duration = Duration::from_millis(500);

/// Responds to every peer request with an error that says that the node is starting.
struct Starting;

#[async_trait]
impl Handler for Starting {
    async fn handle(&self, _: NodeId, _: Kind, _: Bytes) -> Result<Bytes, String> {
        Err("the node is starting: it is converting the data of an older release".into())
    }
}

/// Fails if the node in `dir` needs `upgrade_without_rollback` and lacks it. Changes nothing. A starting node checks
/// this itself, so only a caller that writes to the directory earlier needs it.
pub fn check_upgrade(
    dir: &Path,
    node: NodeId,
    region: &str,
    upgrade_without_rollback: bool,
) -> Result<(), StartError> {
    if !IdentityFile::exists(dir)? {
        return Ok(());
    }
    let file = IdentityFile::open(&DataDir::Path(dir.to_owned()), node, region)?;
    Ok(check_consent(&file, upgrade_without_rollback)?)
}

/// Converts the engine's files of a stopped node if they have an older format.
pub fn convert_stopped(options: &Options) -> Result<(), StorageError> {
    let Some(dir) = old_engine_dir(options)? else { return Ok(()) };
    convert_engine(&dir, &stores::engine_options(options), &mut |_, _| {})?;
    Ok(())
}

fn old_engine_dir(options: &Options) -> Result<Option<PathBuf>, StorageError> {
    let DataDir::Path(dir) = &options.data else { return Ok(None) };
    let dir = Store::Engine.dir(dir);
    let is_old = options.engine == EngineKind::Lsm && is_old_engine(&dir)?;
    Ok(is_old.then_some(dir))
}

/// Converts the engine's files if they have an older format, and returns the listener.
pub async fn convert(
    options: &Options,
    listener: TcpListener,
    config: &PeerConfig,
) -> Result<TcpListener, StartError> {
    let Some(dir) = old_engine_dir(options)? else { return Ok(listener) };
    tracing::info!(
        "converting the engine's data from an older release; the node will serve requests afterwards"
    );
    let listener = listener.into_std().map_err(StartError::Listen)?;
    let temporary_listener =
        listener.try_clone().and_then(TcpListener::from_std).map_err(StartError::Listen)?;
    let server = serve(temporary_listener, Arc::new(Starting), config.clone())
        .map_err(StartError::Listen)?;
    let engine_options = stores::engine_options(options);
    let converted = rt::blocking(move || {
        let mut next_log_at = PROGRESS_LOG_BYTES;
        convert_engine(&dir, &engine_options, &mut |done, all| {
            if done >= next_log_at {
                tracing::info!(done, all, "the engine's data is being converted");
                next_log_at = done + PROGRESS_LOG_BYTES;
            }
        })
    })
    .await;
    server.stop(STOP_GRACE).await;
    converted?;
    tracing::info!("the engine's data is converted");
    TcpListener::from_std(listener).map_err(StartError::Listen)
}
