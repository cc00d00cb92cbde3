//! Decides how to handle a failed invocation: bisect the batch, retry it, or give up.

use meridian_base::Position;
use meridian_control::global::TriggerSettings;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Bisect,
    Retry,
    GiveUp,
}

#[derive(Default)]
pub(super) struct Retries {
    /// A stack of the end positions of the batches that failed or resulted from a bisection. The next batch is on top.
    ends: Vec<Position>,
    /// The failed attempts of the next batch.
    pub attempts: u32,
    /// Whether the next batch goes to the failure destination.
    pub is_exhausted: bool,
}

impl Retries {
    /// Where the next batch must end, so that a retry does not discard later records with it.
    pub fn end(&self) -> Option<Position> {
        self.ends.last().copied()
    }

    pub fn advance(&mut self, position: Position) {
        self.ends.retain(|end| *end > position);
        self.attempts = 0;
        self.is_exhausted = false;
    }

    /// Records a failed attempt. `failed` holds the positions of the batch's undelivered records.
    pub fn fail(&mut self, settings: &TriggerSettings, failed: &[Position]) -> Decision {
        let end = self.end();
        self.ends.extend(failed.last().filter(|last| Some(**last) != end));
        if settings.bisects && failed.len() > 1 {
            self.ends.push(failed[failed.len() / 2 - 1]);
            return Decision::Bisect;
        }
        self.attempts = self.attempts.saturating_add(1);
        if settings.retries_max.is_some_and(|max| self.attempts > max) {
            Decision::GiveUp
        } else {
            Decision::Retry
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bisection_isolates_a_poison_record_and_does_not_count_as_a_retry() {
        let settings =
            TriggerSettings { bisects: true, retries_max: Some(1), ..Default::default() };
        let mut retries = Retries::default();
        let mut after = 0;
        let mut calls = Vec::new();
        while after < 8 {
            let end = retries.end().unwrap_or(Position(8));
            let batch = Vec::from_iter((after + 1..=end.0).map(Position));
            calls.push((after + 1, end.0));
            if !batch.contains(&Position(3)) || retries.fail(&settings, &batch) == Decision::GiveUp
            {
                retries.advance(end);
                after = end.0;
            }
        }
        assert_eq!(calls, [(1, 8), (1, 4), (1, 2), (3, 4), (3, 3), (3, 3), (4, 4), (5, 8)]);
    }
}
