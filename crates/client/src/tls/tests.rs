//! Files as people have them, and handshakes over sockets.

use super::*;
use crate::http::Endpoint;
use base64::Engine as _;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const DAYS: u32 = 30;

fn cluster(name: &str) -> ClusterName {
    name.parse().unwrap()
}

fn node(name: &str, id: u64) -> Holder {
    Holder { cluster: cluster(name), part: Part::Node(id) }
}

/// A folder with an authority and the certificates that it issued.
struct Folder(TempDir);

impl Folder {
    fn new(cluster_name: &str) -> Folder {
        let folder = Folder(tempfile::tempdir().unwrap());
        let (_, issued) = Authority::create(&cluster(cluster_name), DAYS).unwrap();
        folder.write("ca", &issued);
        folder
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, issued: &Issued) {
        std::fs::write(self.path(&format!("{name}.crt")), &issued.certificate).unwrap();
        std::fs::write(self.path(&format!("{name}.key")), &issued.key).unwrap();
    }

    fn authority(&self) -> Authority {
        Authority::read(&self.path("ca.crt"), &self.path("ca.key")).unwrap()
    }

    fn issue(&self, name: &str, holder: &Holder, days: u32) {
        let hosts = ["127.0.0.1".to_owned(), "db.example".to_owned()];
        self.write(name, &self.authority().issue(holder, &hosts, days).unwrap());
    }

    fn files(&self, name: &str) -> TlsFiles {
        TlsFiles {
            certificate: self.path(&format!("{name}.crt")),
            key: self.path(&format!("{name}.key")),
            authority: Some(self.path("ca.crt")),
        }
    }

    fn change(&self, name: &str, change: impl FnOnce(String) -> Vec<u8>) {
        let old = std::fs::read_to_string(self.path(name)).unwrap();
        std::fs::write(self.path(name), change(old)).unwrap();
    }
}

/// A folder with node 1 of a cluster.
fn with_node() -> Folder {
    let folder = Folder::new("prod");
    folder.issue("node", &node("prod", 1), DAYS);
    folder
}

fn der(pem: &str) -> Vec<u8> {
    let text: String = pem.lines().filter(|line| !line.starts_with("-----")).collect();
    base64::engine::general_purpose::STANDARD.decode(text).unwrap()
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap()
}

#[test]
fn what_is_issued_names_its_holder_and_is_valid_between_nodes() {
    let folder = with_node();
    let tls = Tls::read(folder.files("node")).unwrap();
    assert_eq!(tls.holder(), Some(node("prod", 1)));
    assert_eq!(tls.between_nodes().unwrap(), node("prod", 1));
    let left = tls.validity().left(SystemTime::now());
    let days = Duration::from_secs(24 * 3600) * DAYS;
    assert!(left <= days && left > days - Duration::from_secs(3600), "{left:?}");
    assert_eq!(folder.authority().cluster(), &cluster("prod"));
}

#[test]
fn files_are_read_as_people_have_them() {
    let folder = with_node();
    let expected = Tls::read(folder.files("node")).unwrap();
    for file in ["node.crt", "node.key", "ca.crt"] {
        folder.change(file, |pem| pem.replace('\n', "\r\n").into());
    }
    assert_eq!(Tls::read(folder.files("node")).unwrap(), expected, "Windows line ends");
    for file in ["node.crt", "node.key", "ca.crt"] {
        folder.change(file, |pem| der(&pem));
    }
    assert_eq!(Tls::read(folder.files("node")).unwrap(), expected, "DER");

    let folder = with_node();
    let authority = read(&folder.path("ca.crt"));
    folder.change("node.crt", |own| format!("Bag Attributes\n{authority}\n{own}").into());
    let tls = Tls::read(folder.files("node")).unwrap();
    assert_eq!(tls.holder(), Some(node("prod", 1)), "a bundle with the authority first");
    let other = Folder::new("prod");
    folder.change("ca.crt", |own| (read(&other.path("ca.crt")) + &own).into());
    Tls::read(folder.files("node")).unwrap().between_nodes().unwrap();
}

#[test]
fn errors_in_a_file_are_reported_with_its_name() {
    let problem = |file: &str, change: &dyn Fn(&Folder, String) -> Vec<u8>| {
        let folder = with_node();
        folder.change(file, |old| change(&folder, old));
        let problem = Tls::read(folder.files("node")).unwrap_err();
        assert!(problem.text.contains(folder.path(file).to_str().unwrap()), "{problem}");
        assert!(!problem.text.contains("MIG"), "a key is quoted");
        (problem.file, problem.text)
    };
    let other_key = |folder: &Folder, _: String| {
        folder.issue("other", &node("prod", 2), DAYS);
        read(&folder.path("other.key")).into()
    };
    let encrypted = |_: &Folder, key: String| key.replace("PRIVATE", "ENCRYPTED PRIVATE").into();
    let expired = |folder: &Folder, _: String| {
        folder.issue("old", &node("prod", 1), 0);
        std::fs::copy(folder.path("old.key"), folder.path("node.key")).unwrap();
        read(&folder.path("old.crt")).into()
    };
    type Change<'a> = &'a dyn Fn(&Folder, String) -> Vec<u8>;
    let cases: [(&str, Change<'_>, TlsFile, &str); 9] = [
        ("node.key", &other_key, TlsFile::Key, "is not the key of the certificate in"),
        ("node.key", &encrypted, TlsFile::Key, "openssl pkey"),
        ("node.key", &|f, _| read(&f.path("ca.crt")).into(), TlsFile::Key, "swapped"),
        ("node.key", &|_, _| b"no key".into(), TlsFile::Key, "in PEM or DER format"),
        ("node.crt", &|f, _| read(&f.path("ca.key")).into(), TlsFile::Certificate, "swapped"),
        ("node.crt", &expired, TlsFile::Certificate, "expired on"),
        ("node.crt", &|_, _| b"0\x82no".into(), TlsFile::Certificate, "openssl pkcs12"),
        ("node.crt", &|_, old| old[..200].into(), TlsFile::Certificate, "damaged PEM section"),
        ("ca.crt", &|_, _| Vec::new(), TlsFile::Authority, "is empty"),
    ];
    for (file, change, of, says) in cases {
        let (found, text) = problem(file, change);
        assert!(found == of && text.contains(says), "{file}: {text}");
    }
    let folder = with_node();
    let missing = TlsFiles { key: folder.path("none"), ..folder.files("node") };
    let text = Tls::read(missing).unwrap_err().text;
    assert!(text.contains("none cannot be read"), "{text}");
}

#[test]
fn a_certificate_of_another_authority_is_no_use_between_nodes() {
    let folder = with_node();
    let other = with_node();
    let files = TlsFiles { authority: Some(other.path("ca.crt")), ..folder.files("node") };
    let problem = Tls::read(files).unwrap().between_nodes().unwrap_err();
    assert!(problem.text.contains("is not signed by any authority in"), "{problem}");
    let files = TlsFiles { authority: None, ..folder.files("node") };
    let problem = Tls::read(files).unwrap().between_nodes().unwrap_err();
    assert_eq!(problem.file, TlsFile::Authority);
}

#[test]
fn an_authority_issues_only_with_its_own_key_and_for_hosts() {
    let folder = Folder::new("prod");
    let other = Folder::new("prod");
    let mixed = Authority::read(&folder.path("ca.crt"), &other.path("ca.key")).unwrap();
    let error = mixed.issue(&node("prod", 1), &[], DAYS).err().unwrap();
    assert!(error.contains("does not match"), "{error}");
    let error = folder.authority().issue(&node("prod", 1), &["10.0.0.1:8000".to_owned()], DAYS);
    assert!(error.err().unwrap().contains("leave out the port"));
    folder.issue("node", &node("prod", 1), DAYS);
    let error = Authority::read(&folder.path("node.crt"), &folder.path("node.key")).err().unwrap();
    assert!(error.contains("node.crt was not created by `meridian cert ca`"), "{error}");
}

#[test]
fn a_renewal_is_taken_by_all_and_a_damaged_one_by_nobody() {
    let folder = with_node();
    let tls = Tls::read(folder.files("node")).unwrap();
    let clone = tls.clone();
    assert_eq!(tls.renew(), Ok(false));
    folder.issue("node", &node("prod", 7), DAYS);
    assert_eq!(tls.renew(), Ok(true));
    assert_eq!(clone.holder(), Some(node("prod", 7)));
    folder.change("node.key", |_| Vec::new());
    assert!(tls.renew().is_err());
    assert_eq!(clone.holder(), Some(node("prod", 7)));
}

#[test]
fn what_nodes_are_shown_is_renewed_only_by_what_they_accept() {
    let folder = with_node();
    let tls = Tls::read(folder.files("node")).unwrap();
    tls.between_nodes().unwrap();
    folder.issue("node", &node("prod", 7), DAYS);
    let problem = tls.renew().unwrap_err().text;
    assert!(
        problem
            .contains("is for node 7 of cluster prod, but the current certificate is for node 1")
    );
    folder.issue("node", &node("prod", 1), DAYS);
    assert_eq!(tls.renew(), Ok(true));
    // The new authority alone, while the certificate is still of the old one.
    let new = Folder::new("prod");
    folder.change("ca.crt", |_| read(&new.path("ca.crt")).into());
    assert!(tls.renew().unwrap_err().text.contains("is not signed by any authority in"));
}

/// What both sides say of a handshake between two holders: who the other is, or why not.
async fn handshake(dialler: &Tls, acceptor: &Tls) -> [Result<Option<Holder>, String>; 2] {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accepting = async {
        let (stream, _) = listener.accept().await.unwrap();
        ended(accept(stream, acceptor.node_server_config().unwrap()).await).await
    };
    let dialling = async {
        let stream = TcpStream::connect(address).await.unwrap();
        let (config, cluster) = dialler.node_client_config().unwrap();
        ended(connect(stream, config, cluster.server_name()).await).await
    };
    let (accepted, dialled) = tokio::join!(accepting, dialling);
    [dialled, accepted]
}

/// A refusal of the dialler's certificate arrives after its handshake.
async fn ended(shaken: io::Result<MaybeTls<TcpStream>>) -> Result<Option<Holder>, String> {
    let exchange = async {
        let mut stream = shaken?;
        stream.write_all(b"x").await?;
        stream.flush().await?;
        stream.read_u8().await?;
        Ok(stream.holder())
    };
    exchange.await.map_err(|error: io::Error| explain(&error))
}

#[tokio::test]
async fn nodes_of_a_cluster_know_each_other_and_no_others() {
    let folder = with_node();
    folder.issue("two", &node("prod", 2), DAYS);
    folder.issue("staging", &node("staging", 2), DAYS);
    let one = folder.files("node");
    let two = folder.files("two");
    let one = Tls::read(one).unwrap();
    let two = Tls::read(two).unwrap();
    let [dialler, acceptor] = handshake(&one, &two).await;
    assert_eq!(dialler, Ok(Some(node("prod", 2))));
    assert_eq!(acceptor, Ok(Some(node("prod", 1))));

    let staging = Tls::read(folder.files("staging")).unwrap();
    let [dialler, acceptor] = handshake(&one, &staging).await.map(Result::unwrap_err);
    let says = "nodes.staging.meridian.internal, 127.0.0.1, db.example, not for nodes.prod.";
    assert!(dialler.contains(says), "{dialler}");
    assert!(acceptor.contains("for another cluster, node or host"), "{acceptor}");

    let other = with_node();
    let foreign = Tls::read(other.files("node")).unwrap();
    let [dialler, acceptor] = handshake(&one, &foreign).await.map(Result::unwrap_err);
    assert!(dialler.contains("not signed by a trusted authority"), "{dialler}");
    assert!(acceptor.contains("it does not trust the authority"), "{acceptor}");

    // It trusts both authorities, and is trusted by one side only.
    other.change("ca.crt", |own| (own + &read(&folder.path("ca.crt"))).into());
    let half = Tls::read(other.files("node")).unwrap();
    let [dialler, acceptor] = handshake(&half, &one).await.map(Result::unwrap_err);
    assert!(dialler.contains("it does not trust the authority"), "{dialler}");
    assert!(acceptor.contains("not signed by a trusted authority"), "{acceptor}");
}

#[tokio::test]
async fn who_writes_after_a_refusal_learns_its_reason() {
    let folder = with_node();
    let other = with_node();
    let acceptor = Tls::read(folder.files("node")).unwrap();
    other.change("ca.crt", |own| (own + &read(&folder.path("ca.crt"))).into());
    let refused = Tls::read(other.files("node")).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accepting = async {
        let (stream, _) = listener.accept().await.unwrap();
        accept(stream, acceptor.node_server_config().unwrap()).await.err().unwrap()
    };
    let dialling = async {
        let stream = TcpStream::connect(address).await.unwrap();
        let (config, cluster) = refused.node_client_config().unwrap();
        connect(stream, config, cluster.server_name()).await.unwrap()
    };
    let (_, mut stream) = tokio::join!(accepting, dialling);
    // The other side is gone. The first writes may still find room in the socket.
    let error = loop {
        if let Err(error) = stream.write_all(b"x").await {
            break error;
        }
        tokio::task::yield_now().await;
    };
    let says = "it does not trust the authority";
    assert!(explain(&error).contains(says), "{error}");
    assert!(stream.failure().reason().unwrap().contains(says));
}

#[tokio::test]
async fn https_addresses_are_spoken_to_by_those_who_trust_them() {
    let folder = with_node();
    let server = Tls::read(folder.files("node")).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let serving = async {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let Ok(mut stream) = accept(stream, server.https()).await else { continue };
            let mut seen = Vec::new();
            while !seen.ends_with(b"\r\n\r\n") && stream.read_buf(&mut seen).await.unwrap() > 0 {}
            let shown = stream.holder().map(|holder| holder.to_string()).unwrap_or_default();
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", shown.len());
            stream.write_all((head + &shown).as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
        }
    };
    let ca = folder.path("ca.crt");
    let ask = async |trust: Trust| {
        let endpoint = Endpoint::new(url.clone()).with_trust(trust);
        let answer = endpoint.call(http::Request::default(), Duration::from_secs(20)).await;
        answer.map(|answer| String::from_utf8(answer.body().to_vec()).unwrap())
    };
    let asking = async {
        assert_eq!(ask(Trust::read(Some(&ca), None).unwrap()).await.unwrap(), "");
        let holder = Holder { cluster: cluster("prod"), part: Part::Role(Role::Admin) };
        folder.issue("admin", &holder, DAYS);
        let certificate = folder.path("admin.crt");
        let key = folder.path("admin.key");
        let named = Trust::read(Some(&ca), Some((&certificate, &key))).unwrap();
        assert_eq!(ask(named).await.unwrap(), holder.to_string());
        let foreign = Folder::new("prod").path("ca.crt");
        assert!(Trust::read(Some(&foreign), None).is_err(), "its folder is gone");
        let other = Folder::new("prod");
        let error = ask(Trust::read(Some(&other.path("ca.crt")), None).unwrap()).await.unwrap_err();
        assert!(error.to_string().contains("not signed by a trusted authority"), "{error}");
    };
    tokio::select! {
        () = asking => {}
        never = serving => never,
    }
}
