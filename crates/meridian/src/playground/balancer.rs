//! The TCP load balancer in front of the routers of a layout.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The pause after a failure to accept a connection, as when no file descriptor is free.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

pub(super) struct Backend {
    pub(super) address: SocketAddr,
    /// The result of the last health check.
    pub(super) is_ready: Arc<AtomicBool>,
}

/// Forwards each connection to the first ready backend that accepts it, or else to one that is not ready. Dropping
/// the future closes the connections.
pub(super) async fn serve(listener: TcpListener, backends: Vec<Backend>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((client, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        let mut order = Vec::from_iter(&backends);
        order.sort_by_cached_key(|backend| !backend.is_ready.load(Ordering::Relaxed));
        connections.spawn(forward(client, order.iter().map(|backend| backend.address).collect()));
    }
}

async fn forward(mut client: TcpStream, addresses: Vec<SocketAddr>) -> std::io::Result<()> {
    let mut router = TcpStream::connect(addresses.as_slice()).await?;
    client.set_nodelay(true)?;
    router.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut client, &mut router).await.map(drop)
}
