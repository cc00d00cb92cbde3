//! Isolates the leader of a partition, and checks that its strong reads reflect what its successor has acknowledged.
//!
//! A deposed leader believes that it leads for only a fraction of a second, which random clients rarely hit.

use crate::cluster::faults::links::Partition;
use crate::cluster::hosts::host::Host;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::tables::{self, REGISTERS, STRONG, value_of};
use crate::cluster::world::World;
use crate::random::Random;
use meridian_base::NodeId;
use meridian_runtime as rt;
use meridian_wire::Operation;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The probes begin shortly before a successor can be elected.
const FIRST_PROBE_DELAY: Duration = Duration::from_millis(500);
const PROBE_INTERVAL: Duration = Duration::from_millis(60);
const PROBES: usize = 10;

pub async fn inject(world: &Arc<World>, random: &mut Random) {
    let name = if world.plan.has_table(STRONG) { STRONG } else { REGISTERS };
    let Some(table) = world.table(world.plan.home, name) else { return };
    let leads = |host: &Host| {
        let mut replicas =
            host.node().into_iter().flat_map(|node| node.context.hosting.partitions());
        replicas.any(|it| it.spec.table == table.id && it.group.leader_term().is_some())
    };
    let Some(leader) = random.pick(&world.hosts_where(leads)).map(|host| host.id) else { return };
    world.journal.event(Event::LeaderIsolated, format_args!("node {leader}, which leads {name}"));
    let _partition = Partition::new(world, |from, to| from.id == leader || to.id == leader);
    let writers = world.hosts_where(|it| it.id != leader && it.site.region == world.plan.home);
    rt::sleep(FIRST_PROBE_DELAY).await;
    for _ in 0..PROBES {
        if let Some(writer) = random.pick(&writers).filter(|_| world.is_fault_phase.load(Relaxed)) {
            rt::spawn(probe(Arc::clone(world), name, writer.id, leader));
        }
        rt::sleep(PROBE_INTERVAL).await;
    }
    rt::sleep(random.millis(0, 3_000)).await;
}

/// Puts a new item through one node, and then reads it through another.
async fn probe(world: Arc<World>, table: &'static str, writer: NodeId, reader: NodeId) {
    let value = world.next_number();
    let key = format!("p{value}");
    let put = json!({"TableName": table, "Item": tables::item(&key, value)});
    if Client::new(&world, Route::Node(writer)).attempt(Operation::PutItem, &put).await.is_err() {
        return;
    }
    world.journal.count(Event::WriteAcknowledged);
    let get = json!({"TableName": table, "Key": tables::key(&key), "ConsistentRead": true});
    let read = Client::new(&world, Route::Node(reader)).attempt(Operation::GetItem, &get).await;
    if read.is_ok_and(|response| value_of(&response["Item"]) != Some(value)) {
        let detail = format!("node {reader} lacks {key} of {table} after its acknowledgement");
        world.journal.violation("linearizable", detail);
    }
}
