//! One absence of a region: its changes of status, the routers' observations and its stranded writes.
//!
//! # Invariants
//!
//! - Until tables are dropped, merging observations is idempotent and commutative.
//! - A table is dropped from all observations at once, so that the remaining ones cannot understate its downtime.
//!
//! Tested by `global/outages/tests.rs`.

use super::{Impact, Observation};
use crate::stored::is_default;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most observations of one outage.
const OBSERVATIONS_MAX: usize = 64;
/// The shortest time between two confirmations of an outage. A router repeats its observation every 30 s.
const CONFIRMATION_INTERVAL_MS_MIN: u64 = 25_000;
/// An outage that only routers can end expires if none has confirmed it for this long.
const UNCONFIRMED_MS_MAX: u64 = 90_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outage {
    pub id: String,
    pub region: String,
    /// When the region's previous failback ended; 0 if it had none.
    pub restored_ms: u64,
    pub began_ms: u64,
    /// The region was a witness without tables. Routers do not watch it, and have nothing to report.
    #[serde(skip_serializing_if = "is_default")]
    pub is_empty_witness: bool,
    pub drill: Option<DrillMark>,
    pub drain_began_ms: Option<u64>,
    pub drain_undone_ms: Option<u64>,
    /// When the drain ended with the proof that no write is stranded.
    pub evacuated_ms: Option<u64>,
    pub lost_ms: Option<u64>,
    pub is_lost_automatically: bool,
    /// The region was removed or rebuilt, which discards its stranded writes.
    pub is_discarded: bool,
    pub failback_began_ms: Option<u64>,
    pub returned: Option<Return>,
    /// When a router last confirmed that it does not use the region; 0 if none has.
    pub confirmed_ms: u64,
    /// When the cluster ended the outage, because the region responded and the routers no longer confirmed it.
    pub expired_ms: Option<u64>,
    /// By their ids.
    pub observations: BTreeMap<String, Observation>,
    #[serde(skip_serializing_if = "is_default")]
    pub has_omitted_observations: bool,
    /// The copies of the observed tables, when each was first reported.
    pub copies: BTreeMap<String, Copies>,
    pub stranded: Option<Stranded>,
    pub tables_omitted: u64,
}

/// A drill that had disrupted the region while the outage was recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillMark {
    pub id: String,
    pub began_ms: u64,
}

/// The entry that made the region Active again, or completed the failback of an Active region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Return {
    pub at_ms: u64,
    /// Whether a failback had waited for the stranded writes. The reactivation of a standby does not.
    pub has_caught_up: bool,
}

/// Where a table had copies, relative to the absent region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Copies {
    Elsewhere,
    Replicated,
    OnlyThere,
}

/// The stranded writes that the other regions have received.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stranded {
    /// The end of the outage when they were counted. A later failback requires a new count.
    pub ended_ms: u64,
    /// Whether every table had a copy in service that could list them.
    pub is_complete: bool,
    pub tables: BTreeMap<String, StrandedWrites>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrandedWrites {
    pub writes: u64,
    pub rpo_ms: u64,
    /// A partition may have dropped its oldest records.
    pub is_truncated: bool,
}

impl Outage {
    /// The drill that caused the outage. An outage that began before the drill is a real one.
    pub fn drill_id(&self) -> Option<&str> {
        let drill = self.drill.as_ref().filter(|drill| drill.began_ms <= self.began_ms);
        drill.map(|drill| drill.id.as_str())
    }

    /// The observations of the routers that abandoned the region.
    pub fn departures(&self) -> impl Iterator<Item = &Observation> {
        self.observations.values().filter(|it| it.departure.is_some())
    }

    /// Whether the traffic left by an evacuation, and not by a failure.
    pub fn is_planned(&self) -> bool {
        self.drain_began_ms.is_some()
            && (self.lost_ms.is_none() || self.evacuated_ms.is_some())
            && self.departures().next().is_none()
    }

    /// Whether a router that was running when the outage began has reported it.
    pub fn was_witnessed(&self) -> bool {
        self.observations.values().any(|it| !it.is_late)
    }

    /// When the region was in service again. Unless it was Lost or Evacuated, that needs no failback.
    pub fn ended_ms(&self) -> Option<u64> {
        if let Some(returned) = self.returned {
            return Some(returned.at_ms);
        }
        if self.is_out_of_service() {
            return None;
        }
        self.expired_ms.or_else(|| self.reported_end_ms())
    }

    fn is_out_of_service(&self) -> bool {
        let is_draining = self.drain_began_ms.is_some() && self.drain_undone_ms.is_none();
        is_draining || self.lost_ms.is_some() || self.evacuated_ms.is_some()
    }

    fn reported_end_ms(&self) -> Option<u64> {
        if self.departures().next().is_some() {
            return self.departures().filter_map(|it| it.ended_ms).max();
        }
        self.drain_undone_ms.or(self.observations.values().filter_map(|it| it.ended_ms).max())
    }

    /// Whether the region is Active, and no router has reported its return.
    fn awaits_routers(&self) -> bool {
        self.returned.is_none() && !self.is_out_of_service() && self.reported_end_ms().is_none()
    }

    fn unconfirmed_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.confirmed_ms.max(self.began_ms))
    }

    pub(crate) fn needs_confirmation(&self, now_ms: u64) -> bool {
        self.awaits_routers() && self.unconfirmed_ms(now_ms) >= CONFIRMATION_INTERVAL_MS_MIN
    }

    pub fn can_expire(&self) -> bool {
        self.awaits_routers() && self.expired_ms.is_none()
    }

    /// Whether the routers that could report the end of the outage have stopped, or have lost their observations.
    pub fn is_overdue(&self, now_ms: u64) -> bool {
        self.can_expire() && self.unconfirmed_ms(now_ms) >= UNCONFIRMED_MS_MAX
    }

    /// Whether the outage has ended, and its stranded writes have not been counted since.
    pub fn awaits_stranded_count(&self) -> bool {
        let counted_ms = self.stranded.as_ref().map(|it| it.ended_ms);
        !self.is_planned() && !self.is_discarded && self.ended_ms() > counted_ms
    }

    /// Adds an observation, or replaces an earlier version. `copies` classifies a table that is new to the outage.
    pub(crate) fn merge(&mut self, new: &Observation, copies: impl Fn(&str, &Impact) -> Copies) {
        match self.observations.get(&new.id) {
            Some(known) if known.version >= new.version => return,
            None if self.observations.len() >= OBSERVATIONS_MAX => {
                self.has_omitted_observations = true;
                return;
            }
            Some(_) | None => {}
        }
        let mut observation = new.clone();
        if self.tables_omitted > 0 {
            observation.tables.retain(|table, _| self.copies.contains_key(table));
        }
        for (table, impact) in &observation.tables {
            // A router may not have listed the region's tables.
            if self.copies.get(table).is_none_or(|known| *known == Copies::Elsewhere) {
                self.copies.insert(table.clone(), copies(table, impact));
            }
        }
        self.began_ms = self.began_ms.min(observation.began_ms);
        self.observations.insert(observation.id.clone(), observation);
    }

    /// The number of entries about single tables.
    pub fn rows(&self) -> usize {
        let observed: usize = self.observations.values().map(|it| it.tables.len()).sum();
        observed + self.stranded.as_ref().map_or(0, |it| it.tables.len())
    }

    /// The names of the tables, the worst first.
    pub fn tables_by_severity(&self) -> Vec<String> {
        let mut severities: BTreeMap<&String, u64> = BTreeMap::new();
        let impacts = self.observations.values().flat_map(|it| &it.tables);
        let downtimes = impacts.map(|(table, impact)| (table, impact.severity()));
        let stranded = self.stranded.iter().flat_map(|it| &it.tables);
        let losses = stranded.map(|(table, _)| (table, u64::MAX));
        for (table, severity) in downtimes.chain(losses) {
            let known = severities.entry(table).or_default();
            *known = severity.max(*known);
        }
        let mut tables = Vec::from_iter(severities.keys().map(|table| (*table).clone()));
        tables.sort_by_key(|table| std::cmp::Reverse(severities.get(table).copied()));
        tables
    }

    /// Drops the least harmed tables until `rows` rows are gone or `tables_min` tables remain. Returns how many rows it
    /// has dropped.
    pub(crate) fn drop_tables(&mut self, rows: usize, tables_min: usize) -> usize {
        let mut dropped = 0;
        for table in self.tables_by_severity().iter().skip(tables_min).rev() {
            if dropped >= rows {
                break;
            }
            for observation in self.observations.values_mut() {
                dropped += usize::from(observation.tables.remove(table).is_some());
            }
            if let Some(stranded) = &mut self.stranded {
                dropped += usize::from(stranded.tables.remove(table).is_some());
            }
            self.copies.remove(table);
            self.tables_omitted = self.tables_omitted.saturating_add(1);
        }
        dropped
    }
}
