//! The results of a region's restore tests, for `meridian report`.
//!
//! # Invariants
//!
//! - The history is bounded. Passed tests are dropped first, so that they cannot displace a failure.
//!
//! Tested below.

use serde::{Deserialize, Serialize};

const TESTS_MAX: usize = 2000;
const FAILURES_MAX: usize = 200;
const ERROR_CHARS_MAX: usize = 300;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedTest {
    /// The name that the table had.
    pub table: String,
    pub ended_ms: u64,
    pub restore_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TestHistory {
    /// The oldest first.
    pub tests: Vec<RecordedTest>,
    /// The end of the newest test that was dropped.
    pub dropped_until_ms: Option<u64>,
}

impl TestHistory {
    pub(crate) fn is_empty(&self) -> bool {
        self.tests.is_empty()
    }

    pub(super) fn add(&mut self, mut test: RecordedTest) {
        test.error = test.error.map(|error| error.chars().take(ERROR_CHARS_MAX).collect());
        self.tests.push(test);
        let drops_failure =
            self.tests.iter().filter(|it| it.error.is_some()).count() > FAILURES_MAX;
        let oldest = self.tests.iter().position(|it| it.error.is_some() == drops_failure);
        if let Some(oldest) = oldest.filter(|_| drops_failure || self.tests.len() > TESTS_MAX) {
            let dropped = self.tests.remove(oldest);
            self.dropped_until_ms = self.dropped_until_ms.max(Some(dropped.ended_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test(ended_ms: usize, error: Option<&str>) -> RecordedTest {
        let ended_ms = ended_ms as u64;
        let error = error.map(str::to_owned);
        RecordedTest { table: "t".to_owned(), ended_ms, restore_ms: 1, error }
    }

    #[test]
    fn only_failures_displace_a_failure() {
        let mut history = TestHistory::default();
        history.add(test(0, Some(&"é".repeat(1000))));
        (1..TESTS_MAX + 5).for_each(|at| history.add(test(at, None)));
        assert_eq!((history.tests.len(), history.dropped_until_ms), (TESTS_MAX, Some(5)));
        assert_eq!(history.tests[0], test(0, Some(&"é".repeat(ERROR_CHARS_MAX))));

        (0..FAILURES_MAX).for_each(|at| history.add(test(10_000 + at, Some("differs"))));
        assert_eq!(history.tests.len(), TESTS_MAX);
        assert_eq!(history.tests.iter().filter(|it| it.error.is_some()).count(), FAILURES_MAX);
        assert_eq!(history.tests[0].error, None);
    }
}
