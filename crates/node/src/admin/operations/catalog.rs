//! Collects the operations that this node can derive from its control states.

use super::entry::Entry;
use super::{jobs, members, tables};
use crate::node::Node;

/// All but the operations on regions, whose progress has to be requested from their executors.
pub(super) fn entries(node: &Node) -> Vec<Entry> {
    let (global, state) = (node.control.global_state(), node.control.region_state());
    let level = node.feature_level();
    let mut entries = members::of_nodes(node, &state);
    entries.extend(members::of_replicas(node, &global));
    entries
        .extend(state.tables().values().flat_map(|table| tables::of_table(&state, level, table)));
    entries.extend(jobs::of_jobs(&state, level));
    entries
}
