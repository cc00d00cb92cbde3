//! Converts the engine files of an older release before anything is opened.
//!
//! Meanwhile the node reports to its peers that it is starting, because a node that is silent for
//! minutes is considered dead and its replicas are recreated elsewhere.
//!
//! Tested by `tests/operations/cluster/test_rolling_upgrade.py`, and the conversion itself by `meridian-storage`.

use crate::startup::start_error::StartError;
use crate::startup::stores;
use async_trait::async_trait;
use bytes::Bytes;
use meridian_base::NodeId;
use meridian_replica::options::{DataDir, Options};
use meridian_runtime as rt;
use meridian_storage::{EngineKind, Store, convert_engine, is_old_engine};
use meridian_transport::{Handler, Kind, PeerConfig, serve};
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

/// Converts the engine's files if they have an older format, and returns the listener.
pub async fn run(
    options: &Options,
    has_peers: bool,
    listener: TcpListener,
    config: &PeerConfig,
) -> Result<TcpListener, StartError> {
    let DataDir::Path(dir) = &options.data else { return Ok(listener) };
    let dir = Store::Engine.dir(dir);
    if options.engine != EngineKind::Lsm || !is_old_engine(&dir)? {
        return Ok(listener);
    }
    tracing::info!(
        "converting the engine's data from an older release; the node will serve requests afterwards"
    );
    let listener = listener.into_std().map_err(StartError::Listen)?;
    let temporary_listener =
        listener.try_clone().and_then(TcpListener::from_std).map_err(StartError::Listen)?;
    let server = serve(temporary_listener, Arc::new(Starting), config.clone())
        .map_err(StartError::Listen)?;
    let engine_options = stores::engine_options(options, has_peers);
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
