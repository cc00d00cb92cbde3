//! Nodes that speak over TLS, may, or know nothing of it.

use std::path::Path;

use bytes::Bytes;
use meridian_client::tls::{Authority, Encryption, Holder, Part, Tls, TlsFiles};
use tempfile::TempDir;

use super::handshake::refused;
use super::{TIMEOUT, TWO, config, connected, pair, until};
use crate::connection::dial::{Purpose, TlsStatus, dial};
use crate::connection::frame_reader::Activity;
use crate::{Kind, PeerConfig, Timing};

/// Whether a node knows TLS, and whether it insists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Off,
    Optional,
    Required,
}

/// Authorities of clusters, and whom they issue certificates for.
struct Certificates {
    folder: TempDir,
    authority: Authority,
}

impl Certificates {
    fn new(cluster: &str) -> Certificates {
        let folder = tempfile::tempdir().unwrap();
        let (authority, issued) = Authority::create(&cluster.parse().unwrap(), 30).unwrap();
        std::fs::write(folder.path().join("ca.crt"), issued.certificate).unwrap();
        Certificates { folder, authority }
    }

    /// A certificate for a node of a cluster, whatever the authority's own is.
    fn issue(&self, cluster: &str, node: u64, trusted: &Path) -> Tls {
        let holder = Holder { cluster: cluster.parse().unwrap(), part: Part::Node(node) };
        let issued = self.authority.issue(&holder, &[], 30).unwrap();
        let [certificate, key] =
            ["crt", "key"].map(|end| self.folder.path().join(format!("{cluster}-{node}.{end}")));
        std::fs::write(&certificate, issued.certificate).unwrap();
        std::fs::write(&key, issued.key).unwrap();
        Tls::read(TlsFiles { certificate, key, authority: Some(trusted.to_owned()) }).unwrap()
    }

    /// Node `id` with the certificate of node `named`.
    fn node_named(&self, id: u64, mode: Mode, cluster: &str, named: u64) -> PeerConfig {
        let tls = self.issue(cluster, named, &self.folder.path().join("ca.crt"));
        let is_required = mode == Mode::Required;
        let encryption = (mode != Mode::Off).then_some(Encryption { tls, is_required });
        PeerConfig { encryption, ..config(id, "a") }
    }

    fn node(&self, id: u64, mode: Mode) -> PeerConfig {
        self.node_named(id, mode, "prod", id)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_speak_whatever_both_can() {
    use Mode::{Off, Optional, Required};
    let certificates = Certificates::new("prod");
    for (one, two, is_encrypted) in [
        (Off, Off, false),
        (Off, Optional, false),
        (Optional, Off, false),
        (Optional, Optional, true),
        (Optional, Required, true),
        (Required, Optional, true),
        (Required, Required, true),
    ] {
        let from = certificates.node(1, one);
        let to = certificates.node(2, two);
        let pair = pair(from.clone(), to).await;
        connected(&pair.peers).await;
        let answer = pair.peers.call(TWO, Kind::Item, Bytes::from("hi"), TIMEOUT).await;
        assert_eq!(answer.unwrap(), "hi", "{one:?} to {two:?}");
        let address = pair.peers.address(TWO).unwrap();
        let dialled = dial(&from, &address, TWO, Purpose::Session, Activity::new()).await;
        let tls_status = dialled.ok().unwrap().tls_status;
        assert_eq!(
            tls_status == TlsStatus::Encrypted,
            is_encrypted,
            "{one:?} to {two:?}: {tls_status:?}"
        );
        let sent =
            pair.peers.transfer(TWO, Kind::Raft, Bytes::new(), futures_util::stream::empty());
        assert_eq!(sent.await.unwrap(), "0");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_requires_tls_says_so_to_those_without() {
    let certificates = Certificates::new("prod");
    let off = certificates.node(1, Mode::Off);
    let required = certificates.node(2, Mode::Required);
    refused(off, required, "node 2 requires TLS").await;
    let required = certificates.node(1, Mode::Required);
    let off = certificates.node(2, Mode::Off);
    refused(required, off, "it does not speak TLS").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_certificate_of_another_node_is_refused_by_either_side() {
    let certificates = Certificates::new("prod");
    let named = |id: u64, named: u64| certificates.node_named(id, Mode::Required, "prod", named);
    let says = "node 1 presented a certificate for node 7 of cluster prod";
    refused(named(1, 7), named(2, 2), says).await;
    let says = "node 2 presented a certificate for node 7 of cluster prod";
    refused(named(1, 1), named(2, 7), says).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_of_another_cluster_or_authority_are_refused() {
    let certificates = Certificates::new("prod");
    let staging = |id: u64| certificates.node_named(id, Mode::Required, "staging", id);
    let says = "is for node-2.staging.meridian.internal";
    refused(certificates.node(1, Mode::Required), staging(2), says).await;
    let other = Certificates::new("prod");
    let says = "not signed by a trusted authority";
    refused(certificates.node(1, Mode::Required), other.node(2, Mode::Required), says).await;
    // It trusts the authority of node 2, which does not trust its own.
    let mut one = certificates.node(1, Mode::Required);
    let tls = certificates.issue("prod", 1, &other.folder.path().join("ca.crt"));
    one.encryption = Some(Encryption { tls, is_required: true });
    let says = "it does not trust the authority of the local certificate";
    refused(one, other.node(2, Mode::Required), says).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_optional_certificate_that_is_wrong_costs_no_connection() {
    let certificates = Certificates::new("prod");
    let wrong = certificates.node_named(1, Mode::Optional, "prod", 7);
    let pair = pair(wrong, certificates.node(2, Mode::Optional)).await;
    connected(&pair.peers).await;
}

/// A region is moved from no TLS to `required`, one node at a time: each restarts with the next mode.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_mode_is_changed_node_by_node() {
    let certificates = Certificates::new("prod");
    let steps = [
        (Mode::Off, Mode::Off),
        (Mode::Optional, Mode::Off),
        (Mode::Optional, Mode::Optional),
        (Mode::Required, Mode::Optional),
        (Mode::Required, Mode::Required),
    ];
    for (one, two) in steps {
        for (from, to) in [(one, two), (two, one)] {
            let pair = pair(certificates.node(1, from), certificates.node(2, to)).await;
            until("connected", || pair.peers.link(TWO).connected).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_connection_holds_up_nobody() {
    let certificates = Certificates::new("prod");
    let timing = Timing { handshake_timeout: TIMEOUT, ..Timing::default() };
    let two = PeerConfig { timing, ..certificates.node(2, Mode::Optional) };
    let pair = pair(certificates.node(1, Mode::Optional), two).await;
    let silent = tokio::net::TcpStream::connect(pair.server.local_addr()).await.unwrap();
    let again = crate::Peers::new(certificates.node(1, Mode::Optional));
    again.set_address(TWO, pair.peers.address(TWO).unwrap());
    connected(&again).await;
    drop(silent);
}
