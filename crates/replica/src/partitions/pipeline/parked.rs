//! Merges parked changes when they are due, and reports whether any remain.

use super::{Pipeline, State};
use meridian_runtime as rt;
use std::time::Duration;

/// How often parked changes are checked.
const UNPARK_INTERVAL: Duration = Duration::from_millis(100);

impl Pipeline {
    pub(super) fn has_parked(&self) -> bool {
        self.options.evaluator.parked_len() > 0
    }

    pub(super) fn report_parked(&self) {
        let hold = &self.options.parked_hold;
        let is_merging = self.unparked.is_some_and(|it| self.settled.borrow().sequence < it);
        match self.state {
            State::Leading { .. } => hold.report(self.has_parked() || is_merging),
            State::Following | State::Beginning { .. } => hold.reset(),
        }
    }

    pub(super) async fn unpark(&mut self) {
        self.unpark_at = rt::now() + UNPARK_INTERVAL;
        if !matches!(self.state, State::Leading { .. }) || !self.has_parked() {
            return;
        }
        let now_ms = self.options.clock.now_ms();
        match self.options.evaluator.unpark(now_ms) {
            Ok(sequence) => {
                self.unparked = sequence.or(self.unparked);
                if self.options.evaluator.is_full() && self.has_room() {
                    self.unpark_at = rt::now();
                }
                self.seal().await;
            }
            Err(error) => tracing::error!(%error, "parked changes cannot be applied"),
        }
    }
}
