//! Encrypted and other clients at one listener.

use super::tests::{Paths, get, read_until};
use super::*;
use meridian_client::http::Endpoint;
use meridian_client::tls::{Authority, Holder, Part, Role, Tls, TlsFiles, Trust};
use std::path::PathBuf;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const TIME: Duration = Duration::from_secs(20);

/// A server with the certificate of node 1, and the folder of its authority.
struct Secure {
    folder: TempDir,
    authority: Authority,
    server: HttpServer,
    paths: Arc<Paths>,
    tls: Tls,
}

impl Secure {
    async fn start(is_required: bool, limits: ListenLimits) -> Secure {
        let folder = tempfile::tempdir().unwrap();
        let cluster = "prod".parse().unwrap();
        let (authority, issued) = Authority::create(&cluster, 30).unwrap();
        std::fs::write(folder.path().join("ca.crt"), issued.certificate).unwrap();
        let [certificate, key] = issue(&folder, &authority, Part::Node(1));
        let files = TlsFiles { certificate, key, authority: Some(folder.path().join("ca.crt")) };
        let tls = Tls::read(files).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let paths = Arc::new(Paths::default());
        let encryption = Some(Encryption { tls: tls.clone(), is_required });
        let switch = Switch::new();
        let server =
            HttpServer::start_with(listener, encryption, switch, limits, paths.clone()).unwrap();
        Secure { folder, authority, server, paths, tls }
    }

    fn trust(&self, role: Option<Role>) -> Trust {
        let own = role.map(|role| issue(&self.folder, &self.authority, Part::Role(role)));
        let own = own.as_ref().map(|[certificate, key]| (certificate.as_path(), key.as_path()));
        Trust::read(Some(&self.folder.path().join("ca.crt")), own).unwrap()
    }

    async fn ask(&self, path: &str, role: Option<Role>) -> (u16, String) {
        let endpoint = Endpoint::new(format!("https://{}", self.server.local()));
        let request = Request::get(path).header("host", "db").body(Full::default()).unwrap();
        let answer = endpoint.with_trust(self.trust(role)).call(request, TIME).await.unwrap();
        (answer.status().as_u16(), String::from_utf8(answer.body().to_vec()).unwrap())
    }
}

fn issue(folder: &TempDir, authority: &Authority, part: Part) -> [PathBuf; 2] {
    let holder = Holder { cluster: authority.cluster().clone(), part };
    let issued = authority.issue(&holder, &["127.0.0.1".to_owned()], 30).unwrap();
    let files = ["crt", "key"].map(|end| folder.path().join(format!("{part:?}.{end}")));
    std::fs::write(&files[0], issued.certificate).unwrap();
    std::fs::write(&files[1], issued.key).unwrap();
    files
}

#[tokio::test]
async fn one_port_takes_both_and_knows_who_calls() {
    let secure = Secure::start(false, ListenLimits::default()).await;
    let mut plain = TcpStream::connect(secure.server.local()).await.unwrap();
    plain.write_all(get("/caller").as_bytes()).await.unwrap();
    assert!(read_until(&mut plain, "None").await.ends_with("encrypted: false, role: None"));
    assert_eq!(secure.ask("/caller", None).await.1, "encrypted: true, role: None");
    let router = secure.ask("/caller", Some(Role::Router)).await.1;
    assert_eq!(router, "encrypted: true, role: Some(Router)");
}

#[tokio::test]
async fn a_plain_request_is_refused_with_a_reason_where_tls_is_required() {
    let secure = Secure::start(true, ListenLimits::default()).await;
    let mut plain = TcpStream::connect(secure.server.local()).await.unwrap();
    plain.write_all(get("/one").as_bytes()).await.unwrap();
    let answer = read_until(&mut plain, "never").await;
    assert!(answer.starts_with("HTTP/1.1 400") && answer.contains("use https://"), "{answer}");
    assert_eq!(secure.ask("/one", None).await, (200, "/one".to_owned()));
}

async fn connect_offering(
    secure: &Secure,
    protocols: &[&str],
) -> std::io::Result<MaybeTls<TcpStream>> {
    let stream = TcpStream::connect(secure.server.local()).await.unwrap();
    let (config, cluster) = secure.tls.node_client_config().unwrap();
    let mut config = (*config).clone();
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    tls::connect(stream, Arc::new(config), cluster.server_name()).await
}

#[tokio::test]
async fn only_http1_is_offered() {
    let secure = Secure::start(true, ListenLimits::default()).await;
    assert!(connect_offering(&secure, &["h2"]).await.is_err());
    let mut stream = connect_offering(&secure, &["h2", "http/1.1"]).await.unwrap();
    stream.write_all(get("/one").as_bytes()).await.unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
}

#[tokio::test]
async fn a_handler_learns_that_its_client_has_left_and_is_not_cancelled() {
    let secure = Secure::start(true, ListenLimits::default()).await;
    let mut stream = connect_offering(&secure, &[]).await.unwrap();
    stream.write_all(get("/until-left").as_bytes()).await.unwrap();
    secure.paths.arrived.notified().await;
    // Unread bytes are not a departure.
    stream.write_all(b"GET").await.unwrap();
    let early = tokio::time::timeout(Duration::from_millis(300), secure.paths.left.notified());
    assert!(early.await.is_err());
    stream.shutdown().await.unwrap();
    tokio::time::timeout(TIME, secure.paths.left.notified()).await.unwrap();
}

#[tokio::test]
async fn a_half_done_handshake_is_dropped() {
    let limits = ListenLimits { head: Duration::from_millis(100), ..ListenLimits::default() };
    let secure = Secure::start(false, limits).await;
    let mut half = TcpStream::connect(secure.server.local()).await.unwrap();
    half.write_all(&[TLS_HANDSHAKE, 3, 1, 0, 200]).await.unwrap();
    assert_eq!(read_until(&mut half, "never").await, "");
    let limits = ListenLimits { idle: Duration::from_millis(100), ..ListenLimits::default() };
    let secure = Secure::start(false, limits).await;
    let mut silent = TcpStream::connect(secure.server.local()).await.unwrap();
    assert_eq!(read_until(&mut silent, "never").await, "");
}

#[tokio::test]
async fn a_new_certificate_is_shown_to_new_connections() {
    let secure = Secure::start(true, ListenLimits::default()).await;
    assert_eq!(secure.ask("/one", None).await.0, 200);
    let (other, issued) = Authority::create(secure.authority.cluster(), 30).unwrap();
    std::fs::write(secure.folder.path().join("ca.crt"), issued.certificate).unwrap();
    issue(&secure.folder, &other, Part::Node(1));
    assert_eq!(secure.tls.renew(), Ok(true));
    // It trusts only the new authority.
    assert_eq!(secure.ask("/two", None).await, (200, "/two".to_owned()));
}

#[tokio::test]
async fn stopping_waits_for_no_handshake() {
    let secure = Secure::start(false, ListenLimits::default()).await;
    let mut half = TcpStream::connect(secure.server.local()).await.unwrap();
    half.write_all(&[TLS_HANDSHAKE, 3]).await.unwrap();
    let stopping = secure.server.stop(Duration::from_secs(3600));
    tokio::time::timeout(TIME, stopping).await.expect("it waits for the handshake");
    let mut byte = [0];
    assert!(half.read(&mut byte).await.is_err_or_zero());
}

trait Closed {
    fn is_err_or_zero(&self) -> bool;
}

impl Closed for std::io::Result<usize> {
    fn is_err_or_zero(&self) -> bool {
        !matches!(self, Ok(1..))
    }
}
