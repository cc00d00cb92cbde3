//! The tables that one batch or transaction can use now, and could not use after a loss.
//!
//! # Invariants
//!
//! - Tables that move in the same way are compared as one group, so the work is linear in the number of tables.
//!
//! Tested by `readiness/evidence_tests.rs`.

use crate::cluster_model::evidence::Table;
use crate::cluster_model::loss::Loss;
use crate::cluster_model::world::World;
use crate::cluster_model::write_path::Path;
use crate::health::format_table_names;
use crate::types::RouterStatus;
use std::collections::{BTreeMap, BTreeSet};

/// Where a router finds a table.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Placement<'e> {
    committed_in: &'e str,
    has_write_region: bool,
    is_in_current_region: bool,
    /// The regions in service that have it.
    regions: BTreeSet<&'e str>,
}

impl<'e> Placement<'e> {
    fn of(world: &World<'e>, current: Option<&str>, table: &Table<'e>, path: Path<'e>) -> Self {
        let mut regions = BTreeSet::from_iter(world.region_names());
        regions.retain(|it| world.is_up(it) && world.takes_traffic(it) && table.exists_in(it));
        Placement {
            committed_in: path.region,
            has_write_region: table.global.is_some_and(|global| global.write_region.is_some()),
            is_in_current_region: current.is_some_and(|region| table.exists_in(region)),
            regions,
        }
    }

    /// A router sends a batch to its current region, or to another that has all of its tables if that has none.
    fn shares_batches_with(&self, other: &Placement<'e>) -> bool {
        let have_common_region = self.is_in_current_region == other.is_in_current_region
            && !self.regions.is_disjoint(&other.regions);
        have_common_region || self.committed_in == other.committed_in
    }

    fn shares_transactions_with(&self, other: &Placement<'e>) -> bool {
        if self.has_write_region || other.has_write_region {
            return self.committed_in == other.committed_in;
        }
        self.shares_batches_with(other)
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Move<'e> {
    before: Placement<'e>,
    after: Placement<'e>,
}

/// One concern for each two groups of tables that the loss would separate for the clients of `router`, with their names.
pub(super) fn concerns<'e>(
    loss: &Loss<'e>,
    router: &RouterStatus,
) -> BTreeMap<String, BTreeSet<&'e str>> {
    let current_before = loss.before.target(router);
    let current_after = loss.marked.target(router);
    let mut groups: BTreeMap<Move<'e>, BTreeSet<&'e str>> = BTreeMap::new();
    for table in loss.before.cluster.application_tables() {
        // The outlook of a table that would not be served says so already.
        let Ok(before) = loss.before.write(router, table) else { continue };
        let Some(after) = loss.path_after(router, table) else { continue };
        let before = Placement::of(&loss.before, current_before, table, before);
        let after = Placement::of(&loss.marked, current_after, table, after);
        groups.entry(Move { before, after }).or_default().insert(table.name);
    }
    let mut concerns = BTreeMap::new();
    for (position, (one, tables)) in groups.iter().enumerate() {
        for (other, other_tables) in groups.iter().skip(position + 1) {
            let Some(consequence) = consequence(one, other) else { continue };
            let concern = format!(
                "{} would be served in {} and {} in {}, so {consequence}",
                format_table_names(tables),
                one.after.committed_in,
                format_table_names(other_tables),
                other.after.committed_in,
            );
            concerns.insert(concern, tables | other_tables);
        }
    }
    concerns
}

fn consequence<'e>(one: &Move<'e>, other: &Move<'e>) -> Option<&'static str> {
    if one.before.shares_batches_with(&other.before) && !one.after.shares_batches_with(&other.after)
    {
        return Some(
            "a batch or transaction that uses both would fail; give them replicas in the same regions",
        );
    }
    if one.before.shares_transactions_with(&other.before)
        && !one.after.shares_transactions_with(&other.after)
    {
        return Some(
            "a transaction that uses both would fail; give them the same replicas and the same write region",
        );
    }
    None
}
