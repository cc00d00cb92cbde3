//! The channels of openraft: tokio's, except that no message enters one whose receiver is gone.
//!
//! tokio drains a channel once, when its receiver is dropped. A sender on another thread that has reserved its slot by
//! then still adds its message, which stays for as long as any sender does. A call that raced with the shutdown of its
//! replica would therefore wait for its response forever.
//!
//! Tested below.

use openraft::OptionalSend;
use openraft_rt::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use tokio::sync::{Semaphore, mpsc};

pub struct Channel;

/// Whether the receiver exists. It is locked while a message is added.
type IsOpen = Arc<Mutex<bool>>;

pub struct Sender<T>(mpsc::Sender<T>, IsOpen);
pub struct WeakSender<T>(mpsc::WeakSender<T>, IsOpen);
pub struct Receiver<T>(mpsc::Receiver<T>, IsOpen);

impl Mpsc for Channel {
    type Sender<T: OptionalSend> = Sender<T>;
    type Receiver<T: OptionalSend> = Receiver<T>;
    type WeakSender<T: OptionalSend> = WeakSender<T>;

    fn channel<T: OptionalSend>(buffer: usize) -> (Sender<T>, Receiver<T>) {
        let ((sender, receiver), is_open) = (mpsc::channel(buffer), Arc::new(Mutex::new(true)));
        (Sender(sender, Arc::clone(&is_open)), Receiver(receiver, is_open))
    }

    fn buffer_size_range() -> RangeInclusive<usize> {
        1..=Semaphore::MAX_PERMITS
    }
}

impl<T> Sender<T> {
    fn fill(&self, slot: mpsc::Permit<'_, T>, message: T) -> Result<(), SendError<T>> {
        let is_open = self.1.lock().expect("no holder panics");
        if !*is_open {
            return Err(SendError(message));
        }
        slot.send(message);
        Ok(())
    }
}

impl<T: OptionalSend> MpscSender<Channel, T> for Sender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        match self.0.reserve().await {
            Ok(slot) => self.fill(slot, message),
            Err(_) => Err(SendError(message)),
        }
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(self.0.downgrade(), Arc::clone(&self.1))
    }
}

impl<T: OptionalSend> MpscWeakSender<Channel, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        Some(Sender(self.0.upgrade()?, Arc::clone(&self.1)))
    }
}

impl<T: OptionalSend> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + OptionalSend {
        self.0.recv()
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.0.try_recv().map_err(|error| match error {
            mpsc::error::TryRecvError::Empty => TryRecvError::Empty,
            mpsc::error::TryRecvError::Disconnected => TryRecvError::Disconnected,
        })
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        *self.1.lock().expect("no holder panics") = false;
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Sender(self.0.clone(), Arc::clone(&self.1))
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        WeakSender(self.0.clone(), Arc::clone(&self.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot::{self, error::TryRecvError::Closed};

    #[tokio::test]
    async fn a_call_that_races_with_the_end_of_its_receiver_does_not_wait_forever() {
        let ((sender, receiver), (reply, mut response)) =
            (Channel::channel(1), oneshot::channel::<()>());
        let slot = sender.0.reserve().await.unwrap();
        drop(receiver);
        assert!(sender.fill(slot, reply).is_err());
        assert_eq!(response.try_recv(), Err(Closed));
    }
}
