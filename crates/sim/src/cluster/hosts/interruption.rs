//! Drops a handler after one of its control proposals, as a server does when its client disconnects.

use crate::cluster::hosts::shared_environment::SharedEnvironment;
use crate::cluster::record::event::Event;
use crate::cluster::record::journal::Journal;
use crate::random::Random;
use std::cell::Cell;
use std::fmt::Display;
use std::sync::Arc;
use std::task::Poll;

tokio::task_local! {
    /// How many more proposals the current handler may complete.
    static PROPOSALS_LEFT: Cell<u32>;
}

/// A plan to drop one handler. The default drops nothing.
#[derive(Default)]
pub struct Interruption(Option<PlannedInterruption>);

struct PlannedInterruption {
    proposals: u32,
    request: String,
    journal: Arc<Journal>,
}

impl Interruption {
    pub fn draw(
        shared_environment: &SharedEnvironment,
        random: &mut Random,
        request: impl Display,
    ) -> Self {
        let is_planned =
            shared_environment.plan.enables(Event::HandlerDropped) && random.chance(600);
        Interruption(is_planned.then(|| PlannedInterruption {
            // Most handlers make few proposals, but any number must be possible.
            proposals: (1..u32::MAX).find(|_| random.chance(400)).unwrap_or(1),
            request: request.to_string(),
            journal: Arc::clone(&shared_environment.journal),
        }))
    }

    /// Returns none if the handler was dropped.
    pub async fn run<F: Future + Unpin>(self, mut handler: F) -> Option<F::Output> {
        let Some(PlannedInterruption { proposals, request, journal }) = self.0 else {
            return Some(handler.await);
        };
        let watched = std::future::poll_fn(|cx| match std::pin::Pin::new(&mut handler).poll(cx) {
            Poll::Pending if PROPOSALS_LEFT.with(Cell::get) == 0 => Poll::Ready(None),
            polled => polled.map(Some),
        });
        let response = PROPOSALS_LEFT.scope(Cell::new(proposals), watched).await;
        if response.is_none() {
            journal.event(
                Event::HandlerDropped,
                format_args!("{request}, after proposal {proposals}"),
            );
        }
        response
    }
}

/// Counts a proposal of the current task. If this returns true, the task must not continue.
pub fn is_last_proposal() -> bool {
    let count = |left: &Cell<u32>| left.replace(left.get().saturating_sub(1)) <= 1;
    PROPOSALS_LEFT.try_with(count).unwrap_or(false)
}
