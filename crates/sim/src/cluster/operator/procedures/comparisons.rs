//! Comparisons of replicas and regions, as in `docs/operations/differences.md`. The property `comparisons` requires that
//! they find no difference in the end, and `no-false-alarm` that they log none unless a replica was damaged. A damaged
//! replica that is never reported, or that its replacement does not repair, violates `liveness`.

use super::queries::{expect_equal, expect_none, query, query_json};
use crate::cluster::hosts::host::Host;
use crate::cluster::operator::session::Session;
use crate::cluster::properties::convergence::eventually;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::tables::{self, COLD, ITEMS, REGISTERS};
use crate::cluster::world::World;
use meridian_admin::backend::AdminCall;
use meridian_admin::types::{Comparisons, ReplaceReplicaRequest};
use meridian_base::TableId;
use meridian_model::{AttributeValue, Key};
use meridian_partition::layout;
use meridian_storage::Batch;
use meridian_wire::Operation;
use serde_json::json;
use std::sync::Arc;

/// Two values of one length, of an attribute that no other check reads.
const RIGHT: &str = "the right value";
const WRONG: &str = "the wrong value";

pub async fn run(world: Arc<World>) {
    let mut operator = Session::new(&world, "comparisons");
    while let Some(action) = operator.next_action(&[Event::Comparison, Event::ReplicaDamaged]).await
    {
        if action == Event::ReplicaDamaged {
            damage_and_repair(&mut operator).await;
        } else if operator
            .call(|_| true, AdminCall::StartComparisons { table: None, run: None })
            .await
            .is_ok()
        {
            world.journal.count(Event::Comparison);
        }
    }
}

/// An item that is written once.
struct Item {
    table: TableId,
    encoded: Vec<u8>,
}

impl Item {
    /// The voters of its partition in the home region, each with its stored record; none unless they all have one.
    fn records(&self, world: &World) -> Option<Vec<(Arc<Host>, Vec<u8>)>> {
        let hosts = world.hosts_of(world.plan.home);
        let catalogs = hosts.iter().filter_map(|host| Some(host.node()?.context.catalog()));
        let catalog = catalogs.max_by_key(|catalog| catalog.state().applied())?;
        let replicas = &catalog.partition_at(self.table, &self.encoded)?.replicas;
        let key = layout::item_key(self.table, &self.encoded);
        let stored = |host: Arc<Host>| {
            let record =
                host.node().filter(|_| host.is_ready())?.context.engine.get(&key).ok()??;
            Some((host, record))
        };
        hosts.into_iter().filter(|host| replicas.holds(host.id)).map(stored).collect()
    }
}

fn position_of(record: &[u8], value: &str) -> Option<usize> {
    record.windows(value.len()).position(|part| part == value.as_bytes())
}

/// Changes an item on one node, as faulty memory would, and follows the runbook.
async fn damage_and_repair(operator: &mut Session) -> Option<()> {
    let world = Arc::clone(&operator.world);
    let home = operator.world.plan.home;
    let names = [ITEMS, COLD, REGISTERS].into_iter().filter(|name| world.plan.has_table(name));
    let name = operator.random.pick(&Vec::from_iter(names))?;
    // The runbook forbids changing the nodes meanwhile.
    let _redundancy_guard = world.redundancy.lock().await;
    operator.await_redundancy().await;
    let number = world.next_number();
    let key = format!("damaged{number}");
    let mut put = json!({"TableName": name, "Item": tables::item(&key, number)});
    put["Item"]["note"] = json!({"S": RIGHT});
    put["Item"].as_object_mut()?.retain(|attribute, _| !["g", "e"].contains(&attribute.as_str()));
    // A retry could be applied after the damage.
    let mut client = Client::new(&world, Route::Region(home));
    client.attempt(Operation::PutItem, &put).await.ok()?;
    let encoded = Key { partition: AttributeValue::S(key.clone()), sort: None }.encode();
    let item = Item { table: world.await_table(name).await, encoded: encoded.into_bytes() };
    operator.pause(200, 1_000).await;

    let (host, mut record) = operator.random.pick(&item.records(&world)?)?;
    let at = position_of(&record, RIGHT).expect("an item is stored uncompressed");
    record[at..at + WRONG.len()].copy_from_slice(WRONG.as_bytes());
    let mut batch = Batch::new();
    batch.put(layout::item_key(item.table, &item.encoded), record);
    world.journal.event(Event::ReplicaDamaged, format_args!("{key} of {name} on node {}", host.id));
    // If this fails, or a crash undoes it, the replicas are equal.
    let _ = host.call(|node| async move { node.context.engine.write(batch).is_ok() })?.await;

    loop {
        match item.records(&world) {
            Some(all) if all.iter().all(|(_, record)| *record == all[0].1) => break,
            Some(all) => replace(operator, name, &all).await,
            None => {}
        }
        operator.wait(format!("the replicas of {key} in {name} differ")).await;
    }
    // A leader with the damaged value may have copied it to all other replicas.
    let delete = json!({"TableName": name, "Key": tables::key(&key)});
    let is_wrong = |all: Vec<(_, Vec<u8>)>| position_of(&all[0].1, WRONG).is_some();
    if item.records(&world).is_some_and(is_wrong) {
        while let Err(failure) = client.attempt(Operation::DeleteItem, &delete).await {
            operator.wait(format!("{delete}: {failure:?}")).await;
        }
    }
    Some(())
}

/// Replaces a damaged replica that a comparison has reported, or else starts a comparison.
async fn replace(operator: &mut Session, table: &str, records: &[(Arc<Host>, Vec<u8>)]) {
    let world = Arc::clone(&operator.world);
    let at_home = |host: &Host| host.site.region == world.plan.home;
    let holder = |value| {
        let found = records.iter().find(|(_, record)| position_of(record, value).is_some());
        found.map(|(host, _)| host.id.0)
    };
    let Some(node) = holder(WRONG) else { return };
    let Some(right) = holder(RIGHT) else { return };
    let call = AdminCall::Comparisons { keys: true };
    let Ok(shown) = query::<Comparisons>(&world, &records[0].0, call).await else { return };
    let mut differing = shown.differing_replicas.iter();
    if let Some(found) = differing.find(|it| it.table == table && it.nodes().any(|id| id == node)) {
        let from =
            (!found.majority.contains(&right) || found.majority.contains(&node)).then_some(right);
        let request = ReplaceReplicaRequest { partition: found.partition, node, from };
        if operator.call(at_home, AdminCall::ReplaceReplica(request)).await.is_ok() {
            return world.journal.count(Event::ReplicaReplaced);
        }
    }
    // The caller tries again.
    let _ = operator
        .call(at_home, AdminCall::StartComparisons { table: Some(table.into()), run: None })
        .await;
    operator.pause(500, 2_000).await;
}

/// Compares everything in every region.
pub async fn check(world: &World) {
    if !world.plan.enables(Event::Comparison) && !world.plan.enables(Event::ReplicaDamaged) {
        return;
    }
    let hosts = Vec::from_iter(world.plan.all_regions().map(|it| world.hosts_of(it).remove(0)));
    let attempts = eventually(world);
    for host in &hosts {
        let start =
            || query_json(world, host, AdminCall::StartComparisons { table: None, run: None });
        while attempts.should_retry("comparisons", start().await.map(drop)).await {}
    }
    for host in &hosts {
        while attempts.should_retry("comparisons", check_results(world, host).await).await {}
    }
}

async fn check_results(world: &World, host: &Host) -> Result<(), String> {
    let comparisons =
        query::<Comparisons>(world, host, AdminCall::Comparisons { keys: true }).await?;
    for progress in &comparisons.regions {
        let unfinished = (progress.pending, progress.silent_nodes.len());
        expect_equal(&format!("{progress:?}"), unfinished, (0, 0))?;
    }
    expect_none("replicas differ", &comparisons.differing_replicas)?;
    expect_none("regions differ", &comparisons.differing_items)
}
