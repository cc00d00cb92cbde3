//! Stores the recovery objectives, and decides which tables they select.
//!
//! # Invariants
//!
//! - As with backup plans, the tags of any replica select a global table in all regions. The copies of regional
//!   settings provide them, so a table keeps its objective while the region with the tags is down.
//!
//! Tested below.

use super::{CommandResult, Done, GlobalState, Refusal};
use crate::region::TableRecord;
use crate::table_selector::{ENTRIES_MAX, SELECTOR_BYTES_MAX, TableSelector, Tags};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const OBJECTIVES_MAX: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RecoveryObjective {
    pub tables: Vec<String>,
    pub tags: Tags,
    pub exclude: Vec<String>,
    pub rto_ms_max: Option<u64>,
    pub rpo_ms_max: Option<u64>,
}

impl RecoveryObjective {
    pub fn selector(&self) -> TableSelector<'_> {
        TableSelector { tables: &self.tables, tags: &self.tags, exclude: &self.exclude }
    }

    /// The size that [`SELECTOR_BYTES_MAX`] limits.
    pub fn selector_bytes(&self) -> usize {
        let names = self.tables.iter().chain(&self.exclude);
        names.chain(self.tags.keys()).chain(self.tags.values()).map(String::len).sum()
    }
}

impl GlobalState {
    pub fn objectives(&self) -> &BTreeMap<String, RecoveryObjective> {
        &self.objectives
    }

    /// Whether a selector's tags match a table of `region`, or its replica in another region.
    pub fn is_tagged(
        &self,
        selector: TableSelector<'_>,
        region: &str,
        table: &TableRecord,
    ) -> bool {
        let mut replicas = table.global.iter().flat_map(|global| global.replicas.keys());
        selector.selects_tags(&table.own.tags)
            || replicas.any(|other| {
                let tags = self.settings_copies.tags(table.id, other);
                other != region && tags.is_some_and(|tags| selector.selects_tags(tags))
            })
    }

    /// Refuses to extend an objective that differs in anything but its tables.
    pub(super) fn extend_objective(
        &mut self,
        name: &str,
        addition: &RecoveryObjective,
    ) -> CommandResult {
        let mut extended = addition.clone();
        if let Some(known) = self.objectives.get(name) {
            extended.tables.clone_from(&known.tables);
            if extended != *known {
                return Err(Refusal::StaleVersion { current: self.revision() });
            }
            let new = addition.tables.iter().filter(|table| !known.tables.contains(table));
            extended.tables.extend(new.cloned());
        }
        if extended.tables.len() > ENTRIES_MAX || extended.selector_bytes() > SELECTOR_BYTES_MAX {
            return Err(Refusal::LimitExceeded);
        }
        self.change_objective(name, Some(&extended))
    }

    pub(super) fn change_objective(
        &mut self,
        name: &str,
        objective: Option<&RecoveryObjective>,
    ) -> CommandResult {
        let Some(objective) = objective else {
            self.objectives.remove(name);
            return Ok(Done::Changed);
        };
        if !self.objectives.contains_key(name) && self.objectives.len() >= OBJECTIVES_MAX {
            return Err(Refusal::LimitExceeded);
        }
        self.objectives.insert(name.to_owned(), objective.clone());
        Ok(Done::Changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feature_level::FeatureLevel;
    use crate::global::Command;
    use crate::global::tests::Cluster;
    use crate::stored::Stored;

    fn set(name: &str, rto_ms: u64) -> Command {
        let objective = RecoveryObjective {
            tables: vec!["prod-*".to_owned()],
            tags: [("tier".to_owned(), "1".to_owned())].into(),
            exclude: vec!["prod-tmp".to_owned()],
            rto_ms_max: Some(rto_ms),
            rpo_ms_max: None,
        };
        Command::Objective { name: name.to_owned(), objective: Some(Box::new(objective)) }
    }

    fn remove(name: &str) -> Command {
        Command::Objective { name: name.to_owned(), objective: None }
    }

    #[test]
    fn objectives_are_bounded() {
        let mut cluster = Cluster::of(&["a"], 1);
        cluster.finalize(FeatureLevel::FLOOR);
        for number in 0..OBJECTIVES_MAX {
            cluster.done(set(&number.to_string(), 1));
        }
        assert_eq!(cluster.refused(set("more", 1)), Refusal::LimitExceeded);
        cluster.done(set("0", 2));
        assert_eq!(cluster.state.objectives()["0"].rto_ms_max, Some(2));
        cluster.done(remove("0"));
        cluster.done(set("more", 1));
    }

    #[test]
    fn objectives_outlast_a_snapshot_and_the_replacement_of_the_group() {
        let mut cluster = Cluster::of(&["a"], 1);
        cluster.finalize(FeatureLevel::FLOOR);
        cluster.done(set("gold", 5000));
        let stored = GlobalState::decode(&cluster.state.encode()).unwrap();
        let mut successor = Cluster { state: GlobalState::new() };
        successor.done(stored.refound_command(1));
        assert_eq!(successor.state.objectives()["gold"], cluster.state.objectives()["gold"]);
    }

    fn extend(table: &str, rto_ms: u64) -> Command {
        let objective = RecoveryObjective {
            tables: vec![table.to_owned()],
            rto_ms_max: Some(rto_ms),
            ..RecoveryObjective::default()
        };
        Command::ExtendObjective { name: "gold".to_owned(), objective: Box::new(objective) }
    }

    #[test]
    fn an_extension_keeps_the_tables_and_the_limits() {
        let mut cluster = Cluster::of(&["a"], 1);
        cluster.finalize(FeatureLevel::FLOOR);
        for table in ["one", "two", "one"] {
            cluster.done(extend(table, 1));
        }
        assert!(matches!(cluster.refused(extend("three", 2)), Refusal::StaleVersion { .. }));
        let largest = "x".repeat(SELECTOR_BYTES_MAX);
        assert_eq!(cluster.refused(extend(&largest, 1)), Refusal::LimitExceeded);
        assert_eq!(cluster.state.objectives()["gold"].tables, ["one", "two"]);
        let sample = include_bytes!("../../samples/extension-commands-1.bin");
        crate::tests::check("extension-commands-1", sample, &[extend("one", 1)]);
    }

    #[test]
    fn the_commands_match_their_sample() {
        let sample = include_bytes!("../../samples/objective-commands-1.bin");
        crate::tests::check("objective-commands-1", sample, &[set("gold", 5000), remove("gold")]);
    }
}
