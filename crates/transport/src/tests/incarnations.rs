//! Earlier incarnations of a node are refused.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::stream;
use meridian_base::NodeId;

use super::{Pair, TIMEOUT, TWO, address_of, config, pair, server, until};
use crate::{CallError, ClusterId, IncarnationTable, Kind, PeerConfig, Peers};

const ONE: NodeId = NodeId(1);
const THREE: NodeId = NodeId(3);

fn member(node: u64) -> PeerConfig {
    let config = config(node, "a");
    config.identity.set_cluster(ClusterId(7));
    config
}

async fn echo(peers: &Peers) -> Result<Bytes, CallError> {
    peers.call(TWO, Kind::Item, Bytes::new(), TIMEOUT).await
}

/// Waits until a call succeeds: its lane may connect later than the first one.
async fn served(peers: &Peers) {
    let calls = async { while echo(peers).await.is_err() {} };
    tokio::time::timeout(TIMEOUT, calls).await.unwrap();
}

#[tokio::test]
async fn an_open_connection_ends_whichever_side_is_superseded_and_whichever_learns_it() {
    for (learner, superseded) in [(0, TWO), (1, ONE), (0, ONE), (1, TWO)] {
        let configs = [member(1), member(2)];
        let Pair { peers, server: _server, .. } =
            pair(configs[0].clone(), configs[1].clone()).await;
        served(&peers).await;
        configs[learner].identity.learn_incarnations([(superseded, 1)]).unwrap();
        assert!(echo(&peers).await.is_err(), "{learner} {superseded}");
        let old = configs.iter().find(|one| one.identity.node() == superseded).unwrap();
        until("it knows", || old.identity.check_incarnation().is_err()).await;
        let chunks = stream::iter([Ok(Bytes::new())]);
        assert!(peers.transfer(TWO, Kind::Raft, Bytes::new(), chunks).await.is_err());
    }
}

#[tokio::test]
async fn a_table_is_stored_before_the_next_message_is_handled_or_the_message_is_refused() {
    let one = member(1);
    let two = config(2, "a");
    let stored = Arc::new(Mutex::new(IncarnationTable::new()));
    let store = Arc::clone(&stored);
    two.identity.load_incarnations(0, IncarnationTable::new(), move |table| {
        if table[&3] > 1 {
            return Err("the disk is full".into());
        }
        store.lock().unwrap().clone_from(table);
        Ok(())
    });
    one.identity.learn_incarnations([(THREE, 1)]).unwrap();
    let Pair { peers, server: _server, .. } = pair(one.clone(), two.clone()).await;
    served(&peers).await;
    assert!(stored.lock().unwrap().is_empty(), "it has no cluster yet");

    two.identity.set_cluster(ClusterId(7));
    served(&peers).await;
    assert_eq!(*stored.lock().unwrap(), [(3, 1)].into());
    one.identity.learn_incarnations([(THREE, 2)]).unwrap();
    assert!(echo(&peers).await.is_err());
    assert_eq!(two.identity.latest_incarnation(THREE), 1);
}

#[tokio::test]
async fn a_peer_learns_from_the_new_incarnation_and_still_accepts_an_empty_process() {
    let two = member(2);
    let new = config(1, "a");
    let empty = config(1, "a");
    new.identity.load_incarnations(1, [(1, 1)].into(), |_| Ok(()));
    new.identity.set_cluster(ClusterId(7));
    let (server, _) = server(&two).await;
    let address = address_of(&server, "a").addr;
    let call = async |config: PeerConfig| {
        Peers::new(config).call_addr(&address, Kind::Item, Bytes::new(), TIMEOUT).await
    };
    assert!(call(member(1)).await.is_ok());
    assert!(call(new).await.is_ok());
    let refusal = call(member(1)).await;
    assert!(matches!(&refusal, Err(CallError::Refused(why)) if why.contains("incarnation 1")));
    assert!(call(empty).await.is_ok());
}

#[tokio::test]
async fn an_open_connection_ends_when_an_empty_process_joins_another_cluster() {
    let two = config(2, "a");
    let Pair { peers, server: _server, .. } = pair(member(1), two.clone()).await;
    served(&peers).await;
    assert_eq!(two.identity.dialling_member(), Some((ONE, ClusterId(7))));
    two.identity.set_cluster(ClusterId(8));
    assert!(echo(&peers).await.is_err());
}
