//! Collects the operations that this node can derive from its control states.

use super::entry::Entry;
use super::{jobs, members, tables};
use crate::node::Node;

/// All operations except those on regions, whose progress has to be requested from their executors.
pub(super) fn entries(node: &Node) -> Vec<Entry> {
    let global = node.context.control.global_state();
    let state = node.context.control.region_state();
    let mut entries = members::node_entries(node, &state);
    entries.extend(members::replica_entries(node, &global));
    entries.extend(state.tables().values().flat_map(|table| tables::table_entries(&state, table)));
    entries.extend(jobs::job_entries(&state));
    entries
}
