//! Two regions, of which the first has most votes of the global group: what is left when it is lost, and when it returns.

use crate::cluster_tests::harness::fleet::{FAR, Fleet};
use crate::cluster_tests::harness::region::closed;
use crate::cluster_tests::harness::testing::new_cluster_id;
use crate::cluster_tests::harness::testing::{
    Cluster, await_formed, change, definition, eventually, get, listen_again, make_table, options,
    pause_replication, put, strong_get,
};
use crate::cluster_tests::list;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_base::{GlobalGroupId, GroupId, NodeId};
use meridian_control::feature_level::FeatureLevel;
use meridian_control::global::{Command, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_membership::bootstrap::record;
use meridian_membership::upgrade::store_feature_level;
use meridian_node::Node;
use meridian_placement::planner::passes::global_voters;
use meridian_replica::identity::{BootstrapNode, GlobalGroup};
use meridian_replica::messages::regions::{RegionsRequest, RegionsResponse};
use meridian_replica::options::DataDir;
use meridian_runtime as rt;
use meridian_storage::EngineKind;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const FIRST: [u64; 2] = [1, 2];
const SECOND: [u64; 2] = [3, 4];
const ADDED: u64 = 5;
/// More than the interval at which a node checks whether it was removed.
const MEMBERSHIP_CHECK_MAX: Duration = Duration::from_secs(3);

/// Two nodes in each region, with their data on disk.
struct Two {
    folder: tempfile::TempDir,
    addresses: BTreeMap<u64, String>,
    nodes: BTreeMap<u64, Arc<Node>>,
}

impl Two {
    /// With a table that both regions have.
    async fn start() -> Two {
        let folder = tempfile::tempdir().unwrap();
        let mut two = Two { folder, addresses: BTreeMap::new(), nodes: BTreeMap::new() };
        for id in FIRST.into_iter().chain(SECOND) {
            two.start_node(id).await;
        }
        let founders: BTreeMap<u64, BootstrapNode> = two
            .nodes
            .values()
            .map(|node| (node.context.id().0, node.context.bootstrap_node()))
            .collect();
        let founded = record::plan(founders, new_cluster_id(), 1);
        assert_eq!(founded.global_voters, [1, 2, 3], "the first region has the majority");
        for node in two.nodes.values() {
            node.membership.groups.store_bootstrap_and_open(&founded).await.unwrap();
        }
        await_formed(two.nodes.values()).await;
        make_table(two.node(1)).await;
        let create = vec![ReplicaChange::Create("region-2".to_owned())];
        let is_there = || two.node(3).table("t").is_some();
        change(async || two.node(1).update_replicas("t", create.clone()).await, is_there).await;
        let serves = |node: &Arc<Node>| {
            let global = node.context.control.global_state();
            let status = global.tables().get("t").and_then(|table| table.status_in("region-2"));
            status == Some(ReplicaStatus::Active) && node.table("t").is_some_and(|it| it.serves())
        };
        eventually("both regions have it", async || two.nodes.values().all(serves)).await;
        two
    }

    fn node(&self, id: u64) -> &Arc<Node> {
        &self.nodes[&id]
    }

    async fn start_node(&mut self, id: u64) {
        let (listener, peer) = listen_again(&mut self.addresses, id).await;
        let mut options = options(id, peer);
        options.options.region =
            if SECOND.contains(&id) { "region-2" } else { "region-1" }.to_owned();
        options.options.data = DataDir::Path(self.folder.path().join(id.to_string()));
        options.options.engine = EngineKind::Lsm;
        self.nodes.insert(id, Node::start(options, listener).await.unwrap());
    }

    async fn stop_nodes(&mut self, ids: impl IntoIterator<Item = u64>) {
        let nodes: Vec<_> = ids.into_iter().filter_map(|id| self.nodes.remove(&id)).collect();
        futures_util::future::join_all(nodes.iter().map(|node| node.stop())).await;
        let ids: Vec<NodeId> = nodes.iter().map(|node| node.context.id()).collect();
        drop(nodes);
        for id in ids {
            closed(&self.folder.path().join(id.to_string())).await;
        }
    }

    async fn stop(self) {
        futures_util::future::join_all(self.nodes.values().map(|node| node.stop())).await;
    }
}

fn fail(region: &str) -> AdminCall {
    let region = region.to_owned();
    AdminCall::RegionFail { region, override_epoch: None, without_majority: true, force: false }
}

fn status(node: &Node, region: &str) -> RegionStatus {
    node.context.control.global_state().regions()[region].status.clone()
}

async fn fail_back(node: &Node, region: &str) -> Value {
    let mut answer = Value::Null;
    eventually("the region is back", async || {
        let restore = AdminCall::RegionRestore { region: region.to_owned(), force: false };
        answer = node.call(restore).await.unwrap_or_else(|error| Value::from(error.to_string()));
        answer["state"] == "Active"
    })
    .await;
    answer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_region_without_the_majority_goes_on_alone_and_takes_the_other_back() {
    let mut two = Two::start().await;
    put(two.node(1), "k", "before").await;
    eventually("it arrives", async || get(two.node(3), "k").await.is_some()).await;
    let early = two.node(3).call(fail("region-2")).await;
    assert!(matches!(early, Err(AdminError::Invalid(_))), "{early:?}");
    let early = two.node(3).call(fail("region-1")).await;
    assert!(matches!(early, Err(AdminError::Refused(_))), "it answers: {early:?}");

    // What the region acknowledges and decides last reaches nobody.
    for id in FIRST {
        two.node(id).faults.set_network_faults(&[pause_replication(2)]);
    }
    put(two.node(1), "stranded", "only in 1").await;
    let survivor = Arc::clone(two.node(3));
    let is_over = Arc::new(AtomicBool::new(false));
    let load = {
        let survivor = Arc::clone(&survivor);
        let is_over = Arc::clone(&is_over);
        rt::spawn(async move {
            let mut acknowledged = 0;
            while !is_over.load(Ordering::Relaxed) {
                put(&survivor, &format!("during-{acknowledged}"), "w").await;
                acknowledged += 1;
            }
            acknowledged
        })
    };
    two.stop_nodes(FIRST).await;

    // The command is interrupted after one node has entered the group that the other was to
    // bootstrap.
    let old = two.node(4).context.identity_file.global_group();
    let cut_off =
        GlobalGroup::replacing(GroupId::Global(GlobalGroupId::later(5)), &[old], NodeId(3), 0);
    two.node(4).membership.groups.enter_global_group(&cut_off).await.unwrap();
    two.stop_nodes([4]).await;
    let alone = survivor.call(fail("region-1")).await;
    assert!(matches!(alone, Err(AdminError::Unavailable(_))), "no majority here: {alone:?}");
    two.start_node(4).await;
    assert!(two.node(4).context.identity_file.global_group() == cut_off, "it is on disk");
    eventually("the command is done", async || survivor.call(fail("region-1")).await.is_ok()).await;
    for id in SECOND {
        let is_lost = async || status(two.node(id), "region-1") == RegionStatus::Lost;
        eventually("a node knows", is_lost).await;
    }
    let group = survivor.context.identity_file.global_group();
    let repeated = survivor.call(fail("region-1")).await.unwrap();
    assert_eq!(repeated["state"], "Lost");
    let warnings = repeated["warnings"].to_string();
    assert!(warnings.contains("discards the administrative changes"), "{repeated}");
    assert_eq!(
        survivor.context.identity_file.global_group(),
        group,
        "given again, it changes nothing"
    );
    // The region group may still be electing a leader after the restart of node 4.
    let create = async || survivor.create_table("later", definition(), Vec::new()).await;
    change(create, || survivor.table("later").is_some()).await;
    is_over.store(true, Ordering::Relaxed);
    let acknowledged = load.await.unwrap();

    // The old group's majority returns: it has no say any more.
    for id in FIRST {
        two.start_node(id).await;
    }
    let back = fail_back(&survivor, "region-1").await;
    assert_eq!(back["made_meanwhile"], serde_json::json!(["later"]), "{back}");
    let stranded = list(&back, "stranded");
    assert!(stranded.iter().any(|one| one["key"]["pk"]["S"] == "stranded"), "{back}");
    for node in two.nodes.values() {
        eventually("a node is in the new group", async || {
            node.context.identity_file.global_group() == group
                && status(node, "region-1") == RegionStatus::Active
        })
        .await;
        let shows = async |key: &str| get(node, key).await.is_some();
        eventually("both regions have all", async || {
            shows("k").await
                && shows("stranded").await
                && shows(&format!("during-{}", acknowledged - 1)).await
        })
        .await;
        for n in 0..acknowledged {
            let key = format!("during-{n}");
            // This node's replica of the other partition may lag behind its leader.
            let is_present = shows(&key).await || strong_get(node, "t", &key).await.is_some();
            assert!(is_present, "an acknowledged write is lost: {n}");
        }
    }
    eventually("the votes are spread again", async || global_voters(&survivor.context).1).await;
    assert_eq!(global_voters(&survivor.context).0.len(), 3);
    two.stop().await;
}

fn is_listed(node: &Node) -> bool {
    node.context.control.global_state().nodes().contains_key(&NodeId(ADDED))
}

/// The first region adds a node while the second is down, and then stops. The second continues without the majority.
async fn with_forgotten_node() -> Two {
    let mut two = Two::start().await;
    two.stop_nodes(SECOND).await;
    two.start_node(ADDED).await;
    let caller = two.node(ADDED).context.bootstrap_node();
    two.node(1).membership.callers.lock().unwrap().insert(ADDED, caller);
    eventually("the node is invited", async || {
        let _ = two.node(1).call(AdminCall::NodeAdd { node: ADDED }).await;
        two.node(ADDED).context.identity_file.bootstrap_record().is_some()
    })
    .await;
    eventually("the node has joined", async || {
        let added = two.node(ADDED);
        is_listed(added) && added.context.control.region_state().region().is_some()
    })
    .await;
    two.stop_nodes(FIRST.into_iter().chain([ADDED])).await;

    for id in SECOND {
        two.start_node(id).await;
    }
    let survivor = Arc::clone(two.node(3));
    eventually("the command is done", async || survivor.call(fail("region-1")).await.is_ok()).await;
    assert!(!is_listed(&survivor));
    two
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forgotten_node_stops_serving_permanently_when_its_region_is_removed() {
    let mut two = with_forgotten_node().await;
    eventually("the region is removed", async || {
        let remove = AdminCall::RegionRemove { region: "region-1".to_owned(), force: true };
        let _ = two.node(3).call(remove).await;
        two.node(3).context.control.global_state().nodes_of("region-1").next().is_none()
    })
    .await;
    for id in FIRST.into_iter().chain([ADDED]) {
        two.start_node(id).await;
    }
    let is_removed = |two: &Two| two.node(ADDED).context.replica_health.is_removed();
    eventually("the node knows", async || is_removed(&two)).await;

    // No node is left that could report the removal again.
    two.stop_nodes(SECOND.into_iter().chain([ADDED])).await;
    two.start_node(ADDED).await;
    assert!(is_removed(&two), "the node has forgotten its removal in a restart");
    rt::sleep(MEMBERSHIP_CHECK_MAX).await;
    assert!(is_removed(&two), "the node serves while it reaches no other region");
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_the_new_group_has_discarded_does_not_stop_the_survivor() {
    let mut two = Two::start().await;
    two.stop_nodes(SECOND).await;
    eventually("the second region is removed", async || {
        let _ = two.node(1).call(fail("region-2")).await;
        let remove = AdminCall::RegionRemove { region: "region-2".to_owned(), force: true };
        let _ = two.node(1).call(remove).await;
        two.node(1).context.control.global_state().nodes_of("region-2").next().is_none()
    })
    .await;
    two.stop_nodes(FIRST).await;
    for id in SECOND {
        two.start_node(id).await;
    }
    let survivor = Arc::clone(two.node(3));
    eventually("the command is done", async || survivor.call(fail("region-1")).await.is_ok()).await;

    for id in FIRST {
        two.start_node(id).await;
    }
    let question = RegionsRequest::WasRemoved { node: 3, region: None, wants_revision: false };
    eventually("the old group reports the removal, or is replaced", async || {
        let response = survivor.context.call_regions(NodeId(1), &question).await;
        matches!(response, Ok(RegionsResponse::Removed(true)))
            || !two.node(1).context.identity_file.global_group().is_first()
    })
    .await;
    rt::sleep(MEMBERSHIP_CHECK_MAX).await;
    assert_eq!(survivor.membership.exclusion_reason(), None);
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_added_while_the_survivor_was_down_joins_the_new_group() {
    let mut two = with_forgotten_node().await;
    let survivor = Arc::clone(two.node(3));
    for id in FIRST.into_iter().chain([ADDED]) {
        two.start_node(id).await;
    }
    let group = survivor.context.identity_file.global_group();
    eventually("the node is in the new group", async || {
        is_listed(&survivor) && two.node(ADDED).context.identity_file.global_group() == group
    })
    .await;
    fail_back(&survivor, "region-1").await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_regions_that_both_went_on_alone_an_operator_chooses_one() {
    let cluster = Cluster::global_table(2).await;
    let one = cluster.node(1);
    let other = cluster.node(2);
    cluster.put(1, "k", "before").await;
    cluster.shows(2, "k", "before").await;
    other.context.options.switch.set(true);
    eventually("they miss each other", async || {
        !one.context.is_region_alive("region-2") && !other.context.is_region_alive("region-1")
    })
    .await;
    let (first, second) =
        futures_util::future::join(one.call(fail("region-2")), other.call(fail("region-1"))).await;
    assert_eq!([&first.unwrap()["state"], &second.unwrap()["state"]], ["Lost", "Lost"]);
    let add = Command::AddRegion { region: "of-2".to_owned(), at_ms: 1 };
    other.context.control.global(&add).await.unwrap().unwrap();
    other.context.options.switch.set(false);
    for node in [one, other] {
        eventually("they say so", async || {
            let regions = node.call(AdminCall::Regions { survivors: false }).await.unwrap();
            // The region that the other one has added comes before both.
            list(&regions, "regions")[1]["rival"] == true
        })
        .await;
    }
    assert_eq!(
        [status(one, "region-2"), status(other, "region-1")],
        [const { RegionStatus::Lost }; 2]
    );

    assert_eq!(one.call(fail("region-2")).await.unwrap()["state"], "Lost");
    eventually("the other one follows", async || {
        status(other, "region-1") == RegionStatus::Active
            && !other.context.control.global_state().regions().contains_key("of-2")
    })
    .await;
    fail_back(one, "region-2").await;
    cluster.put(2, "after", "w").await;
    cluster.shows(1, "after", "w").await;
    cluster.stop().await;
}

/// Each message of an unknown group starts an inquiry, and the first to finish makes the node enter that group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_inquiry_about_the_own_group_reports_no_rival() {
    let two = Two::start().await;
    let own = two.node(1).context.identity_file.global_group().id();
    two.node(1).membership.groups.consider_global_group(NodeId(3), own).await;
    assert!(two.node(1).membership.groups.rivals.lock().unwrap().is_empty());
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_replaces_a_finalized_one_returns_to_its_feature_level() {
    let cluster = Cluster::start_unfinalized(2).await;
    let one = cluster.node(1);
    let other = cluster.node(2);
    other.context.options.switch.set(true);
    eventually("the first region is silent", async || !other.context.is_region_alive("region-1"))
        .await;
    other.call(fail("region-1")).await.unwrap();
    // The earlier group finalized the upgrade, and the replica from which its successor began had not learned that.
    for node in [one, other] {
        store_feature_level(&node.context, FeatureLevel::LATEST).unwrap();
    }
    other.context.options.switch.set(false);
    for node in [one, other] {
        eventually("the level is restored", async || {
            node.context.control.global_state().feature_level() == FeatureLevel::LATEST
        })
        .await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_lost_its_disk_does_not_bootstrap_its_group_again() {
    let survivors = [FAR, FAR + 1, FAR + 2];
    let mut fleet = Fleet::bootstrap(&[[1, 2, 3], survivors].concat()).await;
    for id in 1..=3 {
        fleet.stop_node(id).await;
    }
    eventually("the group is replaced", async || {
        fleet.node(FAR).call(fail("region-1")).await.is_ok()
    })
    .await;
    let has_three = |node: &Arc<Node>| {
        let status = node.context.hosting.global().map(|group| group.status());
        status.is_some_and(|it| {
            it.is_membership_applied && it.configs == [survivors.map(NodeId).into()]
        })
    };
    eventually("all vote", async || fleet.nodes.values().all(has_three)).await;
    let is_founder =
        |node: &Node| node.context.identity_file.global_group().is_founded_by(node.context.id());
    let founder = survivors.into_iter().find(|id| is_founder(fleet.node(*id))).unwrap();
    fleet.wipe(founder).await;
    fleet.start_auto(founder, &survivors).await;
    let node = fleet.node(founder);
    eventually("it enters the group", async || {
        !node.context.identity_file.global_group().is_first()
    })
    .await;
    assert!(!is_founder(node));
    eventually("it has the state", async || node.membership.not_joined_reason().is_none()).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_no_state_of_its_new_group_can_enter_a_rival_of_it() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(1);
    let first = [GlobalGroup::default()];
    for id in [5, 6] {
        let group = GlobalGroup::replacing(
            GroupId::Global(GlobalGroupId::later(id)),
            &first,
            NodeId(2),
            node.now_ms(),
        );
        node.membership.groups.enter_global_group(&group).await.unwrap();
        assert_eq!(node.context.hosting.global().unwrap().id(), group.id());
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rival_is_replaced_although_a_node_of_its_region_has_entered_the_other_group() {
    let fleet = Fleet::bootstrap(&[1, 2, 3, FAR]).await;
    for (node, id, founder) in [(1, 5, 99), (2, 5, 99), (3, 6, FAR), (FAR, 6, FAR)] {
        let id = GroupId::Global(GlobalGroupId::later(id));
        let first = [GlobalGroup::default()];
        fleet
            .node(node)
            .membership
            .groups
            .enter_global_group(&GlobalGroup::replacing(id, &first, NodeId(founder), 0))
            .await
            .unwrap();
    }
    let group = |id| fleet.node(id).context.identity_file.global_group().id();
    eventually("one group remains", async || {
        let result = fleet.node(FAR).call(fail("region-1")).await;
        assert!(!format!("{result:?}").contains("still responds through node 3:"), "{result:?}");
        (1..=3).all(|id| group(id) == group(FAR))
    })
    .await;
    fleet.stop().await;
}

/// Regions ignore a global state whose revision is lower than one that they have seen.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_is_bootstrapped_after_its_successor_has_lower_revisions() {
    let cluster = Cluster::start(2).await;
    let replacing = |old: &GlobalGroup, founder: u64| {
        let id = GroupId::Global(GlobalGroupId::later(founder));
        GlobalGroup::replacing(
            id,
            std::slice::from_ref(old),
            NodeId(founder),
            cluster.node(1).now_ms(),
        )
    };
    let bootstrap = async |node: &Node, group: &GlobalGroup| {
        node.context.options.switch.set(true);
        node.membership.groups.enter_global_group(group).await.unwrap();
        let state = || node.context.control.global_state();
        eventually("the group has begun", async || !state().is_predecessor()).await;
        state().revision()
    };
    let delayed = replacing(&GlobalGroup::default(), 1);
    let successor = replacing(&delayed, 2);

    let successor_revision = bootstrap(cluster.node(2), &successor).await;
    assert!(bootstrap(cluster.node(1), &delayed).await < successor_revision);
    cluster.stop().await;
}
