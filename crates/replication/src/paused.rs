//! Replication that an injected fault has paused.
//!
//! # Invariants
//!
//! - Tables and regions are matched by name on every use, so a pause also covers tables that are created later.
//! - If nothing is paused, a check costs one atomic load.
//!
//! Tested by `cluster_tests/faults/paused_replication.rs` of `meridian-node`.

use meridian_base::TableId;
use meridian_control::global::GlobalState;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// Stops replication between one region and all others, in both directions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicationPause {
    /// The id of the fault.
    pub fault: String,
    pub region: String,
    /// All tables if empty.
    pub tables: Vec<String>,
}

impl ReplicationPause {
    fn includes_table(&self, table: &str, between: [&str; 2]) -> bool {
        between.contains(&self.region.as_str())
            && (self.tables.is_empty() || self.tables.iter().any(|name| name == table))
    }
}

/// Explains why an operation is refused.
impl fmt::Display for ReplicationPause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ReplicationPause { fault, region, .. } = self;
        write!(
            f,
            "replication to and from {region} is paused by the fault {fault} (pause-replication); wait until it \
             ends, or end it with `meridian admin fault stop`"
        )
    }
}

/// The pauses in effect on this node.
pub struct Pauses {
    /// The region of this node.
    own: String,
    global: watch::Receiver<Arc<GlobalState>>,
    is_active: AtomicBool,
    all: watch::Sender<Vec<ReplicationPause>>,
}

impl Pauses {
    pub fn new(own: String, global: watch::Receiver<Arc<GlobalState>>) -> Self {
        Pauses { own, global, is_active: AtomicBool::new(false), all: watch::Sender::default() }
    }

    /// Replaces all pauses.
    pub fn set(&self, pauses: Vec<ReplicationPause>) {
        self.all.send_modify(|all| {
            self.is_active.store(!pauses.is_empty(), Ordering::SeqCst);
            *all = pauses;
        });
    }

    fn is_active(&self) -> bool {
        self.is_active.load(Ordering::SeqCst)
    }

    /// A pause of a table between two regions.
    pub fn pause_between(&self, table: &str, regions: [&str; 2]) -> Option<ReplicationPause> {
        self.all.borrow().iter().find(|pause| pause.includes_table(table, regions)).cloned()
    }

    /// Whether a table's replication between this region and another one is paused.
    pub fn is_paused(&self, table: TableId, other: u16) -> bool {
        self.pause_of(table, &self.own, other).is_some()
    }

    /// The tables whose replication between this region and `other` is paused.
    pub fn paused_tables(&self, other: u16) -> BTreeSet<TableId> {
        if !self.is_active() {
            return BTreeSet::new();
        }
        let global = Arc::clone(&self.global.borrow());
        let Some((other, _)) = global.region_numbered(other) else { return BTreeSet::new() };
        let tables = global.tables().iter();
        let paused =
            tables.filter(|(name, _)| self.pause_between(name, [&self.own, other]).is_some());
        paused.map(|(_, table)| table.table).collect()
    }

    /// Waits until a table's replication between this region and another one is not paused.
    pub async fn wait_while_paused(&self, table: TableId, other: u16) {
        if !self.is_active() {
            return;
        }
        let mut changes = self.all.subscribe();
        while self.is_paused(table, other) && changes.changed().await.is_ok() {}
    }

    /// A pause of a table between a region and the one with the number `other`.
    pub fn pause_of(&self, table: TableId, region: &str, other: u16) -> Option<ReplicationPause> {
        if !self.is_active() {
            return None;
        }
        let global = Arc::clone(&self.global.borrow());
        let (name, _) = global.tables().iter().find(|(_, known)| known.table == table)?;
        let (other, _) = global.region_numbered(other)?;
        self.pause_between(name, [region, other])
    }
}
