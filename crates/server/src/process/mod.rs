//! Operating system support for a process: usage metrics, signals, atomic file replacement and listeners.

mod usage;

pub use usage::record_usage;

use meridian_runtime::os;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::process::Signal;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket};
use tokio::signal::unix::{self, SignalKind, signal};

const BLOCKED_ACCEPT_TIMEOUT: Duration = Duration::from_millis(10);
/// Connections that the kernel queues until they are accepted; `net.core.somaxconn` may lower it. After a failover all
/// clients connect simultaneously, and a connection that does not fit is delayed by at least a second.
const LISTEN_BACKLOG: u32 = 4096;

/// Makes a write beyond the limit on file sizes (`ulimit -f`) fail instead of ending the process: stderr may be a file.
pub fn ignore_file_size_signal() -> io::Result<()> {
    // The handler stays installed.
    signal(SignalKind::from_raw(Signal::XFSZ.as_raw())).map(drop)
}

/// Waits for SIGINT or SIGTERM.
pub async fn termination_signal() -> io::Result<&'static str> {
    let [mut interrupt, mut terminate] = meridian_client::signals::handle_termination()?;
    tokio::select! {
        _ = interrupt.recv() => Ok("SIGINT"),
        _ = terminate.recv() => Ok("SIGTERM"),
    }
}

/// Returns a stream of SIGHUPs. From now on, that signal does not terminate the process.
pub fn hangups() -> io::Result<unix::Signal> {
    signal(SignalKind::hangup())
}

/// Listens on `address`. An error names the address.
pub async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listen = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(LISTEN_BACKLOG)
    };
    listen().map_err(|e| io::Error::new(e.kind(), format!("cannot listen on {address}: {e}")))
}

/// The listening socket that the process inherited as its standard input, as systemd passes it with
/// `StandardInput=socket`. Connections queue in the socket while no process accepts them.
pub fn inherited_listener() -> io::Result<Option<TcpListener>> {
    let input = io::stdin();
    if !os::is_activated_listener(input.as_fd()) {
        return Ok(None);
    }
    let listener = std::net::TcpListener::from(input.as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true)?;
    // systemd makes the shared socket blocking when it runs `ExecReload`, which then sends SIGHUP. Until that is
    // undone, the timeout keeps `accept` from holding a thread, and with it the last connection, indefinitely.
    set_socket_timeout(&listener, Timeout::Recv, Some(BLOCKED_ACCEPT_TIMEOUT))?;
    let mut reloads = hangups()?;
    tokio::spawn(async move {
        while reloads.recv().await.is_some() {
            if let Err(error) = rustix::io::ioctl_fionbio(&input, true) {
                tracing::warn!(%error, "the listening socket remains blocking");
            }
        }
    });
    TcpListener::from_std(listener).map(Some)
}

/// Writes a file so that a reader sees the old or the new content, never a part, also after a crash.
pub fn replace_file(file: &Path, content: &[u8]) -> io::Result<()> {
    let name = file.file_name().ok_or_else(|| io::Error::other("a file needs a name"))?;
    let mut new_name = name.to_owned();
    new_name.push(format!(".{}.new", std::process::id()));
    let new = file.with_file_name(new_name);
    let written = std::fs::File::create(&new).and_then(|mut f| {
        f.write_all(content)?;
        f.sync_all()
    });
    written.and_then(|()| std::fs::rename(&new, file)).inspect_err(|_| {
        // This is only cleanup; the original error is returned.
        let _ = std::fs::remove_file(&new);
    })?;
    // A bare file name refers to the current directory.
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty());
    std::fs::File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_in_use_is_named() {
        let first = bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = first.local_addr().unwrap();
        let error = bind(address).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        assert!(error.to_string().contains(&address.to_string()), "{error}");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_burst_of_connections_waits_in_the_backlog() {
        let listener = bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let kernel_max = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        // A connection stays in the backlog after its client has closed it.
        for _ in 0..kernel_max.trim().parse::<usize>().unwrap().min(1000) {
            std::net::TcpStream::connect_timeout(&address, Duration::from_secs(20)).unwrap();
        }
    }

    #[test]
    fn a_file_is_replaced_and_nothing_is_left_beside_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("f");
        replace_file(&file, b"one").unwrap();
        replace_file(&file, b"two").unwrap();
        assert_eq!(std::fs::read(&file).unwrap(), b"two");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        assert!(replace_file(&dir.path().join("no/f"), b"x").is_err());
    }
}
