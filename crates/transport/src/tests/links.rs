//! Links that break, move and come back.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};

use super::{Echo, TIMEOUT, TWO, address_of, began, config, connected, pair, server, until};
use crate::client::lanes::Lane;
use crate::client::session;
use crate::connection::dial::{Purpose, dial};
use crate::connection::frame_reader::Activity;
use crate::meter::Meter;
use crate::{CallError, Kind, Payload, PeerAddress, PeerConfig, Peers, Timing, serve};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_comes_back_is_found_again() {
    let pair = pair(config(1, "a"), config(2, "a")).await;
    connected(&pair.peers).await;
    let address = pair.server.local_addr();
    let mut changes = pair.peers.changes();
    drop(pair.server);
    timeout(TIMEOUT, changes.changed()).await.unwrap().unwrap();
    until("the link broke", || !pair.peers.link(TWO).connected).await;
    let call = pair.peers.call(TWO, Kind::Item, Bytes::new(), TIMEOUT).await;
    assert_eq!(call, Err(CallError::NotSent));
    assert!(pair.peers.link(TWO).problem.is_some());

    let again = TcpListener::bind(address).await.unwrap();
    let _server = serve(again, Echo::new(), config(2, "a")).unwrap();
    connected(&pair.peers).await;
    let answer = pair.peers.call(TWO, Kind::Item, Bytes::from("again"), TIMEOUT).await;
    assert_eq!(answer.unwrap(), "again");
    assert_eq!(pair.peers.link(TWO).problem, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_node_starts_no_handshake() {
    let pair = pair(config(1, "a"), config(2, "a")).await;
    let address = pair.server.local_addr().to_string();
    let call = || pair.peers.call_addr(&address, Kind::Item, Bytes::from("ping"), TIMEOUT);
    assert_eq!(call().await.unwrap(), "ping");
    pair.peers.identity().mark_stopped();
    assert_eq!(call().await, Err(CallError::NotSent));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_moves_is_followed_and_its_calls_are_answered() {
    let pair = pair(config(1, "a"), config(2, "a")).await;
    connected(&pair.peers).await;
    let peers = pair.peers.clone();
    let before =
        tokio::spawn(async move { peers.call(TWO, Kind::Raft, Bytes::from("old"), TIMEOUT).await });
    began(&pair.echo, 1).await;
    let (moved, echo) = server(&config(2, "a")).await;
    let seen = *pair.peers.changes().borrow();
    pair.peers.set_address(TWO, address_of(&moved, "a"));
    until("left and came back", || *pair.peers.changes().borrow() == seen + 2).await;
    let peers = pair.peers.clone();
    let after =
        tokio::spawn(async move { peers.call(TWO, Kind::Raft, Bytes::from("new"), TIMEOUT).await });
    began(&echo, 1).await;
    echo.leave.add_permits(1);
    pair.echo.leave.add_permits(1);
    assert_eq!(before.await.unwrap().unwrap(), "old");
    assert_eq!(after.await.unwrap().unwrap(), "new");
    assert_eq!(pair.peers.address(TWO), Some(address_of(&moved, "a")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_graceful_stop_answers_what_was_received() {
    let pair = pair(config(1, "a"), config(2, "a")).await;
    connected(&pair.peers).await;
    let peers = pair.peers.clone();
    let call =
        tokio::spawn(
            async move { peers.call(TWO, Kind::Raft, Bytes::from("received"), TIMEOUT).await },
        );
    began(&pair.echo, 1).await;
    let stop = tokio::spawn(pair.server.stop(TIMEOUT));
    until("the peer was told", || !pair.peers.link(TWO).connected).await;
    let refused = pair.peers.call(TWO, Kind::Item, Bytes::new(), TIMEOUT).await;
    assert_eq!(refused, Err(CallError::NotSent));
    pair.echo.leave.add_permits(1);
    assert_eq!(call.await.unwrap().unwrap(), "received");
    timeout(TIMEOUT / 2, stop).await.expect("it waits for nothing more").unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_cuts_off_what_takes_too_long() {
    let pair = pair(config(1, "a"), config(2, "a")).await;
    connected(&pair.peers).await;
    let peers = pair.peers.clone();
    let call =
        tokio::spawn(async move { peers.call(TWO, Kind::Raft, Bytes::new(), TIMEOUT).await });
    began(&pair.echo, 1).await;
    timeout(TIMEOUT / 2, pair.server.stop(Duration::from_millis(100))).await.unwrap();
    assert_eq!(timeout(TIMEOUT / 2, call).await.unwrap().unwrap(), Err(CallError::Unknown));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_peer_is_heard_all_the_time() {
    let in_time = Timing::default().silence_max;
    let pair = pair(config(1, "a"), config(2, "a")).await;
    connected(&pair.peers).await;
    let mut heard_again = 0;
    let mut last = Duration::ZERO;
    until("signs of life", || {
        let silent = pair.peers.link(TWO).silent.unwrap();
        heard_again += u32::from(silent < last && last < in_time);
        last = silent;
        heard_again >= 3
    })
    .await;
    assert!(pair.peers.link(TWO).connected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forgotten_peer_and_this_node_are_not_called() {
    let pair = pair(config(1, "a"), config(2, "a")).await;
    connected(&pair.peers).await;
    pair.peers.set_address(meridian_base::NodeId(1), address_of(&pair.server, "a"));
    assert_eq!(pair.peers.links().into_keys().collect::<Vec<_>>(), [TWO]);
    pair.peers.remove_address(TWO);
    assert!(pair.peers.links().is_empty());
    let call = pair.peers.call(TWO, Kind::Item, Bytes::new(), TIMEOUT).await;
    assert_eq!(call, Err(CallError::NotSent));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_address_is_tried_at_once() {
    let never = TIMEOUT * 10;
    let timing = Timing { backoff_min: never, backoff_max: never, ..Timing::default() };
    let pair = pair(PeerConfig { timing, ..config(1, "a") }, config(3, "a")).await;
    until("the first attempt failed", || pair.peers.link(TWO).problem.is_some()).await;
    let (two, _) = server(&config(2, "a")).await;
    pair.peers.set_address(TWO, address_of(&two, "a"));
    connected(&pair.peers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_is_given_up_leaves_no_socket_behind() {
    let two = config(2, "a");
    let (server, _) = server(&two).await;
    let one = config(1, "a");
    let activity = Activity::new();
    let address = address_of(&server, "a");
    let dialled = dial(&one, &address, TWO, Purpose::Session, activity.clone()).await.unwrap();
    let (calls, mut reader) = session::start(dialled, Lane::Urgent, &one.timing, &Meter::new());
    // The peer reads nothing, so that nothing can be flushed to it either.
    two.switch.set(true);
    let payload = Bytes::from(vec![0; 1024 * 1024]);
    let call = || {
        let deadline = Instant::now() + Duration::from_millis(50);
        calls.call(Kind::Item, payload.clone(), deadline)
    };
    tokio::select! {
        () = async { while call().await != Err(CallError::NotSent) {} } => {}
        end = reader.run() => panic!("{end:?}"),
    }
    drop((calls, reader));
    until("the socket is gone", || Arc::strong_count(&activity) == 1).await;
}

/// Forwards connections, each at most at this speed.
async fn slow_way(to: std::net::SocketAddr, bytes_per_ms: usize) -> std::net::SocketAddr {
    let frame_reader = super::listener().await;
    let here = frame_reader.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((near, _)) = frame_reader.accept().await {
            let far = TcpStream::connect(to).await.unwrap();
            let near = near.into_split();
            let far = far.into_split();
            tokio::spawn(pass(near.0, far.1, bytes_per_ms));
            tokio::spawn(pass(far.0, near.1, bytes_per_ms));
        }
    });
    here
}

async fn pass(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, bytes_per_ms: usize) {
    let mut chunk = vec![0; bytes_per_ms * 10];
    while let Ok(count @ 1..) = from.read(&mut chunk).await {
        tokio::time::sleep(Duration::from_millis(10)).await;
        if to.write_all(&chunk[..count]).await.is_err() {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_urgent_waits_behind_nothing_large() {
    let (server, echo) = server(&config(2, "a")).await;
    let addr = slow_way(server.local_addr(), 1000).await.to_string();
    let peers = Peers::new(config(1, "a"));
    peers.set_address(TWO, PeerAddress { addr, region: "a".to_owned() });
    connected(&peers).await;
    let large: Vec<_> = [Kind::Raft, Kind::Item]
        .into_iter()
        .map(|kind| {
            let peers = peers.clone();
            // Two seconds of this link.
            let payload = Bytes::from(vec![0; 2 * 1024 * 1024]);
            tokio::spawn(async move { peers.call(TWO, kind, payload, TIMEOUT).await })
        })
        .collect();
    let answer = peers.call(TWO, Kind::Control, Bytes::new(), TIMEOUT).await;
    assert_eq!(answer.unwrap(), "1");
    let write = Payload { bytes: Bytes::from("write"), has_small_response: true };
    assert_eq!(peers.call(TWO, Kind::Item, write, TIMEOUT).await.unwrap(), "write");
    assert!(large.iter().all(|call| !call.is_finished()), "the large ones are on their way");
    echo.leave.add_permits(1);
    for call in large {
        assert_eq!(call.await.unwrap().unwrap().len(), 2 * 1024 * 1024);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dormant_session_outlasts_the_limit_on_silence_and_detects_it_again_during_a_call() {
    let two = config(2, "a");
    let (server, _) = server(&two).await;
    let timing = Timing { keepalive: Duration::from_millis(10), ..Timing::default() };
    let one = PeerConfig { timing, ..config(1, "a") };
    let activity = Activity::new();
    let address = address_of(&server, "a");
    let dialled = dial(&one, &address, TWO, Purpose::Session, activity.clone()).await.unwrap();
    let (calls, mut reader) = session::start(dialled, Lane::Items, &one.timing, &Meter::new());
    let reading = tokio::spawn(async move { reader.run().await });
    let is_silent = || activity.silence() > Some(one.timing.silence_max * 5 / 4);
    until("both sides are silent", || activity.is_dormant() && is_silent()).await;
    let call = || calls.call(Kind::Item, Bytes::from("item"), Instant::now() + TIMEOUT);
    assert_eq!(call().await.unwrap(), "item");

    until("it is dormant again", || activity.is_dormant()).await;
    two.switch.set(true);
    assert_eq!(call().await, Err(CallError::Unknown));
    assert!(matches!(timeout(TIMEOUT / 2, reading).await, Ok(Ok(session::End::Lost(_)))));
}
