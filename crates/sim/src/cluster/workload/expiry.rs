//! Items that expire and are renewed, and the property `time-to-live`:
//!
//! - No item is deleted before the time in its current version.
//! - No delete overwrites a renewal that another region made before that time, unless that region was Lost.
//! - A healthy cluster deletes every expired item.
//! - A strong table deletes none once any node has described its time to live as disabled.

use crate::cluster::plan::{CLOCK_OFFSET_MS_MAX, WRONG_CLOCK_MS_MAX};
use crate::cluster::record::changes::{Change, EXPIRES};
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::Client;
use crate::cluster::workload::global::{WriteResult, send_puts};
use crate::cluster::workload::tables::{ITEMS, SESSIONS};
use crate::cluster::world::World;
use meridian_base::TableId;
use meridian_runtime as rt;
use meridian_wire::Operation;
use serde_json::json;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const PROPERTY: &str = "time-to-live";
/// Clients write a window of this many keys, which moves on by one key per step.
const WINDOW_KEYS: u64 = 8;
const WINDOW_STEP_MS: u64 = 500;
const LIFETIME_S_MAX: u64 = 4;
/// The lifetime of an item that outlasts the run.
const LONG_LIFETIME_S: u64 = 86_400;
/// The timeout includes the minute for which only the region that wrote an item may expire it.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(90);

/// Puts items that expire soon, late or never.
pub async fn write(mut client: Client, table: &str) -> Vec<WriteResult> {
    let mut outcomes = Vec::new();
    while client.think(1_000).await && client.world.is_fault_phase.load(Relaxed) {
        let journal = &client.world.journal;
        let random = &mut client.random;
        let key = format!("e{}", journal.elapsed_ms() / WINDOW_STEP_MS + random.below(WINDOW_KEYS));
        let value = client.world.next_number();
        let mut item = client.world.plan.sized_item(&key, value);
        if random.chance(900) {
            let lifetime_s = if random.chance(850) {
                random.between(0, LIFETIME_S_MAX)
            } else {
                LONG_LIFETIME_S
            };
            item[EXPIRES] = json!({"N": (journal.true_time_ms() / 1000 + lifetime_s).to_string()});
        }
        let body = json!({"TableName": table, "Item": item});
        outcomes.extend(
            send_puts(&mut client, Operation::PutItem, &body).await.map(|outcome| outcome(value)),
        );
    }
    outcomes
}

/// Waits until the expired items are deleted, and checks every such delete.
pub async fn check(world: &World) {
    let is_placed = world.plan.is_placed(SESSIONS);
    let of_sessions = if is_placed { Event::StrongItemExpired } else { Event::RegionalItemExpired };
    for (name, event) in [(ITEMS, Event::GlobalItemExpired), (SESSIONS, of_sessions)] {
        let table = world.await_table(name).await;
        if name == ITEMS || !world.journal.has_occurred(Event::ExpiryDisabled) {
            await_deletes(world, table).await;
        }
        let disabled_ms = world.placement.expiry_disabled_ms.get().filter(|_| name == SESSIONS);
        let changes = world.changes.of(table);
        for (index, delete) in
            changes.iter().enumerate().filter(|(_, it)| it.expired_at_ms.is_some())
        {
            world.journal.count(event);
            let checked = match disabled_ms.filter(|ms| delete.expired_at_ms > Some(**ms)) {
                Some(_) => Err("after its time to live was disabled".to_owned()),
                None => check_delete(world, &changes, index),
            };
            if let Err(reason) = checked {
                let Change { site, key, .. } = delete;
                let history = world.changes.history(table, &delete.key);
                world.journal.violation(
                    PROPERTY,
                    format!("{key} of {name} expired in {site} {reason}{history}"),
                );
            }
        }
    }
}

async fn await_deletes(world: &World, table: TableId) {
    let deadline = rt::now() + EXPIRY_TIMEOUT;
    let soon_ms = world.journal.true_time_ms() + LIFETIME_S_MAX * 1000;
    let is_due = |change: &Change| change.expires_ms.is_some_and(|ms| ms <= soon_ms);
    while let Some(left) = world.changes.winners(table).into_values().find(is_due) {
        if rt::now() >= deadline {
            let history = world.changes.history(table, &left.key);
            return world.journal.violation(PROPERTY, format!("{left:?} does not expire{history}"));
        }
        rt::sleep(Duration::from_secs(1)).await;
    }
}

fn check_delete(world: &World, changes: &[Change], index: usize) -> Result<(), String> {
    let delete = &changes[index];
    let item = changes[..index].iter().rfind(|it| it.site == delete.site && it.key == delete.key);
    let (item, due_ms) =
        item.and_then(|item| Some((item, item.expires_ms?))).ok_or("without an expiry time")?;

    let early = Duration::from_millis(due_ms.saturating_sub(delete.expired_at_ms.unwrap_or(0)));
    let offset_ms = if world.journal.has_occurred(Event::WrongClock) {
        WRONG_CLOCK_MS_MAX
    } else {
        CLOCK_OFFSET_MS_MAX
    };
    let lead = world.plan.regions().map(|region| world.plan.clock_lead(region)).max();
    if early > Duration::from_millis(offset_ms) + lead.unwrap_or_default() {
        return Err(format!("{early:?} early"));
    }

    let lost = world.ever_lost.lock().expect("the lock is not poisoned");
    let mut puts =
        changes.iter().filter(|it| it.key == delete.key && it.is_local && it.value.is_some());
    let renewal = puts.find(|put| {
        item.version < put.version
            && put.version < delete.version
            && put.version.hlc.ms() < due_ms
            && !lost.contains(&put.site.region)
    });
    renewal.map_or(Ok(()), |renewal| Err(format!("despite the renewal {renewal:?}")))
}
