//! Decides on which thread a replica reads a range: a page of items, or a page of its change log.
//!
//! The size of a page is unknown until it has been read. Each read is therefore tried in place with a small budget,
//! and is repeated as [long work](rt::long_work), after its admission as a scan, if it exceeds that budget.
//!
//! Tested below, and by `tests/operations/node/test_long_reads.py`.

use crate::admission::{Admission, Class};
use crate::refused::Refused;
use meridian_api::timing;
use meridian_base::limits::{SHORT_WORK_BYTES_MAX, SHORT_WORK_ITEMS_MAX};
use meridian_base::{Position, TableId};
use meridian_partition::{
    ChangeRecord, Page, PageRequest, PartitionSpec, ReadLimits, read, read_changes,
};
use meridian_runtime as rt;
use meridian_storage::{Engine, View};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A read within the budget that takes longer has skipped many deleted keys, or has waited for the disk.
const SHORT_READ_MAX: Duration = Duration::from_millis(5);
/// The most that one read of a stream returns, in bytes of stored records (AWS: 1 MB).
const STREAM_BYTES_MAX: usize = 1024 * 1024;

/// The range reads of one replica.
#[derive(Default)]
pub struct RangeReads {
    /// The last read within the budget was slow, so the next one leaves the serving threads too.
    is_slow: AtomicBool,
}

pub(crate) fn broken_replica_error(error: impl ToString) -> Refused {
    Refused::Broken(error.to_string())
}

impl RangeReads {
    /// Reads a page from one view. `open` may be called twice; no view stays open while the read waits.
    pub async fn page(
        &self,
        admission: &Admission,
        open: impl Fn() -> Result<Box<dyn View>, Refused>,
        spec: &PartitionSpec,
        request: &PageRequest,
    ) -> Result<Page, Refused> {
        let short =
            || read::short_page(open()?.as_ref(), spec, request).map_err(broken_replica_error);
        let long = || {
            let view = open();
            move || read::page(view?.as_ref(), spec, request).map_err(broken_replica_error)
        };
        self.read(admission, spec.table, short, long).await
    }

    /// Reads at most `limit` records of the change log.
    pub async fn changes(
        &self,
        admission: &Admission,
        engine: &dyn Engine,
        spec: &PartitionSpec,
        after: Position,
        end: Position,
        limit: usize,
    ) -> Result<Vec<ChangeRecord>, Refused> {
        let read = |records, bytes| {
            read_changes(engine, spec.partition, after, ReadLimits { records, bytes })
                .map_err(broken_replica_error)
        };
        let short = || {
            let page = read(limit.min(SHORT_WORK_ITEMS_MAX), SHORT_WORK_BYTES_MAX)?;
            Ok((page.upto >= end || page.records.len() == limit).then_some(page.records))
        };
        let long = || || Ok(read(limit, STREAM_BYTES_MAX)?.records);
        self.read(admission, spec.table, short, long).await
    }

    /// Tries `short`, and then `long`. `long` performs the steps that need locks shared with writes, and returns the
    /// rest of the read as a closure.
    async fn read<T: Send, L: FnOnce() -> Result<T, Refused> + Send>(
        &self,
        admission: &Admission,
        table: TableId,
        short: impl FnOnce() -> Result<Option<T>, Refused>,
        long: impl FnOnce() -> L,
    ) -> Result<T, Refused> {
        let was_slow = self.is_slow.load(Ordering::Relaxed);
        let timed = || {
            let (result, took) = time_read(short);
            if (took > SHORT_READ_MAX) != was_slow {
                self.is_slow.store(!was_slow, Ordering::Relaxed);
            }
            result
        };
        // Boxed, because every item request would otherwise carry these futures.
        let found = if was_slow { Box::pin(rt::long_work::run(timed)).await } else { timed() };
        if let Some(found) = found? {
            admission.note_small_page();
            return Ok(found);
        }
        Box::pin(async {
            let began = rt::now();
            let permit = admission.admit(Class::Scan, table, 1).await;
            metrics::histogram!("meridian_long_read_wait_seconds").record(began.elapsed());
            let _permit = permit.inspect_err(|_| rt::long_work::count_refusal())?;
            let prepare = || {
                let read = long();
                let began = rt::now();
                move || (read(), began)
            };
            let (result, began) = rt::long_work::run_at(admission.scan_priority(), prepare).await;
            timing::add(|phases| phases.disk += began.elapsed());
            result
        })
        .await
    }
}

/// Runs a read of the engine, and adds its duration to the current request. Also returns that duration.
pub(super) fn time_read<T>(read: impl FnOnce() -> T) -> (T, Duration) {
    let began = rt::now();
    let result = read();
    let took = began.elapsed();
    timing::add(|phases| phases.disk += took);
    (result, took)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    /// Succeeds only if the calling thread is not the one that the runtime needs to run another task.
    fn await_other_task() -> Result<(), Refused> {
        let (done, is_done) = mpsc::channel();
        rt::spawn(async move { done.send(()) });
        is_done.recv_timeout(Duration::from_secs(60)).map_err(broken_replica_error)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn long_reads_and_those_after_a_slow_one_leave_the_serving_thread() {
        let on_worker = rt::spawn(async {
            let reads = RangeReads::default();
            let admission = Admission::default();
            reads.read(&admission, TableId(1), || Ok(None), || await_other_task).await?;
            let slow = || {
                std::thread::sleep(2 * SHORT_READ_MAX);
                Ok(Some(()))
            };
            reads.read(&admission, TableId(1), slow, || || Err(Refused::Unknown)).await?;
            reads
                .read(
                    &admission,
                    TableId(1),
                    || await_other_task().map(Some),
                    || || Err(Refused::Unknown),
                )
                .await
        });
        assert_eq!(on_worker.await.unwrap(), Ok(()));
    }
}
