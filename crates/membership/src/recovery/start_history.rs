//! The history of a data directory: which start of its node produced each value of the start counter.
//!
//! A restored copy continues to count under a new start id, so it differs from the peers' marks even after its counter
//! has overtaken theirs.
//!
//! Tested below.

use meridian_transport::StartMark;
use serde::{Deserialize, Serialize};

/// The number of starts that are kept. Marks from before them are accepted unchecked.
const STARTS_MAX: usize = 256;
/// A new history skips this many values, about two months of running, because an unreachable peer may remember more
/// than the others.
const SKIPPED_VALUES: u64 = 1 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StartHistory {
    #[serde(rename = "own")]
    counter: u64,
    /// The id of each start and the first value that it produced, oldest first.
    #[serde(default)]
    starts: Vec<(u64, u64)>,
}

impl StartHistory {
    pub fn latest(&self) -> StartMark {
        StartMark { counter: self.counter, start: self.starts.last().map(|(id, _)| *id) }
    }

    /// False if the mark proves that the directory was rolled back.
    pub fn includes(&self, mark: StartMark) -> bool {
        let producer = self.starts.iter().rfind(|(_, first)| *first <= mark.counter);
        mark.counter <= self.counter
            && producer.zip(mark.start).is_none_or(|((id, _), start)| *id == start)
    }

    pub fn advance(&mut self, start: u64) {
        self.counter = self.counter.saturating_add(1);
        if self.latest().start != Some(start) {
            self.starts.push((start, self.counter));
            self.starts.drain(..self.starts.len().saturating_sub(STARTS_MAX));
        }
    }

    /// Begins a history that includes every mark up to well after `beyond`.
    pub fn renew(&mut self, beyond: u64) {
        self.counter = self.counter.max(beyond).saturating_add(SKIPPED_VALUES);
        self.starts.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(history: &mut StartHistory, start: u64, reports: u64) -> StartMark {
        (0..reports).for_each(|_| history.advance(start));
        history.latest()
    }

    #[test]
    fn a_fork_stays_visible_after_its_counter_has_caught_up_until_it_is_renewed() {
        let mut original = StartHistory::default();
        let shared = run(&mut original, 1, 3);
        let mut copy = original.clone();
        let lost = [run(&mut original, 1, 1), run(&mut original, 2, 1)];
        assert!(lost.iter().all(|mark| original.includes(*mark) && !copy.includes(*mark)));
        run(&mut copy, 3, 10);
        run(&mut copy, 4, 10);
        assert!(copy.includes(shared) && !lost.iter().any(|mark| copy.includes(*mark)));

        let unreported = run(&mut original, 2, 100);
        copy.renew(0);
        assert!(copy.includes(lost[0]) && copy.includes(unreported));
        assert!(!original.includes(run(&mut copy, 5, 1)));
    }

    #[test]
    fn starts_that_were_dropped_are_no_evidence() {
        let mut history = StartHistory::default();
        let marks: Vec<_> = (0..300).map(|start| run(&mut history, start, 1)).collect();
        assert_eq!(history.starts.len(), STARTS_MAX);
        let mut downgraded: StartHistory = serde_json::from_str(r#"{"own": 300}"#).unwrap();
        run(&mut downgraded, 1000, 1);
        assert!(marks.iter().all(|mark| history.includes(*mark) && downgraded.includes(*mark)));
    }
}
