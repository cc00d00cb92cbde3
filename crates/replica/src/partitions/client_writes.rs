//! Sends a client's write through the pipeline, and divides the time that it takes into phases.

use crate::partitions::guard::{Guard, Ticket};
use crate::partitions::hosting::HostedPartition;
use crate::partitions::pipeline::{Reply, Work};
use crate::refused::Refused;
use meridian_api::timing;
use meridian_partition::transact::{Transact, TransactResponse};
use meridian_partition::{Write, WriteOutcome};
use meridian_runtime as rt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

impl HostedPartition {
    /// Writes one item, if this replica leads and the guard allows it.
    pub async fn write_guarded(
        &self,
        write: Arc<Write>,
        guard: Option<Guard>,
    ) -> Result<WriteOutcome, Refused> {
        self.ask_for_client(guard, |reply| Work::Write(write, reply)).await
    }

    /// Only the first step of a transaction is guarded, and can expire.
    pub async fn transact_guarded(
        &self,
        step: Transact,
        guard: Option<Guard>,
    ) -> Result<TransactResponse, Refused> {
        if step.writes().is_none() {
            return self.transact(step).await;
        }
        self.note_transaction_step();
        self.ask_for_client(guard, |reply| Work::Transact(Box::new(step), reply)).await
    }

    async fn ask_for_client<T>(
        &self,
        guard: Option<Guard>,
        create_work: impl FnOnce(Reply<T>) -> Work,
    ) -> Result<T, Refused> {
        let ticket = Arc::new(Ticket { entered: rt::now(), evaluated: OnceLock::new() });
        let guarded = |reply| {
            let guard = Guard { ticket: Some(Arc::clone(&ticket)), ..guard.unwrap_or_default() };
            create_work(reply).guarded(Some(guard))
        };
        let response = self.ask(guarded).await;
        let now = rt::now();
        let evaluated = ticket.evaluated.get().copied().unwrap_or(now);
        timing::add(|phases| phases.queued += evaluated - ticket.entered);
        self.time_commit(now - evaluated);
        response
    }

    /// An entry waits for the sync that is in progress and then for its own, so at most two count as disk time.
    pub(super) fn time_commit(&self, took: Duration) {
        let syncs = self.group.sync_times();
        let last = syncs.age.filter(|age| *age <= took).map(|_| syncs.last);
        let disk = took.min(2 * last.max(syncs.pending).unwrap_or_default());
        timing::add(|phases| {
            phases.disk += disk;
            phases.raft += took - disk;
        });
    }
}
