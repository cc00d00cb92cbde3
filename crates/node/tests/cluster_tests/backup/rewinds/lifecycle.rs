//! A rewind through the loss of its leader, a cancellation, and changes of permissions.

use super::{
    begin, between, counted, enable_recovery, ended, holds, left, moment, only_value, reaches,
    rewind, send_as, start, write,
};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{answered, delete, put};
use crate::cluster_tests::tables::indexes::all;
use futures_util::future::join_all;
use meridian_access::{Identity, Policy, User};
use meridian_admin::backend::{AdminError, RewindCall};
use meridian_admin::types::{OperationState, Rewind, RewindRequest};
use meridian_api::backend::Backend;
use meridian_api::identities::KnownKey;
use meridian_control::identities::AdminPermission;
use meridian_control::region::BulkCaller;
use meridian_control::stored::Stored;
use meridian_node::Node;
use meridian_node::admin::operations::cancel_operation;
use meridian_storage::EngineKind;
use meridian_wire::arn::ACCOUNT_ID;
use meridian_wire::sigv4::Credential;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};

const ITEMS: u64 = 40;
const DAMAGED: &str = "damaged";

/// Damages all items, and returns the request that restores them at a rate.
async fn damage(node: &Node, items_per_s_max: u64) -> RewindRequest {
    let put_all = async |value: &str| {
        let keys = Vec::from_iter((0..ITEMS).map(|number| format!("k{number}")));
        join_all(keys.iter().map(|key| put(node, key, value))).await;
        moment(node).await
    };
    enable_recovery(node).await;
    let period = between(put_all("good").await, put_all(DAMAGED).await);
    RewindRequest { items_per_s_max: Some(items_per_s_max), ..only_value(DAMAGED, period) }
}

async fn good_items(node: &Node) -> u64 {
    let items = answered(async || all(node, None).await.ok_or("no page")).await;
    items.iter().filter(|(_, value)| value == "good").count() as u64
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rewind_resumes_after_its_leader_has_stopped_and_records_no_values() {
    let mut region = Region::start(EngineKind::Lsm).await;
    let request = damage(region.node(1), 8).await;
    let started = begin(region.node(1), &request).await;
    let leader = region.region_leader().await;
    let node = Arc::clone(region.node(leader % 3 + 1));
    reaches(&node, &started, |it| it.counts.restored > 0).await;
    let stored =
        String::from_utf8_lossy(&node.context.control.region_state().encode()).into_owned();
    let in_hex = meridian_base::hex::encode(DAMAGED.as_bytes());
    assert!(stored.contains(&started.id) && !stored.contains(DAMAGED) && !stored.contains(&in_hex));

    region.stop_node(leader).await;
    let done = ended(&node, &started).await;
    assert_eq!((done.state, counted(done.counts)), (OperationState::Completed, [ITEMS, 0, 0, 0]));
    assert_eq!(good_items(&node).await, ITEMS);
    drop(node);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rewind_is_cancelled_while_it_is_queued_and_while_it_writes() {
    let cluster = start(1, |_| ()).await;
    let node = cluster.node(1);
    let request = damage(node, 1).await;
    for is_queued in [true, false] {
        node.context.tasks.set_suspended("rewinds", is_queued);
        let started = begin(node, &request).await;
        if !is_queued {
            let second = send_as::<Rewind>(node, None, RewindCall::Start(request.clone())).await;
            assert!(
                matches!(second, Err(AdminError::Refused(text)) if text.contains("is running"))
            );
            reaches(node, &started, |it| it.counts.restored > 0).await;
        }
        answered(async || cancel_operation(node, &started.operation).await).await;
        node.context.tasks.set_suspended("rewinds", false);
        let done = ended(node, &started).await;
        assert_eq!((done.state, done.counts.restored == 0), (OperationState::Cancelled, is_queued));
        assert_eq!(good_items(node).await, done.counts.restored);
    }
    let rest = ITEMS - good_items(node).await;
    let repeated = rewind(node, &RewindRequest { items_per_s_max: None, ..request }).await;
    assert!(rest > 0 && counted(repeated.counts) == [rest, 0, 0, 0], "{repeated:?}");
    assert_eq!(good_items(node).await, ITEMS);
    cluster.stop().await;
}

fn key(admin: AdminPermission, statements: &[Value]) -> Arc<KnownKey> {
    let policy = Policy::of_identity(&json!({"Statement": statements}).to_string()).unwrap();
    let user = User::unnamed(ACCOUNT_ID, "operator");
    let identity = Arc::new(Identity { user, policies: Some(vec![policy.into()]) });
    let credential = Credential::new("secret".into(), None);
    Arc::new(KnownKey { credential, identity, until_ms: None, admin: [admin].into() })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rewind_needs_unrestricted_permissions_to_start_and_to_continue() {
    let statement = |effect: &str, action: &str, condition: Option<(&str, &str)>| {
        let mut it =
            json!({"Effect": effect, "Action": format!("dynamodb:{action}"), "Resource": "*"});
        if let Some((operator, key)) = condition {
            it["Condition"] = json!({operator: {format!("dynamodb:{key}"): "k1"}});
        }
        it
    };
    let allow = || statement("Allow", "*", None);
    let operator = |statements: &[Value]| key(AdminPermission::Operate, statements);
    let file = Arc::new(Mutex::new(None));
    let cluster = start(1, |options| {
        let file = Arc::clone(&file);
        options.file_keys = Arc::new(move |_| file.lock().unwrap().clone());
    });
    let cluster = cluster.await;
    let node = cluster.node(1);
    let request = damage(node, 1).await;
    let send = async |call: fn(RewindRequest) -> RewindCall| {
        let caller = BulkCaller {
            access_key: "AKID".into(),
            address: [127, 0, 0, 1].into(),
            is_encrypted: false,
            require_s3_permissions: false,
        };
        send_as::<Rewind>(node, Some(caller), call(request.clone())).await
    };
    let mut lacking = vec![
        key(AdminPermission::Read, &[allow()]),
        operator(&[statement("Allow", "*", Some(("ForAllValues:StringEquals", "LeadingKeys")))]),
        operator(&[
            allow(),
            statement("Deny", "*", Some(("ForAnyValue:StringEquals", "Attributes"))),
        ]),
    ];
    for action in ["Scan", "GetItem", "PutItem", "DeleteItem"] {
        lacking.push(operator(&[allow(), statement("Deny", action, None)]));
    }
    for key in lacking {
        *file.lock().unwrap() = Some(key);
        for call in [RewindCall::Preview, RewindCall::Start] {
            let result = send(call).await;
            assert!(matches!(result, Err(AdminError::Forbidden(_))), "{result:?}");
        }
    }

    *file.lock().unwrap() = Some(operator(&[allow()]));
    let started = send(RewindCall::Start).await.unwrap();
    reaches(node, &started, |it| it.counts.restored > 0).await;
    *file.lock().unwrap() = Some(operator(&[allow(), statement("Deny", "PutItem", None)]));
    let done = ended(node, &started).await;
    assert!(done.state == OperationState::Failed && done.progress.contains("PutItem"), "{done:?}");
    assert!(good_items(node).await < ITEMS);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_item_that_is_put_and_deleted_again_during_a_rewind_stays_deleted() {
    let cluster = start(1, |options| options.options.partitions = 1).await;
    let node = cluster.node(1);
    // At one item a second, the rewind outlasts a round of the task that drops tombstones.
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
    let put_and_delete = async |key: &str| write(node, &format!("{key}=new {key}=")).await;
    enable_recovery(node).await;
    join_all(keys.map(|key| put(node, key, "old"))).await;
    let to_ms = moment(node).await;
    join_all(keys.map(|key| delete(node, key))).await;
    let request = RewindRequest { items_per_s_max: Some(1), ..between(to_ms, moment(node).await) };

    node.context.tasks.set_suspended("rewinds", true);
    let started = begin(node, &request).await;
    moment(node).await;
    put_and_delete("a").await;
    node.context.tasks.set_suspended("rewinds", false);
    reaches(node, &started, |it| it.counts.recreated > 0).await;
    join_all(keys[1..].iter().map(|key| put_and_delete(key))).await;
    let done = ended(node, &started).await;
    holds(node, "").await;
    let left = left(node, &request, &done).await;
    assert!(left.len() > 1 && left[0] == "a", "{left:?}");
    assert_eq!(counted(done.counts), [0, (keys.len() - left.len()) as u64, 0, left.len() as u64]);
    let marks = node.context.hosting.marks(node.table("t").unwrap().partitions[0]).unwrap();
    assert!(!marks.needs_tombstones_for_deletes());
    cluster.stop().await;
}
