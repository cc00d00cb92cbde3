//! Enforces the currency of this node's region, which `replication::currency` assesses.
//!
//! # Invariants
//!
//! - An assessment expires after [`ABSENCE`], so a node that resumes after a pause serves no routed write before it has
//!   assessed its region again.
//! - Only asynchronously replicated tables with another replica are affected.
//!
//! Tested by `cluster_tests/regions/currency.rs` of `meridian-node`, and by the simulation's `stale-regions`.

use meridian_base::TableId;
use meridian_control::global::{GlobalState, GlobalTable, RegionStatus};
use meridian_control::health::{Currency, ProbeCurrency};
use meridian_control::region::TableRecord;
use meridian_control::table::ReplicaStatus;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

/// A silence or pause that is longer than this counts as an absence. A shorter one is ordinary replication lag.
pub const ABSENCE: Duration = Duration::from_secs(2);

/// The currency of the region as this node knows it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Assessment {
    pub reported: ProbeCurrency,
    /// The regions whose writes this region needs before it is current.
    pub awaited: BTreeSet<String>,
    /// The regions that are known to accept no writes, because they are Lost or Evacuated.
    pub excused: BTreeSet<String>,
    /// The regions that were away while this one accepted writes or may have, and have not received them yet.
    pub lagging: BTreeSet<String>,
    /// The age of the oldest open gap.
    pub gap_age: Duration,
}

impl Assessment {
    /// The regions that may have accepted writes which this one lacks.
    pub fn open_gaps(&self) -> impl Iterator<Item = &String> {
        self.reported.gaps.difference(&self.excused)
    }
}

/// Why the background writers of a table must wait.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Pause {
    #[error("the region is {}", .0.name())]
    OutOfService(RegionStatus),
    #[error("the region is catching up with the others")]
    CatchingUp,
    #[error("the region lacks the latest writes of {0}")]
    CutOff(String),
}

/// When this node last took part in requests and writes to replicated tables.
#[derive(Debug, Clone, Default)]
pub struct Activity {
    /// A client's write or strong read.
    pub request: Option<rt::Instant>,
    /// A client's write.
    pub own_write: Option<rt::Instant>,
    /// A change from each other region, by its number.
    pub received: BTreeMap<u16, rt::Instant>,
}

pub struct CurrencyGate {
    own_region: String,
    global: watch::Receiver<Arc<GlobalState>>,
    assessed: Mutex<Option<(rt::Instant, Arc<Assessment>)>>,
    activity: Mutex<Activity>,
}

/// The other regions that can hold writes to a table which the complete replica in `region` lacks.
pub fn origins_of<'t>(table: &'t GlobalTable, region: &'t str) -> impl Iterator<Item = &'t String> {
    let is_complete = table.status_in(region) == Some(ReplicaStatus::Active);
    let origins = table.replicas.iter().filter(move |(name, replica)| {
        let has_writes = matches!(replica.status, ReplicaStatus::Active | ReplicaStatus::Deleting);
        is_complete && has_writes && *name != region
    });
    origins.map(|(name, _)| name)
}

impl CurrencyGate {
    pub fn new(own_region: String, global: watch::Receiver<Arc<GlobalState>>) -> CurrencyGate {
        CurrencyGate { own_region, global, assessed: Mutex::default(), activity: Mutex::default() }
    }

    pub fn publish(&self, assessment: Assessment) {
        *self.assessed.lock().expect("the lock is not poisoned") =
            Some((rt::now(), Arc::new(assessment)));
    }

    /// The latest assessment, unless it has expired.
    pub fn unexpired_assessment(&self) -> Option<Arc<Assessment>> {
        let assessed = self.assessed.lock().expect("the lock is not poisoned");
        let (at, assessment) = assessed.as_ref()?;
        (at.elapsed() <= ABSENCE).then(|| Arc::clone(assessment))
    }

    /// Without a recent assessment, a region that has replicated tables counts as catching up.
    pub fn assessment(&self) -> Arc<Assessment> {
        if let Some(assessment) = self.unexpired_assessment() {
            return assessment;
        }
        let global = self.global();
        let tables = global.tables_of(&self.own_region);
        let origins = tables.flat_map(|(_, table, _)| origins_of(table, &self.own_region));
        let gaps: BTreeSet<String> = origins.cloned().collect();
        let currency = if gaps.is_empty() { Currency::Current } else { Currency::CatchingUp };
        let reported = ProbeCurrency { currency, gaps, has_kept_serving: false };
        Arc::new(Assessment { reported, ..Assessment::default() })
    }

    fn global(&self) -> Arc<GlobalState> {
        Arc::clone(&self.global.borrow())
    }

    pub fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().expect("the lock is not poisoned")
    }

    /// Whether this node may serve a write or a strong read that a router has sent.
    pub fn admits_routed_requests(&self, table: &TableRecord) -> bool {
        let assessment = self.assessment();
        let is_settled = assessment.reported.currency.serves() && assessment.lagging.is_empty();
        rt::planted!(StaleRegionServes, return true);
        if is_settled {
            return true;
        }
        let global = self.global();
        let Some(known) = global.table_by_id(table.id) else { return true };
        if origins_of(known, &self.own_region).next().is_none() {
            return true;
        }
        // Marking this region Lost has moved the table's write region, possibly to one that lacks this region's writes.
        let is_replaced = self.out_of_service_status(&global).is_some()
            && assessment.lagging.iter().any(|region| known.write_region.is(region));
        assessment.reported.currency.serves() && !is_replaced
    }

    fn out_of_service_status(&self, global: &GlobalState) -> Option<RegionStatus> {
        let status = &global.regions().get(&self.own_region)?.status;
        matches!(status, RegionStatus::Lost | RegionStatus::Recovering).then(|| status.clone())
    }

    /// Checks that jobs and time to live may write to a table. Returns the regions that must be reachable for such
    /// writes.
    pub fn check_background_writes(&self, table: TableId) -> Result<Vec<String>, Pause> {
        let global = self.global();
        let Some(table) = global.table_by_id(table) else { return Ok(Vec::new()) };
        let mut origins: Vec<String> = origins_of(table, &self.own_region).cloned().collect();
        rt::planted!(StaleBackgroundWrites, return Ok(Vec::new()));
        if origins.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(status) = self.out_of_service_status(&global) {
            return Err(Pause::OutOfService(status));
        }
        let assessment = self.assessment();
        if !assessment.reported.currency.serves() {
            return Err(Pause::CatchingUp);
        }
        if let Some(region) = assessment.open_gaps().find(|region| origins.contains(region)) {
            return Err(Pause::CutOff(region.clone()));
        }
        origins.retain(|region| !assessment.excused.contains(region));
        Ok(origins)
    }
}
