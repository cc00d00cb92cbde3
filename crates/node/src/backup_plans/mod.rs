//! Carries out the backup plans in this node's region. `control::backup_plan` decides what is due.

pub(crate) mod protection;
pub(crate) mod restore_tests;
pub(crate) mod scheduler;
mod write_counts;

use crate::node::Node;
use meridian_base::Clock;

/// The term in which this node leads its region, provided that its clock has been found to agree with the others.
fn leading_term(node: &Node) -> Option<u64> {
    let term = node.region_term()?;
    (node.clock.is_sure() && !node.clock.is_wrong()).then_some(term)
}
