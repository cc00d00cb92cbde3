//! Decides which of a table's scheduled backups are kept.
//!
//! # Invariants
//!
//! - The decision reads no clock. It counts periods that have a backup, so nothing expires while backups fail.
//!
//! Tested by `backup_plan/tests`.

use super::BackupSummary;
use chrono::{DateTime, Datelike};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// A plan keeps the `last` newest backups, and the first backup of each of the given number of hours, days and so on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Retention {
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
}

/// The number of the calendar period of a time in ms.
type Period = fn(u64) -> u64;

fn month(ms: u64) -> u64 {
    let date = i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
    u64::from(date.year().unsigned_abs()) * 12 + u64::from(date.month0())
}

impl Retention {
    fn tiers(&self) -> [(u32, Period); 5] {
        [
            (self.hourly, |ms| ms / HOUR_MS),
            (self.daily, |ms| ms / DAY_MS),
            // Weeks begin on Monday, and the Unix epoch was a Thursday.
            (self.weekly, |ms| (ms / DAY_MS + 3) / 7),
            (self.monthly, month),
            (self.yearly, |ms| month(ms) / 12),
        ]
    }

    pub fn is_shorter_than(&self, other: &Retention) -> bool {
        let mut tiers = self.tiers().into_iter().zip(other.tiers());
        self.last < other.last || tiers.any(|((own, _), (other, _))| own < other)
    }

    /// The scheduled times that are kept.
    pub fn kept_times(&self, times_ms: &BTreeSet<u64>) -> BTreeSet<u64> {
        let mut kept: BTreeSet<u64> =
            times_ms.iter().rev().take(self.last as usize).copied().collect();
        for (count, period) in self.tiers() {
            let firsts: BTreeMap<u64, u64> =
                times_ms.iter().rev().map(|ms| (period(*ms), *ms)).collect();
            kept.extend(firsts.values().rev().take(count as usize));
        }
        kept
    }

    /// How many periods of each calendar rule contain one of these times.
    pub fn period_counts(&self, times_ms: impl Iterator<Item = u64> + Clone) -> [u32; 5] {
        self.tiers().map(|(_, period)| {
            let periods = BTreeSet::from_iter(times_ms.clone().map(period));
            u32::try_from(periods.len()).unwrap_or(u32::MAX)
        })
    }

    /// The retention that remains for backups that end at `last_ms`, if another region has continued them until
    /// `until_ms`. Each period in between is deducted. If `later` is known, only the periods that contain one of that
    /// region's backups are deducted.
    pub fn remaining_after(
        &self,
        last_ms: u64,
        until_ms: u64,
        later: Option<BackupSummary>,
    ) -> Retention {
        let tiers = self.tiers();
        let [hourly, daily, weekly, monthly, yearly] = std::array::from_fn(|tier| {
            let (count, period) = tiers[tier];
            let passed = period(until_ms).saturating_sub(period(last_ms));
            let passed = u32::try_from(passed).unwrap_or(u32::MAX);
            count.saturating_sub(later.map_or(passed, |it| passed.min(it.periods[tier])))
        });
        let last = self.last.saturating_sub(later.map_or(0, |it| it.backups));
        Retention { last, hourly, daily, weekly, monthly, yearly }
    }
}
