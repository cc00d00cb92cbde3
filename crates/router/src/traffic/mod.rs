//! Counts the outcomes of the applications' own requests for each table. `ledger` has the rules, and the other modules
//! tell it what happened.
//!
//! # Invariants
//!
//! - Counting never changes a response, and stores no key or value of an item.
//! - The ledger is locked before the table inventory, and never together with the selector.
//!
//! Tested by `tests/traffic.rs`.

mod ledger;
mod names;
mod responses;
mod search;
mod tally;

pub(crate) use responses::is_authenticated;
pub(crate) use search::first_table;
pub(crate) use tally::Tally;

use crate::Shared;
use ledger::Ledger;
use meridian_admin::types::RouterTraffic;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

pub(crate) struct Traffic {
    ledger: Mutex<Ledger>,
    /// Drawn when it is first needed.
    process_id: OnceLock<u64>,
    started_ms: u64,
}

impl Traffic {
    /// A simulated router has no wall clock, and starts at the epoch.
    pub(crate) fn new(is_simulated: bool) -> Self {
        let now = if is_simulated { UNIX_EPOCH } else { SystemTime::now() };
        let started_ms = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        Traffic { ledger: Mutex::default(), process_id: OnceLock::new(), started_ms }
    }
}

impl Shared {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.traffic.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The counts as of now. The caller must not hold the lock of the table inventory.
    pub(crate) fn traffic_snapshot(&self) -> RouterTraffic {
        let started_ms = self.traffic.started_ms;
        let process_id = self.traffic.process_id.get_or_init(meridian_runtime::random);
        let unlisted = self.unlisted_region_reason();
        let mut ledger = self.ledger();
        let now = self.uptime();
        RouterTraffic {
            process_id: format!("{process_id:016x}"),
            started_ms,
            now_ms: started_ms + now.as_millis() as u64,
            tables: ledger.report(now, started_ms, |region| self.name(region).to_owned()),
            incomplete_reason: unlisted.or_else(|| ledger.exceeded_limit()),
        }
    }

    /// The snapshot for drills, which also need the trouble that no region's silence or move explains.
    pub(crate) fn traffic_with_stalls(&self) -> RouterTraffic {
        let mut traffic = self.traffic_snapshot();
        self.ledger().add_stalls(&mut traffic.tables, traffic.started_ms);
        traffic
    }

    /// Names a region of whose tables the router knows nothing, neither from a node nor from its state file.
    fn unlisted_region_reason(&self) -> Option<String> {
        let removed = self.removed().clone();
        let tables = self.tables();
        let mut regions = (0..self.config.regions.len()).filter(|it| !removed.contains(it));
        let region = regions.find(|it| !tables.is_listed(*it) && tables.names(*it).is_empty())?;
        Some(format!(
            "the router has no list of the tables in region {}; check that region's admin_endpoints",
            self.name(region)
        ))
    }

    pub(crate) fn interrupted_tables(&self) -> usize {
        self.ledger().interrupted_tables(self.uptime())
    }

    /// Must precede the move itself, so that the requests which it releases find it recorded.
    pub(crate) fn record_traffic_move(&self, from: usize) {
        self.ledger().record_move(from, self.uptime());
    }

    /// Tells the ledger which regions are silent, and lets it forget what is idle. Called before each routing decision
    /// takes effect.
    pub(crate) fn update_traffic(&self) {
        let now = self.uptime();
        for region in 0..self.config.regions.len() {
            let silent_since = {
                let selector = self.selector();
                let last_response =
                    || selector.summary(region, now).last_response.unwrap_or_default();
                (!selector.is_healthy(region, now)).then(last_response)
            };
            self.ledger().record_health(region, silent_since, now);
        }
        self.ledger().sweep(now, |table| self.tables().exists(table));
    }
}
