//! A table that one node reports as ACTIVE can be used through every other node at once.

use crate::backend::CATALOG_TIMEOUT;
use crate::cluster_tests::harness::accounts::{key, send_to};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{answered, change, definition, eventually};
use meridian_admin::fault::{Fault, FaultKind, Target};
use meridian_api::backend::Backend;
use meridian_base::GroupId;
use meridian_storage::EngineKind;
use meridian_wire::{ApiError, Operation};
use std::time::Instant;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_catalog_lags_does_not_deny_a_new_table() {
    let region = Region::start(EngineKind::Memory).await;
    let group = region.node(1).hosting.group(GroupId::Region).unwrap();
    let leader = answered(async || group.leader().ok_or("no leader")).await.0;
    let (leader, lagging) = (region.node(leader), region.node(leader % 3 + 1));
    let (kind, target) =
        (FaultKind::Delay { delay_ms: 200 }, Target::Node { node: lagging.id().0 });
    lagging.set_network_faults(&[Fault { id: "f1".into(), kind, target }]);
    for name in ["first", "second", "third"] {
        let create = async || leader.create_table(name, definition(), Vec::new()).await;
        change(create, || leader.table(name).is_some()).await;
        eventually("it serves", async || leader.table(name).is_some_and(|it| it.serves())).await;
        let began = Instant::now();
        let result = send_to(lagging, &(Operation::GetItem, key(name, "a"))).await;
        let is_denied = matches!(result, Err(ApiError::ResourceNotFound(_)));
        assert!(!is_denied || began.elapsed() >= CATALOG_TIMEOUT, "{name} was not waited for");
    }
    let result = send_to(lagging, &(Operation::GetItem, key("absent", "a"))).await;
    assert!(matches!(result, Err(ApiError::ResourceNotFound(_))), "{result:?}");
    drop(group);
    region.stop().await;
}
