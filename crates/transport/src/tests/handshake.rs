//! Who is spoken to.

use bytes::Bytes;
use meridian_base::NodeId;
use tokio::time::Instant;

use super::{TIMEOUT, TWO, config, connected, pair, until};
use crate::{CallError, ClusterId, Kind, PeerConfig, Secret};

fn with_secret(node: u64, secret: &str) -> PeerConfig {
    PeerConfig { secret: Some(Secret::new(secret)), ..config(node, "a") }
}

const RIGHT: &str = "the right secret of it";
const WRONG: &str = "the wrong secret of it";

/// Node 1 is refused, by either side, with a reason that says this.
pub(super) async fn refused(one: PeerConfig, two: PeerConfig, says: &str) {
    let pair = pair(one, two).await;
    let addr = pair.server.local_addr().to_string();
    let answer = pair.peers.call_addr(&addr, Kind::Item, Bytes::new(), TIMEOUT).await;
    let Err(CallError::Refused(reason)) = answer else { panic!("{answer:?}") };
    assert!(reason.contains(says), "{reason}");
    let problem = || pair.peers.link(TWO).problem.unwrap_or_default();
    until("the link says so", || problem().contains(says)).await;
    let call = pair.peers.call(TWO, Kind::Item, Bytes::new(), TIMEOUT).await;
    assert_eq!(call, Err(CallError::NotSent));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_the_same_secret_speak() {
    let pair = pair(with_secret(1, RIGHT), with_secret(2, RIGHT)).await;
    connected(&pair.peers).await;
    let answer = pair.peers.call(TWO, Kind::Item, Bytes::from("hi"), TIMEOUT).await;
    assert_eq!(answer.unwrap(), "hi");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_or_missing_secret_is_refused() {
    refused(with_secret(1, WRONG), with_secret(2, RIGHT), "the peer has another one").await;
    refused(with_secret(1, RIGHT), config(2, "a"), "the peer has no cluster secret").await;
    refused(config(1, "a"), with_secret(2, RIGHT), "secret is wrong or missing").await;
}

/// The secret is changed node by node, in three rounds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_speak_while_their_secret_is_exchanged() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("secret");
    let with = |node: u64, lines: [&str; 2]| {
        std::fs::write(&file, lines.join("\n")).unwrap();
        PeerConfig { secret: Some(Secret::read(&file).unwrap()), ..config(node, "a") }
    };
    let old = "the-old-secret-of-it";
    let new = "the-new-secret-of-it";
    let rounds = [[old, ""], [old, new], [new, old], [new, ""]];
    for step in rounds.windows(2) {
        for (one, two) in [(step[0], step[1]), (step[1], step[0])] {
            let pair = pair(with(1, one), with(2, two)).await;
            connected(&pair.peers).await;
        }
    }
    refused(with(1, [old, ""]), with(2, [new, ""]), "the peer has another one").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_of_another_cluster_are_refused() {
    let one = config(1, "a");
    let two = config(2, "a");
    one.identity.set_cluster(ClusterId(1));
    two.identity.set_cluster(ClusterId(2));
    refused(one, two, "belongs to cluster").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_not_joined_speaks_with_members() {
    let two = config(2, "a");
    two.identity.set_cluster(ClusterId(2));
    let pair = pair(config(1, "a"), two).await;
    connected(&pair.peers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn somebody_else_at_the_address_is_not_taken_for_the_peer() {
    let pair = pair(config(1, "a"), config(3, "a")).await;
    let problem = || pair.peers.link(TWO).problem.unwrap_or_default();
    until("the link says so", || problem().contains("node 3 responds at this address, not node 2"))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_the_id_of_this_one_is_refused() {
    let pair = pair(config(3, "a"), config(3, "a")).await;
    let addr = pair.server.local_addr().to_string();
    let answer = pair.peers.call_addr(&addr, Kind::Item, Bytes::new(), TIMEOUT).await;
    let Err(CallError::Refused(reason)) = answer else { panic!("{answer:?}") };
    assert!(reason.contains("another one uses its id"), "{reason}");
    assert!(pair.peers.has_same_node_id(&addr, TIMEOUT).await);
    assert!(!crate::Peers::new(config(9, "a")).has_same_node_id(&addr, TIMEOUT).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_learns_its_id_speaks_under_it() {
    let one = config(0, "a");
    let identity = one.identity.clone();
    let pair = pair(one, config(2, "a")).await;
    connected(&pair.peers).await;
    let who = || pair.peers.call(TWO, Kind::Control, Bytes::new(), TIMEOUT);
    assert_eq!(who().await.unwrap(), "0");
    identity.set_node(NodeId(1));
    identity.set_node(NodeId(7));
    assert_eq!(identity.node(), NodeId(1), "an id is set once");
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let said = who().await;
        if said == Ok(Bytes::from("1")) {
            return;
        }
        assert!(Instant::now() < deadline, "it speaks as {said:?}");
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_secret_only_loopback_is_dialled() {
    let peers = crate::Peers::new(config(1, "a"));
    // An address of a network for documentation: nothing is sent, because it is not tried.
    let answer = peers.call_addr("192.0.2.1:9", Kind::Item, Bytes::new(), TIMEOUT).await;
    let Err(CallError::Refused(reason)) = answer else { panic!("{answer:?}") };
    assert!(reason.contains("without a cluster secret"), "{reason}");
}

fn speaking(node: u64, oldest: u32, newest: u32) -> PeerConfig {
    let config = with_secret(node, RIGHT);
    config.identity.set_protocols(oldest, newest);
    config
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_has_the_newest_version_that_both_support() {
    for (one, two, agreed) in [((7, 8), (1, 7), 7), ((1, 7), (7, 8), 7), ((7, 8), (8, 9), 8)] {
        let pair = pair(speaking(1, one.0, one.1), speaking(2, two.0, two.1)).await;
        connected(&pair.peers).await;
        assert_eq!(pair.peers.protocol(TWO), Some(agreed));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_names_the_node_that_has_to_be_upgraded() {
    refused(speaking(1, 1, 1), speaking(2, 2, 3), "node 1 has to be upgraded").await;
    refused(speaking(1, 3, 4), speaking(2, 1, 2), "node 2 has to be upgraded").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_peer_with_older_versions_is_outdated() {
    for (one, two, is_outdated) in
        [((8, 8), (1, 7), true), ((7, 8), (1, 6), true), ((7, 8), (9, 9), false)]
    {
        let pair = pair(speaking(1, one.0, one.1), speaking(2, two.0, two.1)).await;
        let problem = || pair.peers.link(TWO).problem.unwrap_or_default();
        until("the handshake is refused", || problem().contains("has to be upgraded")).await;
        assert_eq!(pair.peers.is_outdated(TWO), is_outdated, "{one:?} {two:?}");
    }
}
