//! Splits every partition of a table, with the property `table-split`: a split that is reported as completed has
//! replaced every partition that the table had, and a repeated command reports it again instead of starting another.
//!
//! An outcome belongs to its table. If a swap diverts the repetition of a command to the other table, the next command
//! that reaches the first table receives that outcome instead of splitting it again.

use super::swaps;
use crate::cluster::hosts::host::Host;
use crate::cluster::operator::session::{Session, decode};
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use meridian_admin::backend::AdminCall;
use meridian_admin::types::{OperationState, TableSplit, TableSplitRequest};
use meridian_base::{PartitionId, TableId};
use std::collections::BTreeSet;
use std::sync::Arc;

const PROPERTY: &str = "table-split";
/// A table with more partitions is not split, to keep a run short.
const PARTITIONS_MAX: usize = 4;

pub async fn run(world: Arc<World>) {
    let mut operator = Session::new(&world, "table splits");
    // An earlier command may have begun a split, which applies only to the partitions that existed then.
    let mut is_settled = true;
    let mut unreported = Unreported::default();
    while operator.next_action(&[Event::TableSplit]).await.is_some() {
        let is_at_home = operator.random.chance(600);
        let region = match is_at_home {
            true => world.plan.home,
            false => operator.random.index(world.plan.regions().len()),
        };
        let Some(table) = world.table(region, world.plan.split_table) else { continue };
        if table.partitions.len() <= PARTITIONS_MAX {
            let starts_anew = is_settled && !unreported.tables.contains(&table.id);
            let before = Vec::from_iter(table.partitions.iter().copied().filter(|_| starts_anew));
            is_settled &= split(&mut operator, region, &before, &mut unreported).await.is_some();
        }
    }
}

/// The swapped tables in which a command may have begun a split whose outcome nobody has acknowledged.
#[derive(Default)]
struct Unreported {
    tables: BTreeSet<TableId>,
}

impl Unreported {
    /// Records a command that may have reached either of the swapped tables.
    fn add_swapped_tables(&mut self, world: &World) {
        let tables = swaps::NAMES.iter().filter_map(|name| world.table(world.plan.home, name));
        self.tables.extend(tables.map(|table| table.id));
    }

    fn acknowledge(&mut self, report: &TableSplit) {
        self.tables.retain(|id| Some(id.0.to_string()) != report.table_id);
    }
}

/// Returns none unless an outcome was acknowledged. A split that outlasts the load must end by itself.
async fn split(
    operator: &mut Session,
    region: usize,
    before: &[PartitionId],
    unreported: &mut Unreported,
) -> Option<()> {
    let world = Arc::clone(&operator.world);
    let table = operator.world.plan.split_table;
    let site = world.hosts_of(region).first()?.site;
    let is_inside = |host: &Host| host.site == site;
    let start = TableSplitRequest { table: table.to_owned(), ..TableSplitRequest::default() };
    let start_call = AdminCall::TableSplit(start.clone());
    let mut report: TableSplit = decode(&operator.call(is_inside, start_call.clone()).await.ok()?);
    if operator.was_interrupted {
        unreported.add_swapped_tables(&world);
    }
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
            Err(reason) => operator.wait(reason).await,
        }
    }
    if report.state == OperationState::Completed {
        check(operator, is_inside, &report, before, start_call, unreported).await;
    }
    operator.call(is_inside, call(true)).await.ok()?;
    unreported.acknowledge(&report);
    Some(())
}

async fn check(
    operator: &mut Session,
    is_inside: impl Fn(&Host) -> bool + Copy,
    report: &TableSplit,
    before: &[PartitionId],
    repetition: AdminCall,
    unreported: &mut Unreported,
) {
    let world = Arc::clone(&operator.world);
    world.journal.count(Event::TableSplitCompleted);
    let nodes = world.hosts_where(is_inside).into_iter().filter_map(|host| host.node());
    let tables =
        nodes.filter_map(|node| node.context.catalog().table(world.plan.split_table).cloned());
    let tables = tables.filter(|table| Some(table.id.0.to_string()) == report.table_id);
    let mut informed = tables.filter(|table| {
        table
            .requested_split
            .as_ref()
            .is_some_and(|it| it.number == report.number && !it.is_running())
    });
    let routed = informed.next().map(|table| table.partitions.clone()).unwrap_or_default();
    let parents = report.splits.iter().map(|split| PartitionId(split.partition));
    let has_unsplit_partition =
        parents.chain(before.iter().copied()).any(|id| routed.contains(&id));
    if has_unsplit_partition || !report.pending.is_empty() {
        let detail = format!("{report:?}, but the partitions were {before:?} and are {routed:?}");
        return world.journal.violation(PROPERTY, detail);
    }
    // The split is not acknowledged yet. After a swap, the repeated command applies to another table.
    let response = operator.call(is_inside, repetition).await.ok();
    let repeated = response.as_ref().map(decode::<TableSplit>);
    let repeated = repeated.filter(|it| it.table_id == report.table_id);
    if repeated.is_none() || operator.was_interrupted {
        unreported.add_swapped_tables(&world);
    }
    if let Some(repeated) = repeated.filter(|it| it != report) {
        world.journal.violation(PROPERTY, format!("{report:?} is repeated as {repeated:?}"));
    }
}
