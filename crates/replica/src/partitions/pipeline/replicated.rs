//! Evaluates the changes of other regions.

use super::Pipeline;
use meridian_base::{Change, Sequence};
use meridian_partition::{Evaluated, Link, PartitionError, Replicated};

impl Pipeline {
    pub(super) fn merge_replicated(
        &mut self,
        changes: Vec<Change>,
        late: bool,
        link: Option<Link>,
        now_ms: u64,
    ) -> Result<Evaluated<Vec<Replicated>>, PartitionError> {
        let mut outcomes = Vec::with_capacity(changes.len());
        let mut after: Option<Sequence> = None;
        for change in changes {
            match self.options.evaluator.evaluate_replicated_from(link, change, late, now_ms)? {
                Evaluated::Write { outcome, sequence } => {
                    outcomes.push(outcome);
                    after = after.max(Some(sequence));
                }
                Evaluated::ReadOnly { outcome, after: since } => {
                    outcomes.push(outcome);
                    after = after.max(since);
                }
                Evaluated::Frozen(freeze) => return Ok(Evaluated::Frozen(freeze)),
                Evaluated::WrongPartition => return Ok(Evaluated::WrongPartition),
                Evaluated::Busy => return Ok(Evaluated::Busy),
                Evaluated::OverLimit => return Ok(Evaluated::OverLimit),
            }
        }
        Ok(Evaluated::ReadOnly { outcome: outcomes, after })
    }
}
