//! Stores a consumer's cursor in the background, so that the consumer never waits for the entry that carries it.
//!
//! Tested by `cluster_tests/regions/housekeeping.rs` of `meridian-node`, and by the simulation's property `cursors`.

use crate::partitions::hosting::HostedPartition;
use crate::partitions::pipeline::InternalRequest;
use crate::tasks::task::Task;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use meridian_base::Position;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The minimum interval between two saves, and the delay before a failed one is repeated.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of saves that wait for an entry or a quorum.
const SAVES_MAX: usize = 16;

/// Keeps a stored cursor close to its consumer, until it is dropped. A new leader resumes from the stored cursor.
pub struct CursorSaver {
    reached: watch::Sender<Position>,
    saved: watch::Receiver<Position>,
    _task: Task,
}

impl CursorSaver {
    /// `stored` is the current cursor, and `note` creates the request that advances it.
    pub fn start(
        hosted: Arc<HostedPartition>,
        stored: Position,
        note: impl Fn(Position) -> InternalRequest + Send + 'static,
    ) -> Self {
        let reached = watch::Sender::new(stored);
        let (publisher, saved) = watch::channel(stored);
        let task = Task::start(run(hosted, Box::new(note), reached.subscribe(), publisher));
        CursorSaver { reached, saved, _task: task }
    }

    /// Records that the consumer never needs the changes up to a position again.
    pub fn advance(&self, position: Position) {
        raise(&self.reached, position);
    }

    /// Waits until the stored cursor advances, and returns it. The wait can be cancelled.
    pub async fn saved(&mut self) -> Position {
        if self.saved.changed().await.is_err() {
            return std::future::pending().await;
        }
        *self.saved.borrow_and_update()
    }
}

fn raise(sender: &watch::Sender<Position>, position: Position) {
    if *sender.borrow() < position {
        sender.send_replace(position);
    }
}

async fn run(
    hosted: Arc<HostedPartition>,
    note: Box<dyn Fn(Position) -> InternalRequest + Send>,
    mut reached: watch::Receiver<Position>,
    saved: watch::Sender<Position>,
) {
    let hosted = &*hosted;
    let mut saves: FuturesUnordered<BoxFuture<'_, Option<Position>>> = FuturesUnordered::new();
    let mut requested = *saved.borrow();
    let mut save_at = rt::now();
    loop {
        let has_room = saves.len() < SAVES_MAX;
        let due = async {
            rt::sleep_until(save_at).await;
            reached.wait_for(|position| *position > requested).await.map(|position| *position)
        };
        tokio::select! {
            biased;
            Some(stored) = saves.next() => match stored {
                Some(position) => raise(&saved, position),
                None => requested = *saved.borrow(),
            },
            position = due, if has_room => {
                let Ok(position) = position else { return };
                requested = position;
                save_at = rt::now() + SAVE_INTERVAL;
                let request = note(position);
                saves.push(Box::pin(async move {
                    hosted.store_note(request).await.ok().map(|_| position)
                }));
            }
        }
    }
}
