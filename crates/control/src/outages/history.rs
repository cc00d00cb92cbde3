//! The bounded history of outages.
//!
//! # Invariants
//!
//! - It has at most [`OUTAGES_MAX`] real outages, [`DRILL_OUTAGES_MAX`] outages of drills, and [`ROWS_MAX`] rows.
//! - A drill never displaces a real outage, and nothing is dropped because of its age.
//!
//! Tested by `global/outages/tests.rs`.

use super::Outage;
use crate::collections::shared::Shared;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// Enough for two outages a day for 13 months.
pub const OUTAGES_MAX: usize = 1_000;
pub const DRILL_OUTAGES_MAX: usize = 200;
/// The most entries about single tables in all outages together.
pub const ROWS_MAX: usize = 20_000;
/// How long after a region's return a monitor may see its clients recover.
const RECOVERY_DELAY_MS_MAX: u64 = 5_000;
/// The number of tables that an old outage keeps for as long as newer ones have more.
const TABLES_KEPT: usize = 10;

/// A monitor's run that ends within these times belongs to the real outage that began and ended as given.
pub fn monitor_run_window_ms(began_ms: u64, ended_ms: Option<u64>) -> RangeInclusive<u64> {
    let until_ms = ended_ms.unwrap_or(u64::MAX).saturating_add(RECOVERY_DELAY_MS_MAX);
    began_ms..=until_ms
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// `None` until the recording has begun.
    pub recorded_since_ms: Option<u64>,
    /// The end of the newest real outage that was dropped.
    pub dropped_until_ms: Option<u64>,
    /// In the order in which they were first recorded.
    pub outages: Vec<Shared<Outage>>,
}

impl History {
    /// Whether a monitor's run that ended at `at_ms` has measured a real outage in which the region was marked Lost.
    pub(crate) fn was_marked_lost(&self, region: &str, at_ms: u64) -> bool {
        let mut outages =
            self.outages.iter().filter(|it| it.region == region && it.drill_id().is_none());
        let outage =
            outages.rfind(|it| monitor_run_window_ms(it.began_ms, it.ended_ms()).contains(&at_ms));
        outage.is_some_and(|it| it.lost_ms.is_some())
    }

    pub(crate) fn enforce_limits(&mut self) {
        self.drop_oldest(DRILL_OUTAGES_MAX, |outage| outage.drill_id().is_some());
        let dropped_until_ms = self.drop_oldest(OUTAGES_MAX, |outage| outage.drill_id().is_none());
        self.dropped_until_ms = self.dropped_until_ms.max(dropped_until_ms);
        self.drop_rows(0, |outage| outage.drill_id().is_some());
        self.drop_rows(TABLES_KEPT, |_| true);
        self.drop_rows(0, |_| true);
    }

    /// Drops selected outages until `count_max` remain, preferably those that have ended. Returns their latest end.
    fn drop_oldest(&mut self, count_max: usize, is_selected: fn(&Outage) -> bool) -> Option<u64> {
        let count = self.outages.iter().filter(|it| is_selected(it)).count();
        let mut dropped_until_ms = None;
        for _ in count_max..count {
            let ended =
                self.outages.iter().position(|it| is_selected(it) && it.ended_ms().is_some());
            let Some(index) = ended.or_else(|| self.outages.iter().position(|it| is_selected(it)))
            else {
                break;
            };
            let dropped = self.outages.remove(index);
            let ended_ms = dropped.ended_ms().unwrap_or(dropped.began_ms);
            dropped_until_ms = dropped_until_ms.max(Some(ended_ms));
        }
        dropped_until_ms
    }

    /// Drops tables of the selected outages, starting with the oldest, until at most [`ROWS_MAX`] rows remain.
    fn drop_rows(&mut self, tables_min: usize, is_selected: fn(&Outage) -> bool) {
        let rows: usize = self.outages.iter().map(|it| it.rows()).sum();
        let mut excess = rows.saturating_sub(ROWS_MAX);
        for outage in &mut self.outages {
            if excess > 0 && is_selected(outage) && outage.rows() > tables_min {
                excess = excess.saturating_sub(outage.drop_tables(excess, tables_min));
            }
        }
    }
}
