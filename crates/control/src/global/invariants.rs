//! Asserts the invariants of the global state after a command, in debug builds only.
//!
//! The checks read only the tables that the command has changed, so they stay cheap in a cluster with many tables.

use super::{CommandResult, GlobalState, GlobalTable, RegionRecord, RegionStatus};

impl GlobalState {
    /// `before` is the state to which the command with this result was applied.
    pub(super) fn assert_transition(&self, before: &GlobalState, result: &CommandResult) {
        let mut tables = self.tables.changed_from(&before.tables);
        if result.is_err() {
            debug_assert!(tables.next().is_none(), "a refused command changed a table");
            debug_assert!(self.regions == before.regions, "a refused command changed a region");
            debug_assert!(self.nodes == before.nodes, "a refused command changed a node");
            return;
        }
        debug_assert!(self.feature_level >= before.feature_level, "the feature level decreased");
        debug_assert!(
            self.has_serving_region() || !before.has_serving_region(),
            "no region takes traffic"
        );
        for (name, old) in &before.regions {
            debug_assert!(self.regions.contains_key(name), "region {name} lost its record");
            if let Some(region) = self.regions.get(name) {
                assert_region(name, old, region);
            }
        }
        self.assert_nodes(before);
        tables.for_each(|table| assert_table(before, table));
    }

    fn has_serving_region(&self) -> bool {
        self.regions.values().any(RegionRecord::takes_traffic)
    }

    fn assert_nodes(&self, before: &GlobalState) {
        for (id, old) in &before.nodes {
            let node = self.nodes.get(id);
            debug_assert!(
                node.is_some_and(|node| node.incarnation() >= old.incarnation()),
                "node {id} lost its record, or its incarnation decreased"
            );
            debug_assert!(
                !old.state.is_removed() || node == Some(old),
                "removed node {id} changed"
            );
        }
    }
}

fn assert_region(name: &str, old: &RegionRecord, region: &RegionRecord) {
    debug_assert!(region.id.number == old.id.number, "the number of region {name} changed");
    debug_assert!(
        region.id.incarnation >= old.id.incarnation,
        "the incarnation of region {name} decreased"
    );
    debug_assert!(region.epoch >= old.epoch, "the epoch of region {name} decreased");
    debug_assert!(
        region.handover.epoch >= old.handover.epoch,
        "the handover epoch of region {name} decreased"
    );
    // Routers read only the records whose epoch has advanced.
    let needs_new_epoch = region.status != old.status
        || region.id != old.id
        || region.restored_ms != old.restored_ms
        || region.automatic_loss != old.automatic_loss;
    debug_assert!(
        !needs_new_epoch || region.epoch > old.epoch,
        "region {name} changed within one epoch"
    );
    debug_assert!(
        region.automatic_loss.is_none()
            || matches!(region.status, RegionStatus::Lost | RegionStatus::Recovering),
        "region {name} has an automatic loss, but is neither Lost nor Recovering"
    );
}

fn assert_table(before: &GlobalState, table: &GlobalTable) {
    let id = table.table;
    debug_assert!(
        before.tables.by_id(id).is_none_or(|old| table.version > old.version),
        "table {id} changed without a higher version"
    );
    debug_assert!(
        !table.former_write_regions.iter().any(|former| table.write_region.is(former)),
        "the write region of table {id} is also a former one"
    );
}
