//! A node that lacks what a peer remembers of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::stream;
use meridian_base::NodeId;

use super::{Pair, TIMEOUT, TWO, address_of, config, pair, server, until};
use crate::{Kind, PeerConfig, Peers, StartMark, Starts};

/// What every node remembers of every other.
const REMEMBERED: u64 = 5;

struct Counter {
    own: u64,
    is_behind: AtomicBool,
}

impl Starts for Counter {
    fn last_start_mark(&self, _: NodeId) -> Option<StartMark> {
        Some(StartMark { counter: REMEMBERED, start: None })
    }

    fn check_start_mark(&self, _: NodeId, mark: StartMark) -> Result<(), String> {
        self.is_behind.fetch_or(mark.counter > self.own, Ordering::SeqCst);
        Ok(())
    }

    fn is_rolled_back(&self) -> bool {
        self.is_behind.load(Ordering::SeqCst)
    }
}

fn counting(node: u64, own: u64) -> (PeerConfig, Arc<Counter>) {
    let config = config(node, "a");
    let counter = Arc::new(Counter { own, is_behind: false.into() });
    config.identity.set_starts(counter.clone());
    (config, counter)
}

#[tokio::test]
async fn only_calls_by_address_pass_whichever_side_was_rolled_back() {
    for (dialler, acceptor) in [(REMEMBERED - 1, REMEMBERED), (REMEMBERED, REMEMBERED - 1)] {
        let (server, _) = server(&counting(2, acceptor).0).await;
        let peers = Peers::new(counting(1, dialler).0);
        let address = address_of(&server, "a");
        peers.set_address(TWO, address.clone());
        assert!(peers.call(TWO, Kind::Raft, Bytes::new(), TIMEOUT).await.is_err());
        let is_refused = || peers.link(TWO).problem.is_some_and(|why| why.contains("rolled back"));
        until("the link is refused", is_refused).await;
        let chunks = stream::iter([Ok(Bytes::new())]);
        assert!(peers.transfer(TWO, Kind::Raft, Bytes::new(), chunks).await.is_err());
        peers.call_addr(&address.addr, Kind::Item, Bytes::new(), TIMEOUT).await.unwrap();
    }
}

#[tokio::test]
async fn evidence_from_another_peer_ends_an_open_connection() {
    let (two, counter) = counting(2, REMEMBERED);
    let Pair { peers, server: _server, .. } = pair(counting(1, REMEMBERED).0, two).await;
    let call = async || peers.call(TWO, Kind::Item, Bytes::new(), TIMEOUT).await;
    tokio::time::timeout(TIMEOUT, async { while call().await.is_err() {} }).await.unwrap();
    counter.is_behind.store(true, Ordering::SeqCst);
    assert!(call().await.is_err());
}
