//! Splits every partition of a table, with the property `table-split`: a split that is reported as completed has
//! replaced every partition that the table had, and a repeated command reports it again instead of starting another.

use crate::cluster::hosts::host::Host;
use crate::cluster::operator::session::{Session, decode};
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use meridian_admin::backend::AdminCall;
use meridian_admin::types::{OperationState, TableSplit, TableSplitRequest};
use meridian_base::PartitionId;
use std::sync::Arc;

const PROPERTY: &str = "table-split";
/// A table with more is left alone, to keep a run short.
const PARTITIONS_MAX: usize = 4;

pub async fn run(world: Arc<World>) {
    let mut operator = Session::new(&world, "table splits");
    // A split that an earlier command may have begun covers only the partitions of its time.
    let mut is_settled = true;
    while operator.next_action(&[Event::TableSplit]).await.is_some() {
        let is_at_home = operator.dice.chance(600);
        let region = match is_at_home {
            true => world.plan.home,
            false => operator.dice.place(world.plan.regions().len()),
        };
        let Some(table) = world.table(region, world.plan.split_table) else { continue };
        if table.partitions.len() <= PARTITIONS_MAX {
            let before = Vec::from_iter(table.partitions.iter().copied().filter(|_| is_settled));
            is_settled &= split(&mut operator, region, &before).await.is_some();
        }
    }
}

/// Returns none unless an outcome was acknowledged. A split that outlasts the load must end by itself.
async fn split(operator: &mut Session, region: usize, before: &[PartitionId]) -> Option<()> {
    let (world, table) = (Arc::clone(&operator.world), operator.world.plan.split_table);
    let site = world.hosts_of(region).first()?.site;
    let is_inside = |host: &Host| host.site == site;
    let start = TableSplitRequest { table: table.to_owned(), ..TableSplitRequest::default() };
    let start_call = AdminCall::TableSplit(start.clone());
    let mut report: TableSplit = decode(&operator.call(is_inside, start_call.clone()).await.ok()?);
    world.journal.event(Event::TableSplit, format_args!("{table} in {site}"));
    let poll = TableSplitRequest {
        number: Some(report.number),
        table_id: report.table_id.clone(),
        ..start
    };
    let call =
        |acknowledge| AdminCall::TableSplit(TableSplitRequest { acknowledge, ..poll.clone() });
    while report.state == OperationState::Running {
        if *world.end_load.borrow() {
            return None;
        }
        match operator.call(is_inside, call(false)).await {
            Ok(response) => report = decode(&response),
            Err(why) => operator.wait(why).await,
        }
    }
    if report.state == OperationState::Completed {
        check(operator, is_inside, &report, before, start_call).await;
    }
    operator.call(is_inside, call(true)).await.ok().map(drop)
}

async fn check(
    operator: &mut Session,
    is_inside: impl Fn(&Host) -> bool + Copy,
    report: &TableSplit,
    before: &[PartitionId],
    repetition: AdminCall,
) {
    let world = Arc::clone(&operator.world);
    world.journal.count(Event::TableSplitCompleted);
    let nodes = world.hosts_where(is_inside).into_iter().filter_map(|host| host.node());
    let tables = nodes.filter_map(|node| node.catalog().table(world.plan.split_table).cloned());
    let tables = tables.filter(|table| Some(table.id.0.to_string()) == report.table_id);
    let mut informed = tables.filter(|table| {
        table
            .requested_split
            .as_ref()
            .is_some_and(|it| it.number == report.number && !it.is_running())
    });
    let routed = informed.next().map(|table| table.partitions.clone()).unwrap_or_default();
    let parents = report.splits.iter().map(|split| PartitionId(split.partition));
    let is_whole = parents.chain(before.iter().copied()).any(|id| routed.contains(&id));
    if is_whole || !report.pending.is_empty() {
        let detail = format!("{report:?}, but the partitions were {before:?} and are {routed:?}");
        return world.journal.violation(PROPERTY, detail);
    }
    // It is not acknowledged yet. After a swap, the repetition is about another table.
    if let Ok(response) = operator.call(is_inside, repetition).await
        && let repeated = decode::<TableSplit>(&response)
        && repeated.table_id == report.table_id
        && repeated != *report
    {
        world.journal.violation(PROPERTY, format!("{report:?} is repeated as {response}"));
    }
}
