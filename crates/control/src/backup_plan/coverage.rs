//! Finds the parts of a plan that have no effect in one region.
//!
//! Tables and tags are local to a region, so a selector is unused only if every region reports it.
//!
//! Tested by `backup_plan/tests/coverage.rs`.

use super::{Plan, Planning};
use crate::region::TableRecord;
use crate::table::TableStatus;
use crate::table_selector::matches;
use std::collections::BTreeSet;

/// A part of a backup plan that has no effect, or a table that the plan no longer protects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CoverageProblem {
    /// An entry of `tables` selects no table.
    UnmatchedTable,
    /// The plan's `tags` select no table.
    UnmatchedTags,
    /// An entry of `exclude` matches neither a table nor a backup.
    UnmatchedExclusion,
    /// The plan's `region` has no nodes, as after its removal.
    EmptyRegion,
    /// The plan's `region` has none of the selected tables.
    UnusedRegion,
    /// The plan's `region` has no replica of a selected global table.
    MissingReplica,
    /// A plan with tags backed up this table, or an earlier table of its name, and no plan does now.
    UntaggedTable,
    /// The plan no longer selects this table, so its backups do not expire.
    DeselectedTable,
}

impl Planning<'_> {
    /// Each coverage problem of a plan, with the entry, region or table that it concerns.
    pub fn coverage_problems(&self, plan: &Plan) -> Vec<(CoverageProblem, String)> {
        [self.unmatched_entries(plan), self.region_problems(plan), self.deselected_tables(plan)]
            .concat()
    }

    fn unmatched_entries(&self, plan: &Plan) -> Vec<(CoverageProblem, String)> {
        let settings = &plan.settings;
        // A table that is being created or restored will be backed up.
        let exists = |table: &&TableRecord| {
            table.is_visible() && !table.is_scratch() && table.status != TableStatus::Deleting
        };
        let tables = Vec::from_iter(self.region.tables().values().map(|it| &**it).filter(exists));
        let mut names = BTreeSet::from_iter(tables.iter().map(|table| &table.name));

        let selector = settings.selector();
        let candidates =
            tables.iter().map(|it| (it.name.as_str(), selector.selects_tags(&it.own.tags)));
        let candidates = Vec::from_iter(candidates);
        let patterns = selector.unmatched_patterns(&candidates);
        let mut problems =
            Vec::from_iter(patterns.into_iter().map(|it| (CoverageProblem::UnmatchedTable, it)));
        problems.extend(
            selector.unmatched_tags(&candidates).map(|it| (CoverageProblem::UnmatchedTags, it)),
        );
        names.extend(self.backed_up_names(plan));
        for entry in &settings.exclude {
            if !names.iter().any(|name| matches(entry, name)) {
                problems.push((CoverageProblem::UnmatchedExclusion, entry.clone()));
            }
        }
        problems
    }

    fn region_problems(&self, plan: &Plan) -> Vec<(CoverageProblem, String)> {
        let Some(region) = &plan.settings.region else { return Vec::new() };
        if self.global.nodes_of(region).next().is_none() {
            return vec![(CoverageProblem::EmptyRegion, region.clone())];
        }
        let is_in_plan_region = |table: &TableRecord| match &table.global {
            Some(global) => global.replicas.contains_key(region),
            None => region == self.region.name(),
        };
        let missing = self
            .responsible_tables(plan)
            .filter(|it| it.global.is_some() && !is_in_plan_region(it));
        let mut problems =
            Vec::from_iter(missing.map(|it| (CoverageProblem::MissingReplica, it.name.clone())));
        if !self.selected_tables(plan).any(is_in_plan_region) {
            problems.push((CoverageProblem::UnusedRegion, region.clone()));
        }
        problems
    }

    fn deselected_tables(&self, plan: &Plan) -> Vec<(CoverageProblem, String)> {
        let backed_up = self.backed_up_names(plan);
        let has_other_plan = |table: &TableRecord| {
            self.global.backup_plans().values().any(|other| {
                other.id != plan.id
                    && !other.settings.schedules.is_empty()
                    && Self::is_selected(other, table)
            })
        };
        let problem = |table: &TableRecord| {
            let has_backups = !self.backups_of_plan(plan, table.id).is_empty();
            // A swap, or a new table of the same name, leaves the tags with the former table.
            let is_untagged = !plan.settings.tags.is_empty()
                && (has_backups || backed_up.contains(&table.name))
                && !has_other_plan(table);
            let problem = if is_untagged {
                CoverageProblem::UntaggedTable
            } else {
                CoverageProblem::DeselectedTable
            };
            (is_untagged || has_backups).then(|| (problem, table.name.clone()))
        };
        let is_unlisted = |table: &&TableRecord| {
            !Self::is_selected(plan, table) && !plan.settings.selector().excludes(&table.name)
        };
        self.tables().filter(is_unlisted).filter_map(problem).collect()
    }

    /// The names that tables had when the plan took its existing backups.
    fn backed_up_names(&self, plan: &Plan) -> BTreeSet<&String> {
        let plan_backups =
            self.region.backups().filter(|it| it.run.is_some_and(|run| run.plan == plan.id));
        plan_backups.map(|backup| &backup.table_name).collect()
    }
}
