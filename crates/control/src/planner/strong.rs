//! Plans a region's steps in the conversion of a strong table, and in its reversal. The planner and the leaders of
//! the partitions change the groups' members.
//!
//! # Invariants
//!
//! - A region deletes its copy only in the phase `Ended`, which the keeper reports once no group has a member
//!   elsewhere.
//! - A region reports that it has joined a table only once it has joined all that are converted together with it.
//! - A catalog shows time to live as disabled only once no leader of a strong partition can expire an item.
//! - Where a catalog is ahead of the global state, whose group was replaced, the catalog wins.
//!
//! Tested by `planner/strong_tests.rs`.

use super::replicas::{ReadyReplicas, ReplicaStep, follow};
use crate::global::{self, GlobalState, GlobalTable, StrongChange};
use crate::region::{self, RegionState, StrongCommand, TableRecord};
use crate::strong::{Phase, Strong, StrongPartition};
use crate::table::{GlobalSnapshot, ReplicaStatus, TableStatus};
use meridian_base::PartitionId;

pub(super) fn steps(
    global: &GlobalState,
    state: &RegionState,
    ready_replicas: &ReadyReplicas,
    now_ms: u64,
) -> Vec<ReplicaStep> {
    let recorded = global.strong_tables().filter_map(|(name, table, strong)| {
        let status = table.status_in(state.name())?;
        let local_view = LocalView { global, state, name, table, strong, status, now_ms };
        match state.table_by_id(table.table) {
            None => local_view.step_without_copy(),
            Some(local) if local.status == TableStatus::Deleting => None,
            Some(local) => local_view.step_with_copy(local, ready_replicas),
        }
    });
    recorded
        .chain(state.tables().values().filter_map(|local| restore_missing_record(global, local)))
        .collect()
}

/// Records a strong table again that the global state lacks.
fn restore_missing_record(global: &GlobalState, local: &TableRecord) -> Option<ReplicaStep> {
    let (strong, snapshot) = local.strong().zip(local.global.as_ref())?;
    if local.is_witness()
        || local.status == TableStatus::Deleting
        || global.tables().contains_key(&local.name)
    {
        return None;
    }
    let change = StrongChange::Record {
        definition: Box::new(local.definition.clone()),
        replicas: snapshot.replicas.clone(),
        strong: Box::new(strong.clone()),
    };
    let name = local.name.clone();
    let since_ms = strong.since_ms;
    Some(ReplicaStep::Global(global::Command::Strong { name, table: local.id, since_ms, change }))
}

/// A strong table as seen from one of its regions.
struct LocalView<'s> {
    global: &'s GlobalState,
    state: &'s RegionState,
    name: &'s str,
    table: &'s GlobalTable,
    strong: &'s Strong,
    status: ReplicaStatus,
    now_ms: u64,
}

impl LocalView<'_> {
    fn region(&self) -> String {
        self.state.name().to_owned()
    }

    fn report(&self, change: StrongChange) -> Option<ReplicaStep> {
        let name = self.name.to_owned();
        let table = self.table.table;
        let since_ms = self.strong.since_ms;
        Some(ReplicaStep::Global(global::Command::Strong { name, table, since_ms, change }))
    }

    fn report_ended(&self) -> Option<ReplicaStep> {
        let ended = Phase::Ended { keeper: self.region() };
        let is_new_phase = ended.follows(&self.strong.phase) && !self.strong.phase.is_ended();
        self.report(StrongChange::Advance(ended)).filter(|_| is_new_phase)
    }

    fn report_failed(&self) -> Option<ReplicaStep> {
        let failed = self.report(StrongChange::Failed { region: self.region() });
        failed.filter(|_| self.status == ReplicaStatus::Creating)
    }

    /// Whether the table was abandoned, or its groups have left this region for another.
    fn is_left_behind(&self) -> bool {
        self.strong.phase.is_ended() && !self.strong.admits(self.state.name())
    }

    /// Whether this region is the table's home and has not published the partitions, so that no region has joined yet.
    fn is_preparing(&self) -> bool {
        self.strong.partitions.is_empty() && self.strong.home == self.state.name()
    }

    fn step_without_copy(&self) -> Option<ReplicaStep> {
        let strong = self.strong;
        let region = self.state.name();
        if self.is_left_behind() {
            return self.report(StrongChange::Left { region: self.region() });
        }
        if self.is_preparing() {
            // The table was deleted before its region learned of the conversion.
            return self.report_ended();
        }
        let may_join =
            !strong.partitions.is_empty() && strong.admits(region) && !strong.phase.is_ended();
        if !may_join {
            return None;
        }
        let name = strong.name_in(region, self.name);
        if let Some(other) = self.state.tables().get(&name) {
            return self.report_failed().filter(|_| other.status != TableStatus::Deleting);
        }
        if self.status == ReplicaStatus::CreationFailed {
            return self.report(StrongChange::Retry { region: self.region() });
        }
        Some(ReplicaStep::Region(region::Command::Strong(StrongCommand::Join {
            name,
            table: self.table.table,
            definition: Box::new(strong.definition_in(region, &self.table.definition)),
            global: Box::new(self.table.snapshot()),
            created_ms: self.now_ms,
            map: None,
        })))
    }

    fn step_with_copy(
        &self,
        local: &TableRecord,
        ready_replicas: &ReadyReplicas,
    ) -> Option<ReplicaStep> {
        let strong = self.strong;
        let known = local.global.as_ref().and_then(|global| global.strong.as_ref());
        let Some(known) = known.filter(|known| known.since_ms == strong.since_ms) else {
            return self.step_with_other_copy(local, ready_replicas);
        };
        if known.round > strong.round {
            return self.report(StrongChange::Resume { round: known.round });
        }
        if !strong.follows(known) {
            let advance = self.report(StrongChange::Advance(known.phase.clone()));
            return advance.filter(|_| known.follows(strong));
        }
        if self.is_left_behind() {
            let leave = StrongCommand::Leave { table: local.id, since_ms: strong.since_ms };
            return Some(ReplicaStep::Region(region::Command::Strong(leave)));
        }
        let has_ids = has_cluster_wide_ids(local) && !local.has_split_in_progress();
        if strong.partitions.is_empty() && has_ids {
            let records = local.partitions.iter().filter_map(|id| self.state.partitions().get(id));
            let partitions =
                records.map(|it| StrongPartition { id: it.id, range: it.range.clone() });
            return self.report(StrongChange::Partitions(partitions.collect()));
        }
        if let Some(step) = self.follow(local, ready_replicas) {
            return Some(step);
        }
        if self.status == ReplicaStatus::Creating
            && has_ids
            && self.has_joined(local, ready_replicas)
            && self.has_joined_others(ready_replicas)
        {
            return self.report(StrongChange::Joined { region: self.region() });
        }
        let keeper = self.region();
        if strong.phase != (Phase::Ending { keeper: keeper.clone() })
            || !ready_replicas.regional.contains(&local.id)
            || local.definition.ttl != self.table.definition.ttl
        {
            return None;
        }
        // The catalog comes first, because the global record may be gone as soon as it has this phase.
        let ended = Some(Strong { phase: Phase::Ended { keeper }, ..strong.clone() });
        let global = Some(GlobalSnapshot { strong: ended.map(Box::new), ..self.table.snapshot() });
        Some(ReplicaStep::Region(region::Command::SetGlobal { table: local.id, global }))
    }

    /// The region has the table, but not this conversion of it.
    fn step_with_other_copy(
        &self,
        local: &TableRecord,
        ready_replicas: &ReadyReplicas,
    ) -> Option<ReplicaStep> {
        if self.is_left_behind() {
            self.report(StrongChange::Left { region: self.region() })
        } else if local.strong().is_some() {
            None
        } else if self.is_preparing() {
            self.follow(local, ready_replicas)
        } else if !self.strong.partitions.is_empty() && has_cluster_wide_ids(local) {
            // Only the end of a conversion leaves a regional table with such partitions.
            self.report_ended()
        } else {
            self.report_failed()
        }
    }

    fn follow(&self, local: &TableRecord, ready_replicas: &ReadyReplicas) -> Option<ReplicaStep> {
        let mut definition = self.strong.definition_in(self.state.name(), &self.table.definition);
        let has_stopped = ready_replicas.unexpiring.get(&local.id) == Some(&self.table.version);
        if definition.ttl.is_none() && !has_stopped {
            definition.ttl.clone_from(&local.definition.ttl);
        }
        follow(self.table, &definition, local, self.now_ms)
    }

    /// Whether the region has joined the tables that are converted together with this one.
    fn has_joined_others(&self, ready_replicas: &ReadyReplicas) -> bool {
        self.strong.together.iter().all(|id| {
            self.global.strong_table(*id).is_none()
                || self.state.table_by_id(*id).is_some_and(|local| {
                    has_cluster_wide_ids(local) && self.has_joined(local, ready_replicas)
                })
        })
    }

    fn has_joined(&self, local: &TableRecord, ready_replicas: &ReadyReplicas) -> bool {
        let wanted = self.global.voters_wanted(&self.table.snapshot(), self.state.name());
        let usable = self.state.nodes().values().filter(|node| node.state.takes_replicas()).count();
        let has_voters = |id: PartitionId| {
            let record = self.state.partitions().get(&id);
            let fewest =
                if ready_replicas.waiting_to_grow.contains(&id) { 1 } else { wanted.min(usable) };
            record.is_some_and(|it| (fewest..=wanted).contains(&it.replicas.voters.len()))
        };
        local.status == TableStatus::Active && local.strong_partitions().all(has_voters)
    }
}

fn has_cluster_wide_ids(table: &TableRecord) -> bool {
    table.partitions.iter().all(|id| id.is_cluster_wide())
}
