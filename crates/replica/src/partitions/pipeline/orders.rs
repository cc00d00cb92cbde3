//! Evaluates the decisions that no client asks for.

use super::{Order, Pipeline};
use meridian_partition::{Evaluated, PartitionError};

/// How long a partition that is to be frozen or sealed turns new transactions away before it is asked again.
const FREEZE_TIMEOUT_MS: u64 = 1_000;

impl Pipeline {
    pub(super) fn order(
        &mut self,
        order: Order,
        now_ms: u64,
    ) -> Result<Evaluated<bool>, PartitionError> {
        let evaluator = &mut self.options.evaluator;
        let sequence = match order {
            Order::StartConsumer(reader) => evaluator.start_consumer(reader),
            Order::Cursor(reader, position) => evaluator.cursor(reader, position),
            Order::DropConsumer(reader) => evaluator.drop_consumer(reader),
            Order::Checkpoint(entry) => evaluator.checkpoint(entry),
            // The children of a sealed partition have inherited its fences already.
            Order::FenceJobs(_) if evaluator.marks().seal.is_some() => {
                return Ok(Evaluated::Elsewhere);
            }
            Order::FenceJobs(fence) => evaluator.fence_jobs(fence),
            Order::KeepTombstones(keeps) => evaluator.keep_tombstones(keeps),
            Order::Acknowledge(region, closed) => evaluator.acknowledge(region, closed),
            Order::RemoveSources { removed, remaining } => {
                evaluator.remove_sources(removed, remaining)
            }
            Order::LogCommitTime => Some(evaluator.log_commit_time()),
            Order::Received(received) => evaluator.received(received),
            Order::Generations(next) => evaluator.advance_generations(next),
            Order::OverLink(it) if evaluator.admits(it.0) => return self.order(it.1, now_ms),
            Order::OverLink(_) => return Ok(Evaluated::Busy),
            Order::ForgetRegion(region) => evaluator.forget_region(region),
            Order::Freeze { epoch, target } => {
                evaluator.refuse_transactions(now_ms + FREEZE_TIMEOUT_MS);
                evaluator.freeze_for(epoch, target)
            }
            Order::PrepareSplit { memory_bytes_max } => {
                evaluator.prepare_split(memory_bytes_max);
                None
            }
            Order::Seal(boundary, children) => {
                evaluator.refuse_transactions(now_ms + FREEZE_TIMEOUT_MS);
                evaluator.seal_for_split(*boundary, children)
            }
            Order::CancelSplit => {
                evaluator.cancel_split();
                None
            }
            Order::Thaw { epoch } => evaluator.thaw(epoch),
            Order::Trim(upto) => evaluator.trim(upto)?,
            Order::Expire(due) => evaluator.expire(due, now_ms)?,
            Order::Schedule(items) => evaluator.schedule(items)?,
            Order::DropTombstones { stones, stores_limits } => {
                evaluator.drop_tombstones(&stones, stores_limits)?
            }
        };
        Ok(match sequence {
            Some(sequence) => Evaluated::Write { outcome: true, sequence },
            None => Evaluated::Answer { outcome: false, after: evaluator.pending() },
        })
    }
}
