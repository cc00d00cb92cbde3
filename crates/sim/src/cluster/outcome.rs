//! The result of one run.

use crate::cluster::record::coverage::Coverage;
use crate::violation::Violation;
use std::collections::BTreeSet;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    pub seed: u64,
    /// Empty for a good run.
    pub violations: Vec<Violation>,
    /// The last faults, operator actions and warnings before the first violation.
    pub timeline: Vec<String>,
    /// The numbers of the steps that had begun by then.
    pub begun_steps: BTreeSet<usize>,
    /// A hash of all scheduling decisions and messages.
    pub trace_hash: u64,
    pub coverage: Coverage,
}

impl Outcome {
    pub fn violates(&self, property: &str) -> bool {
        self.violations.iter().any(|violation| violation.property == property)
    }
}
