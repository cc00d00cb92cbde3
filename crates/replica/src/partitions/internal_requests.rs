//! Sends the internal requests of background tasks to a partition's pipeline.
//!
//! A *note* is a request that only records progress, and that its sender repeats if it is lost. It waits for the
//! partition's next entry, for at most 10 s. A strong partition stores notes immediately, because its stewards send them.

use crate::messages::control::StewardOrder;
use crate::partitions::hosting::HostedPartition;
use crate::partitions::pipeline::{InternalRequest, Work};
use crate::refused::Refused;
use meridian_base::boxed;
use tokio::sync::oneshot;

impl HostedPartition {
    /// Executes an internal request, if this replica leads, and returns whether it changed anything. The steward of a
    /// strong partition sends its requests about consumers to the leader.
    #[boxed]
    pub async fn execute_internal(&self, order: InternalRequest) -> Result<bool, Refused> {
        let order = self.replica.to_stored_request(order);
        match self.strong.as_ref().and_then(|_| StewardOrder::of(&order)) {
            Some(order) => Ok(Box::pin(self.send_as_steward(order)).await?.is_changed),
            None => self.execute_internal_as_leader(order).await,
        }
    }

    /// As [`HostedPartition::execute_internal`], only on the leader and with consumers in their stored form.
    pub async fn execute_internal_as_leader(
        &self,
        order: InternalRequest,
    ) -> Result<bool, Refused> {
        let ends_writes =
            matches!(order, InternalRequest::Freeze { .. } | InternalRequest::Seal(..));
        let done = self.ask(|reply| Work::Internal(order, reply)).await;
        if ends_writes {
            let end = self.replica.end();
            self.pacing.replicators.hurry(end);
            self.pacing.indexes.hurry(end);
        }
        done
    }

    /// As [`HostedPartition::execute_internal`], for a note.
    #[boxed]
    pub async fn store_note(&self, note: InternalRequest) -> Result<bool, Refused> {
        if self.strong.is_some() {
            return self.execute_internal(note).await;
        }
        let note = self.replica.to_stored_request(note);
        self.ask(|reply| Work::Note(note, reply)).await
    }

    /// As [`HostedPartition::store_note`], without waiting for the entry. Success does not mean that the note is stored.
    #[boxed]
    pub async fn submit_note(&self, note: InternalRequest) -> Result<(), Refused> {
        if self.strong.is_some() {
            return self.execute_internal(note).await.map(drop);
        }
        if self.group.leader_term().is_none() {
            return Err(Refused::NotLeader { hint: self.group.leader() });
        }
        let work = Work::Note(self.replica.to_stored_request(note), oneshot::channel().0);
        self.queue.send(work).await.map_err(|_| Refused::NotLeader { hint: None })
    }

    /// Makes the pipeline store the notes that it holds, and those of the next few seconds.
    pub fn release_notes(&self) {
        // If the queue is full, an entry is about to carry them.
        let _ = self.queue.try_send(Work::ReleaseNotes);
    }
}
