//! Evaluates the internal requests of background tasks.

use super::{InternalRequest, Pipeline};
use meridian_partition::{Evaluated, PartitionError};
use meridian_runtime as rt;

/// How long a partition that is to be frozen or sealed refuses new transactions, unless the request is repeated.
const FREEZE_TIMEOUT_MS: u64 = 1_000;

impl Pipeline {
    pub(super) fn evaluate_internal_request(
        &mut self,
        order: InternalRequest,
        now_ms: u64,
    ) -> Result<Evaluated<bool>, PartitionError> {
        if matches!(order, InternalRequest::Generations(_) | InternalRequest::ForgetRegion(_)) {
            self.options.pacing.forget_announcements();
        }
        let evaluator = &mut self.options.evaluator;
        let sequence = match order {
            InternalRequest::StartConsumer(consumer) => evaluator.start_consumer(consumer),
            InternalRequest::Cursor(consumer, position) => {
                evaluator.advance_cursor(consumer, position)
            }
            InternalRequest::DropConsumer(consumer) => evaluator.drop_consumer(consumer),
            InternalRequest::Checkpoint(entry) => evaluator.record_checkpoint(entry),
            // The children of a sealed partition have inherited its marks already.
            InternalRequest::FenceJobs(_) | InternalRequest::KeepTombstones(_)
                if evaluator.marks().seal.is_some() =>
            {
                return Ok(Evaluated::WrongPartition);
            }
            InternalRequest::FenceJobs(fence) => evaluator.fence_jobs(fence),
            InternalRequest::KeepTombstones(keeps) => evaluator.keep_tombstones(keeps),
            InternalRequest::Acknowledge(region, closed) => evaluator.acknowledge(region, closed),
            InternalRequest::LogCommitTime => Some(evaluator.log_commit_time()),
            InternalRequest::Received(received) => evaluator.record_announcement(received),
            InternalRequest::Generations(next) => evaluator.advance_generations(next),
            InternalRequest::OverLink(it) if evaluator.admits(it.0) => {
                return self.evaluate_internal_request(it.1, now_ms);
            }
            InternalRequest::OverLink(_) => return Ok(Evaluated::Busy),
            InternalRequest::ForgetRegion(region) => evaluator.forget_region(region),
            InternalRequest::Freeze { epoch, target } => {
                evaluator.refuse_transactions(now_ms + FREEZE_TIMEOUT_MS);
                evaluator.freeze_writes(epoch, target)
            }
            InternalRequest::PrepareSplit { memory_bytes_max } => {
                evaluator.prepare_split(memory_bytes_max);
                None
            }
            InternalRequest::Seal(boundary, children) => {
                evaluator.refuse_transactions(now_ms + FREEZE_TIMEOUT_MS);
                evaluator.seal_for_split(*boundary, children)
            }
            InternalRequest::CancelSplit => {
                evaluator.cancel_split();
                None
            }
            InternalRequest::Thaw { epoch } => evaluator.thaw(epoch),
            InternalRequest::Trim(upto) => evaluator.trim(upto)?,
            InternalRequest::TimeToLive(setting) => evaluator.record_time_to_live(setting),
            InternalRequest::Expire(due) => {
                rt::planted!(
                    UnboundedExpiry,
                    for entry in &due {
                        evaluator.expire(vec![entry.clone()], now_ms)?;
                    }
                );
                evaluator.expire(due, now_ms)?
            }
            InternalRequest::Schedule(items) => evaluator.index_expiries(items)?,
            InternalRequest::DropTombstones { stones } => evaluator.drop_tombstones(&stones)?,
        };
        Ok(match sequence {
            Some(sequence) => Evaluated::Write { outcome: true, sequence },
            None => Evaluated::ReadOnly { outcome: false, after: evaluator.last_unapplied_batch() },
        })
    }
}
