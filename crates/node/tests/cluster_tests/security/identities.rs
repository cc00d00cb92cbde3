//! Identities of a cluster: who has to be there for the first one, and what a region knows that is cut off.

use crate::cluster_tests::harness::testing::{Cluster, answered, eventually};
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError, IdentityCall};
use meridian_archive::{DataKey, MasterKey};
use meridian_control::global::Command;
use meridian_control::identities::{AccessKey, Change, Holder, Kind, Sealed};
use meridian_node::Node;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;

async fn change(node: &Node, call: IdentityCall) -> Result<Value, AdminError> {
    node.call(AdminCall::Identities(call)).await
}

fn alice() -> Holder {
    Holder { kind: Kind::User, name: "alice".to_owned() }
}

async fn new_key(node: &Node) -> String {
    let add = IdentityCall::AddKey { owner: alice(), session: None, seconds: None };
    let made = answered(async || change(node, add.clone()).await).await;
    made["access_key_id"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_that_is_cut_off_goes_on_with_the_identities_that_it_knows() {
    let cluster = Cluster::start(3).await;
    let [one, two, three] = [1, 2, 3].map(|region| cluster.node(region));
    let add = || IdentityCall::Change(Change::Add { holder: alice(), admin: BTreeSet::new() });
    eventually("there is a user", async || {
        // One that was added though the answer was lost is refused the second time.
        let has_user = || one.context.control.global_state().identities().of(Kind::User).len() == 1;
        change(one, add()).await.is_ok() || has_user()
    })
    .await;
    let known = new_key(one).await;
    for node in [one, two, three] {
        eventually("every region knows the key", async || {
            node.identities.keys.key(&known).is_some()
        })
        .await;
        eventually("and how old that is", async || node.identities.keys.age().is_some()).await;
    }

    three.context.options.switch.set(true);
    eventually("the others notice", async || !one.context.peers.link(three.context.id()).connected)
        .await;
    let later = new_key(two).await;
    let off = Change::SwitchKey { id: known.clone(), is_on: false };
    answered(async || change(one, IdentityCall::Change(off.clone())).await).await;
    for node in [one, two] {
        eventually("the others know that it is off", async || {
            node.identities.keys.key(&known).is_none() && node.identities.keys.key(&later).is_some()
        })
        .await;
    }
    // Longer than the interval between polls of a responsive leader.
    let old = Duration::from_secs(4);
    eventually("it shows how old that is", async || {
        let status = three.call(AdminCall::Status).await.unwrap();
        status["identities"][0]["age_ms"].as_u64() > Some(4_000)
    })
    .await;
    assert!(
        three.identities.keys.key(&known).is_some() && three.identities.keys.key(&later).is_none()
    );
    three.context.options.switch.set(false);
    eventually("it learns the rest", async || {
        three.identities.keys.key(&known).is_none()
            && three.identities.keys.key(&later).is_some()
            && three.identities.keys.age() < Some(old)
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_replaces_only_access_keys_that_cannot_be_decrypted() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(1);
    let lost = MasterKey::derived("a lost", "secret").wrap(&DataKey::new(1, [1; 32]), [0; 12]);
    let secret = Sealed(vec![1]);
    let key = AccessKey {
        owner: alice(),
        session: None,
        secret,
        is_on: true,
        created_ms: 1,
        until_ms: None,
    };
    for earlier in [
        Change::Begin { identity_key: Sealed(lost) },
        Change::Add { holder: alice(), admin: BTreeSet::new() },
        Change::AddKey { id: "OLD".to_owned(), key },
    ] {
        let command = Command::ChangeIdentities(earlier);
        let _ = answered(async || node.context.control.global(&command).await).await;
    }
    eventually("the key is unreadable", async || node.identities.keys.is_unreadable("OLD")).await;

    let reset = change(node, IdentityCall::ResetKeys).await.unwrap();
    assert_eq!(reset["removed"][0]["access_key_id"], "OLD");
    let id = new_key(node).await;
    eventually("the new key works", async || node.identities.keys.key(&id).is_some()).await;
    assert!(!node.context.control.global_state().identities().keys().contains_key("OLD"));
    assert!(matches!(change(node, IdentityCall::ResetKeys).await, Err(AdminError::Refused(_))));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_is_refused_while_another_node_has_the_identity_key() {
    let cluster = Cluster::start(2).await;
    let source = Cluster::start(1).await;
    let add = Change::Add { holder: alice(), admin: BTreeSet::new() };
    let state = || source.node(1).context.control.global_state();
    eventually("there is an identity key", async || {
        let _ = change(source.node(1), IdentityCall::Change(add.clone())).await;
        state().identities().identity_key().is_some()
    })
    .await;
    // A leader with the key would rewrap it for the other node.
    let leads =
        cluster.node(1).context.hosting.global().is_some_and(|group| group.leader_term().is_some());
    let regions = if leads { [1, 2] } else { [2, 1] };
    let [asked, holder] = regions.map(|region| cluster.node(region));
    // A node keeps a key that it has opened, whatever wraps it later.
    assert!(holder.identities.keys.open(state().identities()).is_ok());
    let lost = MasterKey::derived("a lost", "secret").wrap(&DataKey::new(1, [1; 32]), [0; 12]);
    let begin = Command::ChangeIdentities(Change::Begin { identity_key: Sealed(lost) });
    let _ = answered(async || asked.context.control.global(&begin).await).await;

    eventually("the reset is refused", async || {
        let reset = change(asked, IdentityCall::ResetKeys).await;
        assert!(reset.is_err(), "{reset:?}");
        matches!(reset, Err(AdminError::Refused(why)) if why.contains("can use"))
    })
    .await;
    source.stop().await;
    cluster.stop().await;
}
