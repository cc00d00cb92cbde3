//! The descriptions that the leaders of regions keep in a vault and in the archive.

use super::vaults::{back_up, request_copy};
use crate::cluster_tests::harness::faulty_store::{Fault, FaultyStore};
use crate::cluster_tests::harness::testing::{Cluster, answered, change, eventually, set_recovery};
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::types::{
    ApplyPlanRequest, BackupPlan, MoveRequest, Objective, RegionDescription, Retention,
    VaultDescriptions,
};
use meridian_api::backend::Backend;
use meridian_archive::MasterKey;
use meridian_backup::archive::{ArchiveOptions, Vault};
use meridian_control::rpo_limit::RpoLimit;
use meridian_node::Node;
use object_store::ObjectStoreExt;
use std::sync::Arc;
use std::time::Duration;

/// Longer than the interval at which leaders look for changes.
const QUIET: Duration = Duration::from_millis(2500);

async fn start(regions: u64) -> (Cluster, Arc<FaultyStore>) {
    let store = Arc::new(FaultyStore::new());
    store.deny_deletion("");
    let archive = ArchiveOptions::new(Arc::new(FaultyStore::new()), MasterKey::new([7; 32]));
    let key = Arc::new(MasterKey::new([99; 32]).into());
    let vault = Vault { store: store.clone(), key, storage_class: None };
    let cluster = Cluster::start_with(regions, |options| {
        options.archive = Some(archive.clone());
        options.vaults = [("far".to_owned(), vault.clone())].into();
    })
    .await;
    cluster.make_table().await;
    (cluster, store)
}

async fn apply_plan(node: &Node, paused: bool) {
    let plan = BackupPlan {
        name: "leap".to_owned(),
        tables: vec!["*".to_owned()],
        schedules: vec!["0 0 29 2 *".to_owned()],
        retention: Retention { last: 1, ..Retention::default() },
        vault: Some("far".to_owned()),
        paused,
        ..BackupPlan::default()
    };
    let call = AdminCall::ApplyPlan(Box::new(ApplyPlanRequest { plan, confirm: false }));
    answered(async || node.call(call.clone()).await).await;
}

async fn stored(node: &Node) -> VaultDescriptions {
    let cluster = node.archive.own_archive().unwrap().cluster;
    node.archive.cluster_descriptions(Some("far"), &cluster).await.unwrap()
}

async fn all_show(cluster: &Cluster, what: &str, holds: impl Fn(&RegionDescription) -> bool) {
    eventually(what, async || {
        let all = stored(cluster.node(1)).await.descriptions;
        all.len() == cluster.nodes.len() && all.iter().all(&holds)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_region_describes_the_cluster_once_it_uses_the_vault_and_overwrites_nothing() {
    let (cluster, vault) = start(2).await;
    let node = cluster.node(1);
    cluster.add_replica(2).await;
    apply_plan(node, true).await;
    tokio::time::sleep(QUIET).await;
    assert_eq!(vault.puts(""), 0, "a rehearsal only reads");

    apply_plan(node, false).await;
    all_show(&cluster, "the table and the plan are described", |it| {
        it.tables.len() == 1 && matches!(&it.cluster.plans[..], [plan] if !plan.paused)
    })
    .await;
    let route = MoveRequest { tables: vec!["t".into()], write_region: Some("region-2".into()) };
    let limit = AdminCall::TableSetRpo { table: "t".into(), limit: Some(RpoLimit::MAX) };
    let objective = AdminCall::SetObjective(Box::new(Objective {
        name: "gold".to_owned(),
        tables: vec!["t".to_owned()],
        rto_ms_max: Some(5000),
        ..Objective::default()
    }));
    for call in [AdminCall::TableMove(route), limit, objective] {
        answered(async || node.call(call.clone()).await).await;
    }
    all_show(&cluster, "the routes are described", |it| {
        let table = &it.cluster.global_tables[0];
        table.replicas == ["region-1", "region-2"]
            && table.write_region.as_deref() == Some("region-2")
            && table.rpo_limit_ms == Some(RpoLimit::MAX.ms())
            && it.cluster.objectives.len() == 1
    })
    .await;

    let names = vault.names("").await;
    assert_eq!(vault.puts("") as usize, names.len());
    for name in &names {
        let bytes = vault.get(name).await.unwrap().bytes().await.unwrap();
        assert!(!bytes.windows(4).any(|it| it == b"leap"), "{name} is not encrypted");
    }
    assert_eq!(node.restores.list_archive(Some("far".into())).await.unwrap().archived, []);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_description_shows_a_deletion_and_an_earlier_one_replaces_it_if_it_is_damaged() {
    let (cluster, vault) = start(1).await;
    let node = cluster.node(1);
    let id = node.table("t").unwrap().id;
    let backup = back_up(node, "one").await;
    request_copy(node, backup).await;
    all_show(&cluster, "the table is described", |it| it.tables.len() == 1).await;
    let listed = async || node.restores.list_archive(Some("far".into())).await.unwrap().archived;
    eventually("the copy is listed", async || listed().await.len() == 1).await;
    let copy = listed().await.remove(0);
    assert_eq!((copy.table_id, copy.complete_ms), (Some(id.0), copy.latest_ms));

    change(async || node.delete_table("t").await, || node.table("t").is_none()).await;
    all_show(&cluster, "the deletion is described", |it| {
        it.tables.is_empty() && it.last_backup == backup.0
    })
    .await;
    // Otherwise the leader would replace the damaged description before it is read.
    vault.set(Fault::Full);
    vault.damage(vault.names("/tables/0/meta/").await.last().unwrap()).await;
    let found = stored(node).await;
    assert_eq!((found.unreadable.len(), found.descriptions[0].tables.len()), (1, 1));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_shows_which_tables_are_archived() {
    let (cluster, _) = start(1).await;
    let node = cluster.node(1);
    let id = node.table("t").unwrap().id.0;
    let own = node.archive.own_archive().unwrap().cluster;
    let archived = async || {
        let mut all = node.archive.cluster_descriptions(None, &own).await.unwrap().descriptions;
        Some(all.pop()?.archiving?.tables)
    };
    assert_eq!(archived().await, None);
    set_recovery(node, Some(1)).await;
    eventually("the table is archived", async || archived().await == Some(vec![id])).await;
    set_recovery(node, None).await;
    eventually("no table is archived", async || archived().await == Some(Vec::new())).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_later_of_two_writers_changes_nothing_and_old_descriptions_go_if_the_vault_permits() {
    let (cluster, vault) = start(1).await;
    // The leader must write no description of its own.
    cluster.node(1).context.tasks.set_suspended("vault descriptions", true);
    let listed = async || cluster.node(1).archive.own_descriptions(Some("far")).await.unwrap();
    let numbered = |last_backup| RegionDescription { last_backup, ..RegionDescription::default() };
    let leader = listed().await;
    let deposed = listed().await;
    leader.append(&numbered(2)).await.unwrap();
    deposed.append(&numbered(1)).await.unwrap();
    assert_eq!(listed().await.newest().await.unwrap(), Some(numbered(2)));

    for number in 3..=40 {
        listed().await.append(&numbered(number)).await.unwrap();
    }
    assert_eq!(vault.names("/meta/").await.len(), 39);
    vault.deny_deletion("/keys/");
    for number in 41..=45 {
        listed().await.append(&numbered(number)).await.unwrap();
    }
    assert_eq!(vault.names("/meta/").await.len(), 32);
    assert_eq!(listed().await.newest().await.unwrap(), Some(numbered(45)));
    cluster.stop().await;
}
