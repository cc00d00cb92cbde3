//! Opens a view of the engine exactly after a given log entry, so that busy replicas can be compared.

use meridian_partition::{ApplyOutcome, Entry, PartitionError, PartitionReplica, Payload};
use meridian_storage::View;
use std::sync::Mutex;
use tokio::sync::oneshot;

type Waiter = (Vec<u8>, oneshot::Sender<Box<dyn View>>);

#[derive(Default)]
pub struct MarkedViews(Mutex<Vec<Waiter>>);

impl MarkedViews {
    /// Must be called before `marker` is proposed. No view arrives if a snapshot skips that entry.
    pub fn after(&self, marker: Vec<u8>) -> oneshot::Receiver<Box<dyn View>> {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().expect("the lock is not poisoned").push((marker, sender));
        receiver
    }

    /// [`PartitionReplica::apply`], interrupted after each awaited marker.
    pub(super) fn apply(
        &self,
        replica: &mut PartitionReplica,
        entries: &[Entry<'_>],
    ) -> Result<Vec<ApplyOutcome>, PartitionError> {
        let Some((index, (_, sender))) = self.take_first(entries) else {
            return replica.apply(entries);
        };
        let (marked, rest) = entries.split_at(index + 1);
        let mut outcomes = replica.apply(marked)?;
        // A comparison that fails or has been abandoned must not stop the replica.
        if let Ok(view) = replica.engine().view() {
            let _ = sender.send(view);
        }
        outcomes.extend(self.apply(replica, rest)?);
        Ok(outcomes)
    }

    fn take_first(&self, entries: &[Entry<'_>]) -> Option<(usize, Waiter)> {
        let mut waiters = self.0.lock().expect("the lock is not poisoned");
        waiters.retain(|(_, sender)| !sender.is_closed());
        entries.iter().enumerate().find_map(|(index, entry)| {
            let found =
                waiters.iter().position(|(marker, _)| entry.payload == Payload::Command(marker))?;
            Some((index, waiters.swap_remove(found)))
        })
    }
}
