//! Changes of tables, and restores with the property `restore`: a restored table holds exactly the
//! changes that were committed up to its time.

use crate::cluster::operator::requests::send_until_effective;
use crate::cluster::operator::session::{Session, decode};
use crate::cluster::operator::table_races;
use crate::cluster::plan::REGIONS;
use crate::cluster::properties::contents::{Contents, compare};
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Failure, Route, values};
use crate::cluster::workload::tables::{self, INDEX, SCRATCH};
use crate::cluster::world::World;
use meridian_admin::backend::{AdminCall, ArchivedSource, RestoreKind};
use meridian_admin::types::RestoreStarted;
use meridian_base::{Clock, TableId};
use meridian_control::region::ArchiveOwner;
use meridian_wire::Operation;
use serde_json::json;
use std::sync::Arc;

/// Changes [`SCRATCH`] at random. A request is repeated at most once. Whatever its outcome, the table must eventually
/// become stable.
pub async fn change(world: Arc<World>) {
    let mut operator = Session::new(&world, "tables");
    let home = world.plan.home;
    let mut client = Client::new(&world, Route::Region(home));
    let actions = [
        Event::TableDeleted,
        Event::ReplicaAdded,
        Event::ReplicaRemoved,
        Event::IndexAdded,
        Event::ReplicaReadded,
        Event::DeletionRaced,
    ];
    while let Some(action) = operator.next_action(&actions).await {
        if matches!(action, Event::ReplicaReadded | Event::DeletionRaced) {
            table_races::run(&mut operator, action).await;
            continue;
        }
        let table = world.table(home, SCRATCH);
        let other = REGIONS[world.plan.random_other_region(&mut operator.random)];
        let replicas =
            table.iter().flat_map(|table| &table.global).flat_map(|all| all.replicas.keys());
        let replica = replicas.into_iter().find(|region| *region != REGIONS[home]);
        let count = table
            .iter()
            .flat_map(|table| &table.global)
            .map(|all| all.replicas.len())
            .sum::<usize>();
        let has_index = table.as_ref().is_some_and(|table| table.index(INDEX).is_some());
        let update = Operation::UpdateTable;
        let (event, operation, body) = match (action, replica) {
            _ if table.is_none() => {
                (Event::TableCreated, Operation::CreateTable, tables::create(SCRATCH))
            }
            (Event::IndexAdded, _) if has_index => {
                (Event::IndexRemoved, update, tables::change_index(SCRATCH, false))
            }
            (Event::IndexAdded, _) => (action, update, tables::change_index(SCRATCH, true)),
            (Event::TableDeleted, None) => {
                (action, Operation::DeleteTable, json!({"TableName": SCRATCH}))
            }
            (Event::TableDeleted | Event::ReplicaRemoved, Some(region)) => {
                (Event::ReplicaRemoved, update, tables::change_replica(SCRATCH, region, false))
            }
            _ if count == world.plan.regions().len() => {
                (Event::ReplicaRemoved, update, tables::change_replica(SCRATCH, other, false))
            }
            _ => (Event::ReplicaAdded, update, tables::change_replica(SCRATCH, other, true)),
        };
        let replica_updates = body.get("ReplicaUpdates").map_or(String::new(), ToString::to_string);
        let mut result = client.attempt(operation, &body).await;
        if result == Err(Failure::Unknown) && operator.random.chance(600) {
            operator.pause(0, 2_000).await;
            result = client.attempt(operation, &body).await;
        }
        match result {
            Ok(_) => world.journal.event(event, format_args!("{SCRATCH} {replica_updates}")),
            Err(failure) => {
                world.journal.note(format_args!("not {event:?} {replica_updates}: {failure:?}"))
            }
        }
    }
}

/// Restores a table to recent times, compares each result with the history, and deletes it. Outside the home region
/// it must be a strong table.
pub async fn restore(world: Arc<World>, source: &'static str, region: usize) {
    let mut operator = Session::new(&world, source);
    let table = world.await_table(source).await;
    let mut client = Client::new(&world, Route::Region(region));
    while operator.next_action(&[Event::Restore]).await.is_some() {
        let name = format!("restored{}", world.next_number());
        let now_ms = world.hosts_of(region)[0].clock.now_ms();
        let at_ms =
            operator.random.chance(500).then(|| now_ms - operator.random.between(2_000, 10_000));
        let from = ArchivedSource {
            source: source.to_owned(),
            is_backup: false,
            cluster: None,
            region: None,
            vault: None,
        };
        let call = AdminCall::Restore {
            from,
            to: name.clone(),
            at_ms,
            kind: RestoreKind::DefaultSettings,
        };
        // If a failed call takes effect after all, the table only has to become active.
        let Ok(begun) = operator.call(|host| host.site.region == region, call).await else {
            continue;
        };
        let at_ms = decode::<RestoreStarted>(&begun).at_ms;
        check_restored(&operator, &mut client, table, region, &name, at_ms).await;
        operator.pause(0, 8_000).await;
    }
}

/// Whether the operator has asked to cancel the restore of a table, and that table is gone.
pub(super) fn was_restore_cancelled(world: &World, region: usize, name: &str) -> bool {
    world.was_cancellation_requested(&format!("restore/{}/{name}", REGIONS[region]))
        && is_gone(world, region, name)
}

pub(super) fn is_gone(world: &World, region: usize, name: &str) -> bool {
    world.hosts_of(region).iter().all(|host| host.is_ready()) && world.table(region, name).is_none()
}

/// Waits for a table that is being restored, compares it with the history of its source, and deletes it.
pub(super) async fn check_restored(
    operator: &Session,
    client: &mut Client,
    source: TableId,
    region: usize,
    name: &str,
    at_ms: u64,
) {
    let world = &operator.world;
    let restored = loop {
        if was_restore_cancelled(world, region, name) {
            return;
        }
        let is_filled = world.table(region, name).is_some_and(|table| table.serves());
        match if is_filled { client.scan(name, None).await.ok() } else { None } {
            Some(items) => break values(&items),
            None => operator.wait(format!("{name} is not restored")).await,
        }
    };
    world.journal.event(Event::Restore, format_args!("{name} has {} items", restored.len()));
    let expected = history_in(world, archiving_region(world, region, name), source, at_ms);
    if let Err(reason) = compare(world, source, &restored, &expected) {
        world.journal.violation("restore", format!("{name} as of {at_ms}: {reason}"));
    }
    delete_restored(operator, client, region, name).await;
}

pub(super) async fn delete_restored(
    operator: &Session,
    client: &mut Client,
    region: usize,
    name: &str,
) {
    let world = &operator.world;
    let body = json!({"TableName": name});
    send_until_effective(operator, client, Operation::DeleteTable, body, || {
        is_gone(world, region, name)
    })
    .await;
}

/// The contents of a table in the home region at a time.
pub(super) fn history_at(world: &World, table: TableId, at_ms: u64) -> Contents {
    history_in(world, world.plan.home, table, at_ms)
}

/// The region whose history a table was restored from. It is another one if the home region lacked writes at the time.
fn archiving_region(world: &World, region: usize, name: &str) -> usize {
    let table = world.table(region, name);
    let owner = table.and_then(|it| it.restore.as_ref()?.source.owner.clone());
    let owner = owner.and_then(|owner| {
        REGIONS.iter().position(|it| *it == ArchiveOwner::region_name(&owner.region))
    });
    owner.unwrap_or(world.plan.home)
}

fn history_in(world: &World, region: usize, table: TableId, at_ms: u64) -> Contents {
    let mut contents = Contents::new();
    let changes = world.changes.of(table).into_iter();
    for change in
        changes.filter(|change| change.site.region == region && change.effective_ms <= at_ms)
    {
        match change.value {
            Some(value) => contents.insert(change.key, value),
            None => contents.remove(&change.key),
        };
    }
    contents
}
