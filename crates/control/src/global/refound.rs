//! A global group that replaces one that lost its majority.
//!
//! # Invariants
//!
//! - Until the first command, [`Command::Refound`], a replica serves its last state of the previous group, and
//!   accepts no other command.
//! - No epoch, version, region number or revision that the previous group may have assigned is
//!   reused.
//!
//! Tested by `global/tests.rs`.

use super::{Command, CommandResult, Done, GlobalState, Refusal};
use crate::table::ReplicaStatus;
use serde::{Deserialize, Serialize};

/// The most changes that the previous group may have made to one record without its successor knowing.
const UNKNOWN_CHANGES_MAX: u64 = 1_000_000;
/// More entries than a group applies in a millisecond.
const REVISIONS_PER_MS: u64 = 1_000;
/// The most regions that the previous group may have added without its successor knowing.
const UNKNOWN_REGIONS_MAX: u16 = 16;

/// What a group has inherited from the groups that it replaces.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Predecessors {
    /// An upper bound of the revisions that those groups reached.
    pub(super) revision: u64,
    /// The region numbers up to this one may already be in use.
    pub(super) region_number: u16,
    /// True while the replica still serves the previous group's state, before `Refound` is applied.
    is_shown: bool,
}

impl Predecessors {
    pub(super) fn is_none(&self) -> bool {
        *self == Predecessors::default()
    }
}

impl GlobalState {
    /// What each replacement of the global group adds to the epoch of a region.
    pub const EPOCHS_PER_GROUP: u64 = UNKNOWN_CHANGES_MAX;

    /// Increases with every change, also across replacements of the group. The newest of several states has the highest.
    pub fn revision(&self) -> u64 {
        self.predecessors.revision.saturating_add(self.applied.0)
    }

    /// The state that a replica of the next group serves until it applies `Refound`.
    pub fn for_successor(&self) -> GlobalState {
        let mut next = self.clone();
        next.predecessors.revision = self.revision();
        next.predecessors.is_shown = true;
        next.applied = Default::default();
        next
    }

    /// The first command of the next group. Its revision also depends on the time, so that it exceeds that of a competing
    /// group, however often that group was replaced. Regions refuse the commands of a lower revision.
    pub fn refound_command(&self, now_ms: u64) -> Command {
        let mut state = Box::new(self.clone());
        let revision = &mut state.predecessors.revision;
        *revision = now_ms.saturating_mul(REVISIONS_PER_MS).max(*revision);
        Command::Refound { state }
    }

    /// Whether this is still the state of the previous group.
    pub fn is_predecessor(&self) -> bool {
        self.predecessors.is_shown
    }

    pub(super) fn refound(&mut self, state: &GlobalState) -> CommandResult {
        if self.cluster.is_some() && !self.is_predecessor() {
            return Err(Refusal::InitialisedOtherwise);
        }
        let applied = self.applied;
        *self = state.clone();
        self.applied = applied;
        self.silences.clear();
        let highest = self.regions.values().map(|region| region.id.number).max().unwrap_or(0);
        let highest = highest.max(self.predecessors.region_number);
        self.predecessors = Predecessors {
            revision: state.revision().saturating_add(UNKNOWN_CHANGES_MAX),
            region_number: highest.saturating_add(UNKNOWN_REGIONS_MAX),
            is_shown: false,
        };
        let rules = self.rules();
        for region in self.regions.values_mut() {
            region.epoch = region.epoch.saturating_add(UNKNOWN_CHANGES_MAX);
            if rules.has_handovers {
                region.handover.epoch = region.handover.epoch.saturating_add(UNKNOWN_CHANGES_MAX);
            }
        }
        let revision = self.revision();
        for name in self.tables.keys().cloned().collect::<Vec<_>>() {
            if let Some(table) = self.tables.get_mut(&name) {
                table.version = table.version.saturating_add(UNKNOWN_CHANGES_MAX);
                // If its removal was forgotten, a replica is created again, and must be backfilled again.
                for (name, region) in &self.regions {
                    if table.status_in(name) == Some(ReplicaStatus::Creating) {
                        table.generations.entry(region.id.number).and_modify(|it| *it = revision);
                    }
                }
            }
        }
        Ok(Done::Changed)
    }
}
