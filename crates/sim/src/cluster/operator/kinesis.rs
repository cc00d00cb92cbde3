//! The property `kinesis`: a destination receives every change that is made between its activation and the request to
//! disable it, by the time it is DISABLED, and nothing that was not committed.

use crate::cluster::hosts::kinesis::STREAM_ARN;
use crate::cluster::operator::jobs::retry_until_ok;
use crate::cluster::operator::session::Session;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::tables::ACCOUNTS;
use crate::cluster::world::World;
use meridian_control::region::KinesisStatus;
use meridian_wire::Operation;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

pub async fn run(world: Arc<World>) {
    if !world.plan.enables(Event::Kinesis) || world.plan.may_leave_home(ACCOUNTS) {
        return;
    }
    let mut operator = Session::new(&world, "kinesis");
    let table = world.await_table(ACCOUNTS).await;
    let mut client = Client::new(&world, Route::Ready(world.plan.home));
    let committed = || {
        let changes = world.changes.of(table).into_iter();
        BTreeSet::from_iter(changes.filter_map(|change| Some((change.key, change.value?))))
    };
    while world.is_fault_phase.load(Relaxed) {
        set_destination(&operator, &mut client, true).await;
        let first_value = world.next_number();
        operator.pause(3_000, 20_000).await;
        let mut expected = committed();
        expected.retain(|(_, value)| *value > first_value);
        set_destination(&operator, &mut client, false).await;
        let received = world.handlers.kinesis.received();
        if let Some((key, value)) = expected.difference(&received).next() {
            let history = world.changes.history(table, key);
            world.journal.violation("kinesis", format!("{key} = {value} is missing{history}"));
        }
        if let Some(record) = received.difference(&committed()).next() {
            world.journal.violation("kinesis", format!("{record:?} was not committed"));
        }
    }
}

/// Enables or disables the destination, and waits until its description says so.
async fn set_destination(operator: &Session, client: &mut Client, enables: bool) {
    let (operation, goal, transition) = match enables {
        true => (Operation::EnableKinesisStreamingDestination, "ACTIVE", "ENABLING"),
        false => (Operation::DisableKinesisStreamingDestination, "DISABLED", "DISABLING"),
    };
    let world = &operator.world;
    let table = json!({"TableName": ACCOUNTS});
    loop {
        let described = retry_until_ok(
            operator,
            client,
            Operation::DescribeKinesisStreamingDestination,
            &table,
        )
        .await;
        let status = &described["KinesisDataStreamDestinations"][0]["DestinationStatus"];
        // A node without a quorum may describe the status of an earlier round.
        let record = world.table(world.plan.home, ACCOUNTS);
        let actual =
            record.as_ref().and_then(|table| table.own.kinesis.as_ref()).map(|it| &it.status);
        let wanted = if enables { KinesisStatus::Active } else { KinesisStatus::Disabled };
        if status == goal && actual == Some(&wanted) {
            return;
        }
        if status != transition {
            let body = json!({"TableName": ACCOUNTS, "StreamArn": STREAM_ARN});
            let _ = client.attempt(operation, &body).await;
        }
        operator.wait(format!("the Kinesis destination is {status}, not {goal}")).await;
    }
}
