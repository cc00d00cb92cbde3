//! Establishes which other routers stopped when the absence of a region began, and when this router served their clients.
//!
//! # Invariants
//!
//! - Only a node that was listening before the absence began can show that no router has stopped.
//! - The result is final: a router that reports again after a long silence has lost its clients meanwhile.
//!
//! Tested by `tests.rs`.

use super::activity::{Activity, ArrivalSign};
use meridian_admin::outages::messages::{HeardRouters, RouterHeartbeat};
use std::collections::{BTreeMap, BTreeSet};

/// A router that was last heard within these times of the beginning has stopped with the region.
const BEFORE_MS_MAX: u64 = 5_000;
const AFTER_MS_MAX: u64 = 3_000;
/// A router that no node has heard for this long has stopped.
const SILENT_MS_MIN: u64 = 4_000;
/// The time in which every node gets a heartbeat and responds.
const ROUND_MS: u64 = 1_500;
/// Covers the time between a client's last success and the last heartbeat of its router.
const MARGIN_MS: u64 = 250;
/// For how long the router waits for the clients of a stopped router.
const TAKEOVER_MS_MAX: u64 = 300_000;

#[derive(Default)]
pub(super) struct LostRouters {
    began_ms: u64,
    /// When the first and the latest heartbeat were sent to which a node that was listening has responded.
    first_asked_ms: Option<u64>,
    last_asked_ms: u64,
    heard: BTreeMap<String, Heard>,
    pub(super) is_settled: bool,
    /// The process ids of the stopped routers.
    pub(super) stopped: BTreeSet<String>,
    /// Those of them that have not been heard again.
    pub(super) missing: BTreeSet<String>,
    /// A stopped router had more tables than its heartbeat listed.
    pub(super) is_partial: bool,
    pub(super) tables: BTreeMap<String, Takeover>,
}

struct Heard {
    at_ms: u64,
    heartbeat: RouterHeartbeat,
}

pub(super) struct Takeover {
    since_ms: u64,
    sign: ArrivalSign,
    pub(super) arrived_ms: Option<u64>,
}

impl Takeover {
    /// An upper bound of the interruption, for clients that were served again at `served_ms`.
    pub(super) fn bound_ms(&self, served_ms: u64) -> u64 {
        served_ms.saturating_sub(self.since_ms) + MARGIN_MS
    }
}

impl LostRouters {
    pub(super) fn new(began_ms: u64) -> Self {
        LostRouters { began_ms, ..LostRouters::default() }
    }

    /// Records the response to a heartbeat that was sent at `sent_ms`.
    pub(super) fn record(&mut self, sent_ms: u64, response: &HeardRouters) {
        if self.is_settled {
            for router in response.routers.iter().filter(|it| it.silent_ms < ROUND_MS) {
                self.missing.remove(&router.heartbeat.process_id);
            }
            return;
        }
        let was_listening =
            response.listening_ms >= sent_ms.saturating_sub(self.began_ms) + ROUND_MS;
        if !was_listening {
            return;
        }
        self.first_asked_ms.get_or_insert(sent_ms);
        self.last_asked_ms = self.last_asked_ms.max(sent_ms);
        for router in &response.routers {
            let at_ms = sent_ms.saturating_sub(router.silent_ms);
            let id = &router.heartbeat.process_id;
            if self.heard.get(id).is_none_or(|known| known.at_ms < at_ms) {
                self.heard.insert(id.clone(), Heard { at_ms, heartbeat: router.heartbeat.clone() });
            }
        }
    }

    pub(super) fn update(&mut self, activity: &Activity, now_ms: u64) {
        if !self.is_settled {
            self.try_to_settle(activity, now_ms);
        }
        if now_ms > self.began_ms + TAKEOVER_MS_MAX {
            return;
        }
        for (table, takeover) in self.tables.iter_mut().filter(|(_, it)| it.arrived_ms.is_none()) {
            takeover.arrived_ms = activity.arrival_ms(table, takeover.sign, takeover.since_ms);
        }
    }

    fn try_to_settle(&mut self, activity: &Activity, now_ms: u64) {
        let Some(first_asked_ms) = self.first_asked_ms else { return };
        let window = self.began_ms.saturating_sub(BEFORE_MS_MAX)..self.began_ms + AFTER_MS_MAX;
        let has_stopped =
            |it: &&Heard| window.contains(&it.at_ms) && !it.heartbeat.tables.is_empty();
        let stopped = Vec::from_iter(self.heard.values().filter(has_stopped));
        let silences_end = stopped.iter().map(|it| it.at_ms + SILENT_MS_MIN);
        if self.last_asked_ms
            < silences_end.fold(window.end.max(first_asked_ms + ROUND_MS), u64::max)
        {
            return;
        }
        let since_ms = stopped.iter().map(|it| it.at_ms).fold(self.began_ms, u64::min);
        let mut rates: BTreeMap<&String, u64> = BTreeMap::new();
        for (table, rate) in stopped.iter().flat_map(|it| &it.heartbeat.tables) {
            let sum = rates.entry(table).or_default();
            *sum = sum.saturating_add(*rate);
        }
        for (table, rate) in rates {
            let sign = activity.arrival_sign(table, rate, since_ms, now_ms);
            self.tables.insert(table.clone(), Takeover { since_ms, sign, arrived_ms: None });
        }
        self.missing = stopped.iter().map(|it| it.heartbeat.process_id.clone()).collect();
        self.stopped.clone_from(&self.missing);
        self.is_partial = stopped.iter().any(|it| it.heartbeat.is_partial);
        self.is_settled = true;
        self.heard.clear();
    }
}
