//! Describes and cancels the conversion of a table to strong consistency, and its reversal.
//!
//! # Invariants
//!
//! - One command cancels either, and the regions' leaders complete the cancellation.
//! - The group that applies the command checks the point of no return: the global group for a conversion, and the
//!   keeper's region group for a reversal.
//! - After a cancelled reversal, a region has joined only once the leaders confirm its voters.
//!
//! Tested by `cluster_tests/strong/changes.rs` of `meridian-node`.

use crate::context::Replication;
use meridian_admin::backend::AdminError;
use meridian_base::{GroupId, TableId};
use meridian_control::feature_level::Feature;
use meridian_control::global::{self, GlobalState, StrongChange};
use meridian_control::region::{self, RegionState, StrongCommand, TableRecord};
use meridian_control::strong::{Phase, Strong};
use meridian_control::table::ReplicaStatus;
use meridian_replica::errors::{refused, unavailable};
use meridian_replica::health::observe::{Scope, observe_region};

const IS_STRONG: &str = "the table is strongly consistent; UpdateTable returns it to one region";
const HAS_LEFT: &str =
    "the table is leaving the other regions for good; convert it again afterwards";

/// A change of a table's consistency that is in progress, as one region sees it.
pub struct Conversion {
    /// If it cannot be cancelled, the reason.
    pub progress: String,
    pub is_cancellable: bool,
}

impl Conversion {
    pub fn of(table: &TableRecord, region: &str) -> Option<Conversion> {
        let global = table.global.as_ref().filter(|_| !table.is_witness())?;
        let (strong, name) = (global.strong.as_ref()?, &table.name);
        let failed = global.statuses().find(|(_, status)| *status == ReplicaStatus::CreationFailed);
        let (progress, is_cancellable) = match (&strong.phase, failed) {
            (Phase::Shared, Some((other, _))) => (
                format!(
                    "region {other} has another table named {name}, and joins once that is deleted"
                ),
                strong.is_converting,
            ),
            (Phase::Shared, None) if !global.is_changing_mode() => return None,
            (Phase::Shared, None) if strong.is_converting => {
                ("changing the members of its partitions".to_owned(), true)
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
        Some(Conversion { progress, is_cancellable })
    }
}

fn too_late(reason: &str) -> AdminError {
    AdminError::Refused(format!("the operation is past its point of no return: {reason}"))
}

impl Replication {
    /// Cancels the [`Conversion`] of a record, which must have shown it as cancellable.
    pub async fn cancel_conversion(&self, table: &TableRecord) -> Result<(), AdminError> {
        let strong = table.strong().ok_or_else(|| too_late(HAS_LEFT))?;
        if strong.phase != Phase::Shared {
            return self.cancel_reversal(table, strong).await;
        }
        match self.control.global(&command(table, strong, StrongChange::Cancel)).await {
            Ok(Err(global::Refusal::Strong)) => Err(too_late(IS_STRONG)),
            done => refused(done).map(drop),
        }
    }

    /// Whether the catalog's voters of a table may be reported as joined. A reversal removes voters from the groups
    /// but not from the catalogs, which lag after its cancellation.
    pub(super) async fn confirms_voters(
        &self,
        (global, state): (&GlobalState, &RegionState),
        table: TableId,
    ) -> bool {
        let Some(table) = state.table_by_id(table) else { return false };
        // While a region is missing, the table promises nothing, and its groups may have no leaders.
        let has_all_regions = table.global.as_ref().is_some_and(|shared| {
            shared.statuses().all(|(region, _)| global.nodes_of(region).next().is_some())
        });
        if !has_all_regions || table.strong().is_none_or(|strong| strong.round == 0) {
            return true;
        }
        let scope = Scope::Some(table.partitions.iter().copied().map(GroupId::Partition).collect());
        let seen = observe_region(self, &scope).await;
        table.partitions.iter().all(|id| {
            let both = state.partitions().get(id).zip(seen.groups.get(&GroupId::Partition(*id)));
            both.is_some_and(|(record, (_, observed))| {
                observed.configs.len() == 1 && observed.voters().iter().eq(&record.replicas.voters)
            })
        })
    }

    async fn cancel_reversal(
        &self,
        table: &TableRecord,
        strong: &Strong,
    ) -> Result<(), AdminError> {
        let global = self.confirmed_state_with(Feature::ConversionChanges).await?;
        // A group that shrinks after this check grows again, as in a conversion.
        let state = self.control.region_state();
        for id in &table.partitions {
            if id.is_cluster_wide() && self.is_regional(&state, *id).await {
                return Err(too_late(HAS_LEFT));
            }
        }
        let (since_ms, round) = (strong.since_ms, strong.round);
        let resume = StrongCommand::Resume { table: table.id, since_ms, round };
        match self.control.region(&region::Command::Strong(resume).derived_from(&global)).await {
            Ok(Err(region::Refusal::Replicated | region::Refusal::Stale)) => {
                return Err(unavailable(
                    "the table changed during the command, so nothing was cancelled; repeat the command",
                ));
            }
            done => refused(done)?,
        };
        // If this fails, the region's leader proposes it.
        let change = StrongChange::Resume { round: round.saturating_add(1) };
        let _ = self.control.global(&command(table, strong, change)).await;
        Ok(())
    }
}

fn command(table: &TableRecord, strong: &Strong, change: StrongChange) -> global::Command {
    let (name, since_ms) = (table.name.clone(), strong.since_ms);
    global::Command::Strong { name, table: table.id, since_ms, change }
}
