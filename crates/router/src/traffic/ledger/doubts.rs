//! The errors after which no request has shown whether a table serves an application. A *doubt* proves no outage, but
//! leaves the table's downtime without an upper bound.
//!
//! Tested by `tests.rs`.

use std::collections::VecDeque;
use std::time::Duration;

const DOUBTS_MAX: usize = 16;

#[derive(Debug, Clone, Copy)]
pub(super) struct Doubt {
    pub(super) region: usize,
    /// It precedes `last_error` only if an interruption covers the time in between.
    pub(super) began: Duration,
    pub(super) last_error: Duration,
    pub(super) code: &'static str,
}

#[derive(Debug, Default)]
pub(super) struct Doubts {
    kept: VecDeque<Doubt>,
    pub(super) dropped_until: Option<Duration>,
}

impl Doubts {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Doubt> {
        self.kept.iter()
    }

    /// Replaces a doubt with the same region and beginning, unless that has the later error.
    pub(super) fn add(&mut self, new: Doubt) {
        let same = self.kept.iter_mut().find(|it| it.region == new.region && it.began == new.began);
        if let Some(old) = same {
            if old.last_error < new.last_error {
                *old = new;
            }
            return;
        }
        if self.kept.len() >= DOUBTS_MAX {
            let dropped = self.kept.pop_front().map(|it| it.last_error);
            self.dropped_until = self.dropped_until.max(dropped);
        }
        self.kept.push_back(new);
    }

    pub(super) fn has_any_since(&self, region: usize, time: Duration) -> bool {
        self.kept.iter().any(|it| it.region == region && it.began >= time)
    }
}
