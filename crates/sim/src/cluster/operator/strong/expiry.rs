//! Disables the time to live of [`SESSIONS`] while its leaders miss the change. `workload::expiry` checks the deletes.

use crate::cluster::faults::targeted::TargetedFaults;
use crate::cluster::hosts::host::Host;
use crate::cluster::operator::session::Session;
use crate::cluster::record::changes::EXPIRES;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::tables::SESSIONS;
use meridian_wire::Operation;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The mode of the table must not change meanwhile.
pub(super) async fn disable(operator: &mut Session, targeted: &TargetedFaults) {
    let world = Arc::clone(&operator.world);
    if !world.is_fault_phase.load(Relaxed) {
        return;
    }
    let table = world.table(world.placement.keeper.load(Relaxed), SESSIONS).map(|it| it.id);
    let leads = |host: &Host| {
        let mut replicas =
            host.node().into_iter().flat_map(|node| node.context.hosting.partitions());
        replicas.any(|it| Some(it.spec.table) == table && it.group.leader_term().is_some())
    };
    if world.fault_lock.try_read().is_ok() {
        for host in world.hosts_where(leads) {
            targeted.begin_full_stall(&world, &host);
        }
    }
    world.journal.event(Event::ExpiryDisabled, SESSIONS);
    let mut client = Client::new(&world, Route::Holder(SESSIONS));
    let specification = json!({"Enabled": false, "AttributeName": EXPIRES});
    let update = json!({"TableName": SESSIONS, "TimeToLiveSpecification": specification});
    let describe = json!({"TableName": SESSIONS});
    loop {
        let described =
            client.attempt(Operation::DescribeTimeToLive, &describe).await.unwrap_or_default();
        let status = &described["TimeToLiveDescription"]["TimeToLiveStatus"];
        if status == "DISABLED" {
            break;
        }
        if status == "ENABLED" {
            // The next description shows whether it took effect.
            let _ = client.attempt(Operation::UpdateTimeToLive, &update).await;
        }
        operator.wait(format!("the time to live of {SESSIONS} is {status}")).await;
    }
    world.journal.note(format_args!("the time to live of {SESSIONS} is disabled"));
    if world.placement.is_strong.load(Relaxed) {
        world.placement.expiry_disabled_ms.get_or_init(|| world.journal.true_time_ms());
    }
}
