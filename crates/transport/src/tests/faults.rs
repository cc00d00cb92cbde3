//! Injected network faults: cuts, delays, limits and dropped requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream;
use meridian_base::NodeId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, sleep, timeout};

use super::{TIMEOUT, TWO, address_of, began, config, connected, pair, until};
use crate::injection::faults::Party;
use crate::{
    Bandwidth, CallError, Effect, FaultRules, Impairment, Kind, PeerConfig, Peers, Switch,
    SwitchedIo, Timing,
};

const CUT: Effect = Effect { is_cut: true, delay: Duration::ZERO };
const OPEN: Effect = Effect { is_cut: false, delay: Duration::ZERO };
const SHORT: Duration = Duration::from_millis(300);

/// Impairs the traffic with every peer but node 3, and drops the payload `drop`.
struct Rules(Impairment);

impl FaultRules for Rules {
    fn peer(&self, node: NodeId, _: &str) -> Impairment {
        if node == NodeId(3) { Impairment::default() } else { self.0 }
    }

    fn client_delay(&self) -> Duration {
        self.0.inbound.delay
    }

    fn drops(&self, _: Kind, payload: &[u8]) -> bool {
        payload == b"drop"
    }
}

/// Limits the link to region `a`.
struct Limit(Arc<Bandwidth>);

impl FaultRules for Limit {
    fn peer(&self, _: NodeId, _: &str) -> Impairment {
        Impairment::default()
    }

    fn bandwidth(&self, region: &str) -> Option<Arc<Bandwidth>> {
        (region == "a").then(|| self.0.clone())
    }

    fn client_delay(&self) -> Duration {
        Duration::ZERO
    }

    fn drops(&self, _: Kind, _: &[u8]) -> bool {
        false
    }
}

fn limit(switch: &Switch, bytes_per_s: u64) {
    switch.set_rules(Some(Arc::new(Limit(Arc::new(Bandwidth::new(bytes_per_s))))));
}

/// How long it takes to move so many bytes, which must arrive in order.
async fn transfer(
    from: &mut (impl AsyncWrite + Unpin),
    to: &mut (impl AsyncRead + Unpin),
    count: usize,
) -> Duration {
    let sent: Vec<u8> = (0..=250).cycle().take(count).collect();
    let mut received = vec![0; count];
    let begin = Instant::now();
    tokio::try_join!(from.write_all(&sent), to.read_exact(&mut received)).unwrap();
    assert_eq!(received, sent);
    begin.elapsed()
}

fn impair(switch: &Switch, inbound: Effect, outbound: Effect) {
    switch.set_rules(Some(Arc::new(Rules(Impairment { inbound, outbound }))));
}

fn delay(delay: Duration) -> Effect {
    Effect { is_cut: false, delay }
}

async fn echo(peers: &Peers, text: &'static str, timeout: Duration) -> Result<Bytes, CallError> {
    peers.call(TWO, Kind::Item, Bytes::from(text), timeout).await
}

async fn echoes(peers: &Peers) {
    let deadline = Instant::now() + TIMEOUT;
    while echo(peers, "hello", TIMEOUT).await.is_err() {
        assert!(Instant::now() < deadline, "the peer never responds");
    }
}

fn with_short_timeouts(node: u64) -> PeerConfig {
    let timing = Timing {
        keepalive: SHORT / 6,
        silence_max: SHORT * 2,
        handshake_timeout: SHORT,
        backoff_max: SHORT / 6,
        ..Timing::default()
    };
    PeerConfig { timing, ..config(node, "a") }
}

fn peer_socket(switch: &Switch) -> (SwitchedIo<DuplexStream>, DuplexStream) {
    let (near, far) = tokio::io::duplex(64);
    let near = SwitchedIo::new(near, switch.clone());
    near.peer_path().identify(Party::Peer(TWO, "a".into()));
    (near, far)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_node_stays_silent_across_reconnects_and_serves_the_nodes_on_its_side() {
    let one = with_short_timeouts(1);
    let two = with_short_timeouts(2);
    let caller = one.switch.clone();
    let callee = two.switch.clone();
    let pair = pair(one, two).await;
    for switch in [callee, caller] {
        connected(&pair.peers).await;
        impair(&switch, CUT, CUT);
        // Longer than the timeout of the session and several handshakes.
        until("the silence grows", || pair.peers.link(TWO).silent > Some(SHORT * 5)).await;
        assert!(!pair.peers.link(TWO).connected);
        let seed = pair.server.local_addr().to_string();
        let called = pair.peers.call_addr(&seed, Kind::Item, Bytes::new(), SHORT).await;
        assert_eq!(called, Err(CallError::NotSent));
        let inside = Peers::new(with_short_timeouts(3));
        inside.set_address(TWO, address_of(&pair.server, "a"));
        echoes(&inside).await;
        switch.set_rules(None);
        echoes(&pair.peers).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_one_way_cut_holds_back_either_the_request_or_the_response() {
    let two = config(2, "a");
    let switch = two.switch.clone();
    let pair = pair(config(1, "a"), two).await;
    connected(&pair.peers).await;
    pair.echo.leave.add_permits(2);
    for (inbound, outbound) in [(CUT, OPEN), (OPEN, CUT)] {
        impair(&switch, inbound, outbound);
        let peers = pair.peers.clone();
        let mut call =
            tokio::spawn(async move { peers.call(TWO, Kind::Raft, Bytes::new(), TIMEOUT).await });
        if !inbound.is_cut {
            began(&pair.echo, 1).await;
        }
        assert!(timeout(SHORT, &mut call).await.is_err(), "the call ended");
        assert_eq!(pair.echo.began.available_permits(), 0, "the request arrived");
        switch.set_rules(None);
        assert_eq!(call.await.unwrap(), Ok(Bytes::new()));
        pair.echo.began.forget_permits(1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cut_socket_closes_unnoticed_and_is_not_kept_for_ever() {
    let switch = Switch::new();
    let (dropped, mut far) = peer_socket(&switch);
    let (mut stalled, _far) = peer_socket(&switch);
    impair(&switch, CUT, CUT);
    drop(dropped);
    assert!(timeout(Duration::from_secs(10), far.read(&mut [0])).await.is_err(), "it closed");
    assert_eq!(timeout(TIMEOUT, far.read(&mut [0])).await.unwrap().unwrap(), 0);
    assert!(timeout(TIMEOUT, stalled.write(b"x")).await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_client_delay_keeps_order_and_bandwidth_and_ends_with_the_fault() {
    let switch = Switch::new();
    let (near, mut far) = tokio::io::duplex(64);
    let mut near = SwitchedIo::new(near, switch.clone());
    impair(&switch, delay(SHORT), OPEN);
    let sent: Vec<u8> = (0..=255).cycle().take(10_000).collect();
    let mut received = vec![0; sent.len()];
    let begin = Instant::now();
    tokio::try_join!(far.write_all(&sent), near.read_exact(&mut received)).unwrap();
    assert_eq!(received, sent);
    assert!((SHORT..SHORT * 2).contains(&begin.elapsed()), "{:?}", begin.elapsed());

    impair(&switch, delay(TIMEOUT), OPEN);
    far.write_all(b"last").await.unwrap();
    drop(far);
    let mut rest = Vec::new();
    let begin = Instant::now();
    let ending = async {
        sleep(SHORT).await;
        switch.set_rules(None);
    };
    tokio::join!(near.read_to_end(&mut rest), ending).0.unwrap();
    assert_eq!(rest, b"last");
    assert!((SHORT..SHORT * 2).contains(&begin.elapsed()), "{:?}", begin.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delay_applies_to_open_connections_and_calls_overlap() {
    let one = config(1, "a");
    let two = config(2, "a");
    let switches = [one.switch.clone(), two.switch.clone()];
    let pair = pair(one, two).await;
    echoes(&pair.peers).await;
    for switch in switches {
        impair(&switch, delay(SHORT / 2), delay(SHORT / 2));
        let calls = (0..200).map(async |n: u8| {
            let payload = Bytes::from(vec![n; 20_000]);
            let begin = Instant::now();
            let response = pair.peers.call(TWO, Kind::Item, payload.clone(), TIMEOUT / 2).await;
            assert!(response == Ok(payload), "call {n}");
            begin.elapsed()
        });
        assert!(join_all(calls).await.into_iter().all(|took| took >= SHORT));
        pair.peers.call(TWO, Kind::Control, Bytes::new(), TIMEOUT).await.unwrap();
        assert!(pair.peers.round_trip(TWO) >= Some(SHORT));

        impair(&switch, delay(TIMEOUT * 2), delay(TIMEOUT * 2));
        let mut call = std::pin::pin!(echo(&pair.peers, "held", TIMEOUT));
        assert!(timeout(SHORT, &mut call).await.is_err());
        switch.set_rules(None);
        assert_eq!(call.await.unwrap(), "held");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_request_times_out_while_others_are_served() {
    let one = with_short_timeouts(1);
    let two = with_short_timeouts(2);
    let switches = [one.switch.clone(), two.switch.clone()];
    let pair = pair(one, two).await;
    for switch in switches {
        impair(&switch, OPEN, OPEN);
        echoes(&pair.peers).await;
        assert!(echo(&pair.peers, "drop", SHORT).await.is_err());
        let transfer = pair.peers.transfer(TWO, Kind::Raft, Bytes::from("drop"), stream::empty());
        assert!(transfer.await.is_err());
        switch.set_rules(None);
    }
}

#[tokio::test(start_paused = true)]
async fn the_connections_of_a_link_share_its_bandwidth_in_each_direction() {
    let switch = Switch::new();
    let [mut busy, mut light, mut inward, mut other] = [(); 4].map(|()| peer_socket(&switch));
    other.0.peer_path().identify(Party::Peer(NodeId(3), "b".into()));
    limit(&switch, 10_000);
    let took = tokio::join!(
        transfer(&mut busy.0, &mut busy.1, 40_000),
        transfer(&mut light.0, &mut light.1, 10_000),
        transfer(&mut inward.1, &mut inward.0, 30_000),
        transfer(&mut other.0, &mut other.1, 40_000),
    );
    let seconds = [took.0, took.1, took.2, took.3].map(|time| time.as_secs_f64().round() as u64);
    assert_eq!(seconds, [5, 2, 3, 0]);
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_limit_wakes_a_waiting_connection() {
    let switch = Switch::new();
    let (mut near, mut far) = peer_socket(&switch);
    limit(&switch, 1);
    let ending = async {
        sleep(SHORT).await;
        switch.set_rules(None);
    };
    let (took, ()) = tokio::join!(transfer(&mut near, &mut far, 10_000), ending);
    assert!((SHORT..SHORT * 2).contains(&took), "{took:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_limit_slows_the_calls_of_open_connections() {
    let one = config(1, "a");
    let two = config(2, "a");
    let switches = [one.switch.clone(), two.switch.clone()];
    let pair = pair(one, two).await;
    echoes(&pair.peers).await;
    for switch in switches {
        limit(&switch, 200_000);
        let payload = Bytes::from(vec![1; 60_000]);
        let begin = Instant::now();
        assert!(pair.peers.call(TWO, Kind::Item, payload.clone(), TIMEOUT).await == Ok(payload));
        assert!(begin.elapsed() >= SHORT, "{:?}", begin.elapsed());
        switch.set_rules(None);
    }
}
