//! Accepts connections, except while the blackhole fault is active.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};

use crate::{Switch, SwitchedIo};

/// Backoff after a failed accept, most likely for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// A listener that obeys a [`Switch`]. It is used for both peers and HTTP.
pub struct Acceptor {
    listener: TcpListener,
    switch: Switch,
}

impl Acceptor {
    pub fn new(listener: TcpListener, switch: Switch) -> Acceptor {
        Acceptor { listener, switch }
    }

    /// Waits for the next connection, and accepts none while the switch is on. Dropping the future loses no connection.
    pub async fn accept(&self) -> (SwitchedIo<TcpStream>, SocketAddr) {
        loop {
            self.switch.wait_until_off().await;
            match self.listener.accept().await {
                Ok((stream, remote)) => {
                    // Without TCP_NODELAY, small responses wait for the peer's delayed acknowledgement. An error is
                    // ignored, because the first read reports a closed socket.
                    let _ = stream.set_nodelay(true);
                    return (SwitchedIo::new(stream, self.switch.clone()), remote);
                }
                Err(error) => {
                    tracing::warn!(%error, "a connection was not accepted");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }
}
