//! What a node tells clients while it cannot know the tables and the access keys of its cluster.

use crate::cluster_tests::harness::fleet::Fleet;
use crate::cluster_tests::harness::testing::{
    TIMEOUT, answered, definition, eventually, make_table,
};
use crate::cluster_tests::tables::indexes::{added, update};
use meridian_admin::backend::{AdminBackend, AdminCall, IdentityCall};
use meridian_api::RequestContext;
use meridian_api::backend::Backend;
use meridian_control::identities::{Change, Holder, Kind};
use meridian_control::region::Command;
use meridian_membership::bootstrap::record;
use meridian_node::Node;
use meridian_replica::health::observe::{Scope, observe_region};
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::time::Duration;

const UNAVAILABLE: Result<(), &str> = Err("ServiceUnavailableException");
const NOT_FOUND: Result<(), &str> = Err("ResourceNotFoundException");

/// The name of the error of a request.
async fn request(node: &Node, operation: &str, body: &str) -> Result<(), &'static str> {
    let context = RequestContext {
        region: node.context.options.region.clone(),
        endpoint: String::new(),
        require_s3_permissions: false,
    };
    let target = format!("DynamoDB_20120810.{operation}");
    let response = meridian_api::handle(node, &context, None, &target, body.as_bytes(), None).await;
    response.map(drop).map_err(|error| error.row().name)
}

async fn get_item(node: &Node, table: &str) -> Result<(), &'static str> {
    request(node, "GetItem", &format!(r#"{{"TableName":"{table}","Key":{{"pk":{{"S":"k"}}}}}}"#))
        .await
}

/// Creates the table `notes` and an access key, and returns the key's id.
async fn table_and_key(node: &Node) -> String {
    eventually("the table serves", async || {
        let _ = node.create_table("notes", definition(), Vec::new()).await;
        node.table("notes").is_some_and(|table| table.serves())
    })
    .await;
    let owner = Holder { kind: Kind::User, name: "alice".to_owned() };
    let user = IdentityCall::Change(Change::Add { holder: owner.clone(), admin: BTreeSet::new() });
    let key = IdentityCall::AddKey { owner, session: None, seconds: None };
    let made = answered(async || {
        let _ = node.call(AdminCall::Identities(user.clone())).await;
        node.call(AdminCall::Identities(key.clone())).await
    });
    made.await["access_key_id"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_addition_can_be_repeated_after_the_node_has_stopped_calling() {
    let mut fleet = Fleet::bootstrap(&[1]).await;
    fleet.add(2).await;
    fleet.is_ready().await;
    // A restart has this effect.
    fleet.node(1).membership.callers.lock().unwrap().clear();
    assert!(answered(async || fleet.node(1).membership.node_add(2).await).await.added);
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_is_unavailable_until_it_knows_tables_and_access_keys() {
    let mut fleet = Fleet::bootstrap(&[1]).await;
    let key = table_and_key(fleet.node(1)).await;
    fleet.start(2, &[1]).await;
    let new = fleet.node(2);
    assert_eq!(get_item(new, "notes").await, UNAVAILABLE);
    assert_eq!(request(new, "ListTables", "{}").await, UNAVAILABLE);
    assert!(new.identities.access_key(&key).is_err_and(|why| why.contains("node add 2")));

    let add = answered(async || fleet.node(1).call(AdminCall::NodeAdd { node: 2 }).await);
    let never_wrong = async {
        loop {
            let is_ready = new.ready().is_ok();
            let found = get_item(new, "notes").await;
            let known = new.identities.access_key(&key);
            assert!(found != NOT_FOUND && !matches!(known, Ok(None)));
            if is_ready {
                return assert!(known.is_ok() && new.table("notes").is_some());
            }
            rt::sleep(Duration::from_millis(1)).await;
        }
    };
    rt::timeout(TIMEOUT, async { tokio::join!(add, never_wrong) }).await.unwrap();
    assert_eq!(get_item(new, "absent").await, NOT_FOUND);
    eventually("it refuses a wrong key", async || {
        matches!(new.identities.access_key("wrong"), Ok(None))
    })
    .await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_a_restarted_node_serves_what_it_knows_and_denies_nothing() {
    let mut fleet = Fleet::bootstrap(&[1, 2, 3]).await;
    let key = table_and_key(fleet.node(1)).await;
    for id in [2, 3, 1] {
        fleet.stop_node(id).await;
    }
    fleet.start(1, &[]).await;
    answered(async || get_item(fleet.node(1), "notes").await).await;
    assert!(matches!(fleet.node(1).identities.access_key(&key), Ok(Some(_))));
    assert_eq!(get_item(fleet.node(1), "absent").await, UNAVAILABLE);
    assert_eq!(request(fleet.node(1), "ListTables", "{}").await, UNAVAILABLE);
    assert!(fleet.node(1).identities.access_key("wrong").is_err());

    fleet.start(2, &[]).await;
    fleet.is_ready().await;
    assert_eq!(get_item(fleet.node(1), "absent").await, NOT_FOUND);
    assert_eq!(request(fleet.node(1), "ListTables", "{}").await, Ok(()));
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_table_avoids_a_node_whose_addition_was_interrupted() {
    let mut fleet = Fleet::bootstrap(&[1, 2, 3]).await;
    fleet.start(4, &[1]).await;
    let member = fleet.node(1);
    let new = fleet.node(4);
    let register = record::upsert_command(new.context.id(), &new.context.bootstrap_node());
    answered(async || member.context.control.global(&register).await).await.unwrap();
    eventually("the new node is registered and responds", async || {
        observe_region(&member.context, &Scope::All)
            .await
            .spare_bytes
            .contains_key(&new.context.id())
    })
    .await;
    let ranges = meridian_model::KeyRange::full().split_evenly(8);
    eventually("a table avoids it", async || {
        let placed = member.context.placement(&ranges).await;
        placed.is_some_and(|all| all.iter().all(|one| !one.voters.contains(&new.context.id())))
    })
    .await;
    answered(async || member.membership.node_add(4).await).await;
    fleet.is_ready().await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_uninvited_node_gets_no_vote_although_it_is_active() {
    let mut fleet = Fleet::bootstrap(&[1, 2]).await;
    fleet.start(3, &[1]).await;
    let node = fleet.node(3).context.id();
    let new = fleet.node(3).context.bootstrap_node();
    // Both groups record the node, but it has no invitation.
    let register = record::upsert_command(node, &new);
    let join = Command::JoinNode { node, zone: new.zone, addresses: new.addresses };
    answered(async || fleet.node(1).context.control.region(&join).await).await.unwrap();
    answered(async || fleet.node(1).context.control.global(&register).await).await.unwrap();
    make_table(fleet.node(1)).await;
    fleet.stop_node(3).await;
    update(fleet.node(1), &added("by-v")).await;
    eventually("the index is placed", async || {
        fleet.node(1).table("t").unwrap().index("by-v").is_some()
    })
    .await;
    assert!(!fleet.node(1).context.has_vote(node));
    fleet.add(3).await;
    fleet.has_three_voters().await;
    fleet.stop().await;
}
