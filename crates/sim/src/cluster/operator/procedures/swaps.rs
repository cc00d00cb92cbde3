//! Two regional tables whose names the operator exchanges, with the property `swaps`: each report is true, every
//! acknowledged write is in exactly one of the tables, and each table keeps its settings.
//!
//! An item of each table tells clients which one they have reached.

use super::queries::expect_equal;
use super::setting::Setting;
use super::settings;
use crate::cluster::operator::requests::{create_table, send_until_effective};
use crate::cluster::operator::session::{Session, decode};
use crate::cluster::properties::convergence::eventually;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Failure, Route, values};
use crate::cluster::workload::{Checks, Workload, tables};
use crate::cluster::world::World;
use futures_util::FutureExt;
use meridian_admin::backend::{AdminCall, AdminError};
use meridian_admin::types::Swapped;
use meridian_wire::Operation;
use serde_json::json;
use std::sync::Arc;

const PROPERTY: &str = "swaps";
pub(super) const NAMES: [&str; 2] = ["blue", "green"];
/// The key of the item that identifies a table. Its value is the index in [`NAMES`] of the table's original name.
const MARKER: &str = "marker";

pub const SWAPPED_TABLES: Workload = Workload {
    event: Event::SwappedTables,
    table: NAMES[0],
    weight: 2,
    set_up: |world| set_up(world).boxed(),
    run: |world| run(world).boxed(),
};

async fn set_up(world: Arc<World>) {
    let operator = Session::new(&world, NAMES[0]);
    let home = world.plan.home;
    let mut client = Client::new(&world, Route::Region(home));
    for (marker, name) in (0..).zip(NAMES) {
        create_table(&operator, tables::create(name)).await;
        let put = json!({"TableName": name, "Item": tables::item(MARKER, marker)});
        send_until_effective(&operator, &mut client, Operation::PutItem, put, || false).await;
        for setting in Setting::REGIONAL {
            let (operation, body) = setting.request(home, name, &setting.value(marker));
            send_until_effective(&operator, &mut client, operation, body, || false).await;
        }
    }
    for setting in Setting::SHARED {
        settings::enable(&operator, NAMES[0], setting).await;
    }
}

async fn run(world: Arc<World>) -> Checks {
    let (first, outcomes) = tokio::join!(biased; swap(&world), write(&world));
    Box::pin(async move {
        let attempts = eventually(&world);
        while attempts.should_retry(PROPERTY, check(&world, first, &outcomes).await).await {}
    })
}

/// Returns the marker of the table that has the first name, unless the outcome of a swap is unknown.
async fn swap(world: &Arc<World>) -> Option<u64> {
    let mut operator = Session::new(world, "swaps");
    let home = world.plan.home;
    let mut ids = [world.await_table(NAMES[0]).await.0, world.await_table(NAMES[1]).await.0];
    let mut first = Some(0);
    while operator.next_action(&[Event::TablesSwapped]).await.is_some() {
        let call = AdminCall::TableSwap { first: NAMES[0].into(), second: NAMES[1].into() };
        let result = operator.call(|host| host.site.region == home, call).await;
        let is_known = match &result {
            Ok(_) => true,
            Err(reason) => matches!(reason.error, Some(AdminError::Refused(_))),
        };
        first = first.filter(|_| is_known && !operator.was_interrupted);
        let Ok(response) = result else { continue };
        world.journal.count(Event::TablesSwapped);
        let reported = decode::<Swapped>(&response).tables;
        let reported = Vec::from_iter(reported.iter().filter_map(|it| it.id));
        ids.reverse();
        first = first.map(|marker| 1 - marker);
        if reported != ids && (first.is_some() || reported != [ids[1], ids[0]]) {
            world.journal.violation(PROPERTY, format!("{response} instead of the ids {ids:?}"));
        }
    }
    first
}

/// Returns the key of each put whose outcome is known, and whether it was applied. A retry could reach the other table.
async fn write(world: &Arc<World>) -> Vec<(String, bool)> {
    let mut client = Client::new(world, Route::Region(world.plan.home));
    let mut outcomes = Vec::new();
    while client.think(500).await {
        let name = NAMES[client.random.index(NAMES.len())];
        let value = world.next_number();
        let key = format!("w{value}");
        let body = json!({"TableName": name, "Item": tables::item(&key, value)});
        let result = client.attempt(Operation::PutItem, &body).await;
        // Both names exist at every moment.
        client.expect_no_rejection(&format!("PutItem on {name}"), &result);
        outcomes.extend((result != Err(Failure::Unknown)).then_some((key, result.is_ok())));
    }
    outcomes
}

async fn check(
    world: &Arc<World>,
    first: Option<u64>,
    outcomes: &[(String, bool)],
) -> Result<(), String> {
    let home = world.plan.home;
    for host in world.hosts_of(home) {
        let mut client = Client::new(world, Route::Node(host.id));
        let mut contents = Vec::new();
        for name in NAMES {
            let items = client.scan(name, None).await;
            contents.push(values(&items.map_err(|reason| format!("Scan of {name}: {reason:?}"))?));
        }
        let markers = Vec::from_iter(contents.iter().filter_map(|it| it.get(MARKER).copied()));
        let first = first.or(markers.first().copied()).unwrap_or(0);
        expect_equal(
            &format!("the markers on node {}", host.id),
            &markers,
            &vec![first, 1 - first],
        )?;
        for (key, is_applied) in outcomes {
            let count = contents.iter().filter(|items| items.contains_key(key)).count();
            expect_equal(&format!("the tables with {key}"), count, usize::from(*is_applied))?;
        }
        for (name, marker) in NAMES.into_iter().zip(markers) {
            for setting in Setting::REGIONAL.into_iter().chain(Setting::SHARED) {
                let is_set = marker == 0 || Setting::REGIONAL.contains(&setting);
                let expected = if is_set { setting.value(marker) } else { json!(null) };
                let found = setting.read(&mut client, home, name).await;
                expect_equal(&format!("{setting:?} of {name}"), found, Ok(expected))?;
            }
        }
    }
    Ok(())
}
