//! Describes and cancels the conversion of a table to strong consistency, and its reversal.
//!
//! # Invariants
//!
//! - One command cancels either a conversion or a reversal, for all tables that change together, and the regions'
//!   leaders complete the cancellation.
//! - The group that applies the command checks the point of no return: the global group for a conversion, and the
//!   keeper's region group for a reversal.
//! - After a cancelled reversal, a region has joined only once the leaders confirm its voters.
//!
//! Tested by `cluster_tests/strong/changes.rs` of `meridian-node`.

use crate::context::Replication;
use meridian_admin::backend::AdminError;
use meridian_base::{GroupId, PartitionId, TableId};
use meridian_control::global::{self, GlobalState, StrongChange};
use meridian_control::planner::Observed;
use meridian_control::region::{self, RegionState, StrongCommand, TableRecord};
use meridian_control::strong::{Phase, Strong};
use meridian_control::table::{GlobalSnapshot, ReplicaStatus};
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_replica::health::observe::{Scope, observe_region};
use std::collections::BTreeSet;

const IS_STRONG: &str = "the table is strongly consistent; while it has a majority, UpdateTable returns it to one region";
const HAS_LEFT: &str =
    "the table is leaving the other regions for good; convert it again afterwards";

/// Whether a region has a learner that has caught up, and whose promotion would give it half of the voters. The two other
/// regions then have only one voter more than it, so none of the three has half.
fn waits_to_grow(global: &GlobalState, region: &str, observed: &Observed) -> bool {
    let Some(span) = &observed.span else { return false };
    let foreign = span.foreign_voters.iter().filter_map(|voter| global.nodes().get(voter));
    let others = BTreeSet::from_iter(foreign.map(|node| node.region.as_str()));
    observed.configs.len() == 1
        && others.len() == 2
        && !others.contains(region)
        && span.foreign_voters.len() == observed.voters().len() + 1
        && !observed.learners.is_disjoint(&observed.caught_up)
}

/// A change of a table's consistency that is in progress, as one region sees it.
pub struct Conversion {
    /// Describes the progress, or the reason why the change cannot be cancelled.
    pub progress: String,
    pub is_cancellable: bool,
}

impl Conversion {
    pub fn of(state: &RegionState, table: &TableRecord) -> Option<Conversion> {
        let region = state.name();
        let global = table.global.as_ref().filter(|_| !table.is_witness())?;
        let strong = global.strong.as_ref()?;
        let name = &table.name;
        let failed = global.statuses().find(|(_, status)| *status == ReplicaStatus::CreationFailed);
        let (progress, is_cancellable) = match (&strong.phase, failed) {
            (Phase::Shared, Some((other, _))) => (
                format!(
                    "region {other} has another table named {name}, and joins once that is deleted"
                ),
                strong.is_converting,
            ),
            (Phase::Shared, None) if !global.is_changing_consistency() => return None,
            (Phase::Shared, None) if strong.is_converting => {
                (describe_conversion(state, table, global, strong), true)
            }
            (Phase::Shared, None) => (
                format!(
                    "it waits for a region to join, and is past its point of no return: {IS_STRONG}"
                ),
                false,
            ),
            (Phase::Ending { keeper }, _) if strong.is_converting => (
                format!("the conversion was cancelled, and the table is returning to {keeper}"),
                false,
            ),
            (Phase::Ending { keeper }, _) if keeper == region => {
                ("moving its partitions into this region".to_owned(), true)
            }
            (Phase::Ending { keeper }, _) => (
                format!("the table is returning to one region: see convert/{keeper}/{name}"),
                false,
            ),
            (Phase::Ended { .. }, _) => {
                (format!("it is past its point of no return: {HAS_LEFT}"), false)
            }
            (Phase::Abandoned, _) => ("the table is being deleted".to_owned(), false),
        };
        let others = state.changing_together(table).into_iter().skip(1);
        let others = Vec::from_iter(others.map(|other| other.name.as_str()));
        if others.is_empty() {
            return Some(Conversion { progress, is_cancellable });
        }
        let progress = format!("{progress}; it changes together with {}", others.join(", "));
        Some(Conversion { progress, is_cancellable })
    }
}

fn describe_conversion(
    state: &RegionState,
    table: &TableRecord,
    global: &GlobalSnapshot,
    strong: &Strong,
) -> String {
    let total = table.partitions.len();
    if strong.partitions.is_empty() {
        let ready = table.partitions.iter().filter(|id| id.is_cluster_wide()).count();
        return format!("{ready} of {total} partitions are ready to be copied");
    }
    let records = table.partitions.iter().filter_map(|id| state.partitions().get(id));
    let copied = records.filter(|it| !it.replicas.voters.is_empty()).count();
    if copied < total {
        return format!("{copied} of {total} partitions are copied to {}", state.name());
    }
    let joining = global.statuses().filter(|(_, status)| *status == ReplicaStatus::Creating);
    let joining = Vec::from_iter(joining.map(|(region, _)| region));
    format!("adding replicas in {}", joining.join(", "))
}

fn too_late_error(reason: &str) -> AdminError {
    AdminError::Refused(format!("the operation is past its point of no return: {reason}"))
}

impl Replication {
    /// Cancels the [`Conversion`] of a record, which must have shown it as cancellable.
    pub async fn cancel_conversion(&self, table: &TableRecord) -> Result<(), AdminError> {
        let strong = table.strong().ok_or_else(|| too_late_error(HAS_LEFT))?;
        if strong.phase != Phase::Shared {
            return self.cancel_reversal(table, strong).await;
        }
        match self.node.control.global(&command(table, strong, StrongChange::Cancel)).await {
            Ok(Err(global::Refusal::Strong)) => Err(too_late_error(IS_STRONG)),
            done => admin_result(done).map(drop),
        }
    }

    /// Whether the catalog's voters of a table, and of those converted together with it, may be reported as joined. A
    /// reversal removes voters from the groups but not from the catalogs, which lag after its cancellation.
    pub(super) async fn confirms_voters(
        &self,
        global: &GlobalState,
        state: &RegionState,
        table: TableId,
    ) -> bool {
        let Some(table) = state.table_by_id(table) else { return false };
        // While a region is missing, the table gives no availability guarantee, and its groups may have no leaders.
        let has_all_regions =
            table.global.as_ref().is_some_and(|shared| global.has_all_regions(shared));
        if !has_all_regions || table.strong().is_none_or(|strong| strong.round == 0) {
            return true;
        }
        let mut partitions = Vec::new();
        for member in state.changing_together(table) {
            partitions.extend(member.strong_partitions());
        }
        let scope = Scope::Some(partitions.iter().copied().map(GroupId::Partition).collect());
        let seen = observe_region(&self.node, &scope).await;
        partitions.into_iter().all(|id| {
            let both = state.partitions().get(&id).zip(seen.groups.get(&GroupId::Partition(id)));
            both.is_some_and(|(record, (_, observed))| {
                observed.configs.len() == 1 && observed.voters().iter().eq(&record.replicas.voters)
            })
        })
    }

    /// The partitions that this region is joining again, and in which its next voter needs one of another region. A node
    /// that is down or full there must not keep this region from becoming Active.
    pub(super) async fn partitions_waiting_to_grow(
        &self,
        global: &GlobalState,
        state: &RegionState,
    ) -> BTreeSet<PartitionId> {
        let mut growing = Vec::new();
        for (_, shared, strong) in global.strong_tables() {
            let is_rejoining = strong.phase == Phase::Shared
                && !strong.is_converting
                && shared.status_in(state.name()) == Some(ReplicaStatus::Creating);
            let Some(table) = state.table_by_id(shared.table).filter(|_| is_rejoining) else {
                continue;
            };
            for id in table.strong_partitions() {
                let record = state.partitions().get(&id);
                if record.is_some_and(|it| !it.replicas.learners.is_empty()) {
                    growing.push(id);
                }
            }
        }
        if growing.is_empty() {
            return BTreeSet::new();
        }
        let scope = Scope::Some(growing.iter().copied().map(GroupId::Partition).collect());
        let seen = observe_region(&self.node, &scope).await;
        let is_waiting = |id: &PartitionId| {
            let report = seen.groups.get(&GroupId::Partition(*id));
            report.is_some_and(|(_, observed)| waits_to_grow(global, state.name(), observed))
        };
        growing.into_iter().filter(is_waiting).collect()
    }

    async fn cancel_reversal(
        &self,
        table: &TableRecord,
        strong: &Strong,
    ) -> Result<(), AdminError> {
        let global = self.confirmed_state().await?;
        // A group that shrinks after this check grows again, as in a conversion.
        let state = self.node.control.region_state();
        let members = state.changing_together(table);
        let mut partitions = Vec::new();
        for member in &members {
            partitions.extend(member.partitions.iter().copied());
        }
        for id in partitions {
            if id.is_cluster_wide() && self.is_regional(&state, id).await {
                return Err(too_late_error(HAS_LEFT));
            }
        }
        let since_ms = strong.since_ms;
        let round = strong.round;
        let resume = StrongCommand::Resume { table: table.id, since_ms, round };
        match self.node.control.region(&region::Command::Strong(resume).derived_from(&global)).await
        {
            Ok(Err(region::Refusal::Replicated | region::Refusal::Stale)) => {
                return Err(unavailable_error(
                    "the table changed during the command, so nothing was cancelled; repeat the command",
                ));
            }
            done => admin_result(done)?,
        };
        let mut commands = Vec::new();
        for member in members {
            let Some(strong) = member.strong() else { continue };
            let change = StrongChange::Resume { round: strong.round.saturating_add(1) };
            commands.push(command(member, strong, change));
        }
        // If this fails, the region's leader proposes the same changes.
        let _ = self.node.control.global(&atomically(commands)).await;
        Ok(())
    }
}

/// Combines commands into one that applies all of them or none.
pub(super) fn atomically(commands: Vec<global::Command>) -> global::Command {
    match <[global::Command; 1]>::try_from(commands) {
        Ok([command]) => command,
        Err(commands) => global::Command::If { expected: Vec::new(), commands },
    }
}

pub(super) fn command(
    table: &TableRecord,
    strong: &Strong,
    change: StrongChange,
) -> global::Command {
    let name = table.name.clone();
    let since_ms = strong.since_ms;
    global::Command::Strong { name, table: table.id, since_ms, change }
}
