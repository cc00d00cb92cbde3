//! Time to live: the leader of a partition deletes expired items.
//!
//! # Invariants
//!
//! - Only the leader scans, and only while the table has a TTL attribute.
//! - In a global table, the region that last wrote an item deletes it. The other regions delete it
//!   if that has not happened within [`FOREIGN_GRACE_S`]. If the table has a write region, only that deletes.
//! - An item is deleted only once the writes that other regions made before its expiry have arrived. The delete gets a
//!   new version, so it would win against a renewal that is still in a backlog.
//! - Nothing is deleted while the region is not current (`replica::currency`).
//!
//! Tested by `cluster_tests/tables/expiry.rs`; the decisions by `meridian_partition`.

use async_trait::async_trait;
use meridian_partition::evaluator::{Due, due_items, next_expiry_s, unscheduled};
use meridian_partition::{layout, record};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::Order;
use meridian_replica::refused::Refused;
use meridian_replica::tasks::leader_tasks::{LeaderTask, Next};
use meridian_replication::context::Replication;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// Polling interval.
const INTERVAL: Duration = Duration::from_secs(2);
/// Maximum items deleted in one pass. If more are due, the next pass follows immediately.
const DUE_MAX: usize = 256;
/// Items scanned in one step of a sweep.
const SWEEP_MAX: usize = 512;
/// Interval between the steps of a sweep.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
/// A partition does not sleep if its next item is due sooner than this, because it would scan all
/// its items every time it wakes.
const SOON_S: u64 = 600;
/// How long the region that wrote an item last has before any other takes it away.
const FOREIGN_GRACE_S: u64 = 60;
/// Nothing is deleted at a greater replication lag, because an item may also have been rewritten after its expiry.
const LAG_S_MAX: u64 = 30;

/// Takes away the expired items of a partition.
pub struct Expiry {
    node: Arc<Replication>,
    hosted: Arc<HostedPartition>,
    /// The term and attribute for which a sweep of all items has finished or is running.
    swept: Option<(u64, String)>,
    /// Where the sweep goes on; none when it is done.
    sweep: Option<Option<Vec<u8>>>,
    /// Whether an item is due soon.
    is_near: bool,
}

impl Expiry {
    /// Takes away the expired items of a partition.
    pub fn new(node: &Arc<Replication>, hosted: &Arc<HostedPartition>) -> Self {
        let (node, hosted) = (Arc::clone(node), Arc::clone(hosted));
        Expiry { node, hosted, swept: None, sweep: None, is_near: false }
    }

    fn attribute(&self) -> Option<String> {
        let state = self.node.control.region_state();
        let attribute = state.table_by_id(self.hosted.spec.table)?.definition.ttl.clone();
        attribute.filter(|_| self.hosted.replica.owns_items())
    }

    /// Begins a sweep, once a term and attribute. It must not pass over an item that was written
    /// without saying when it expires: so the pipeline knows the attribute, and what it had decided
    /// before is applied.
    async fn begin(&mut self, term: u64, attribute: &str) -> Result<(), String> {
        let wanted = (term, attribute.to_owned());
        if self.swept.as_ref() == Some(&wanted) {
            return Ok(());
        }
        let mut settings = self.hosted.settings.subscribe();
        let told = settings.wait_for(|told| told.ttl.as_deref() == Some(attribute));
        let told = rt::timeout(INTERVAL, told).await;
        told.map_err(|_| "the pipeline has not received the time to live setting yet")?
            .map_err(|e| e.to_string())?;
        self.hosted.order(Order::Schedule(Vec::new())).await.map_err(|e| e.to_string())?;
        self.swept = Some(wanted);
        self.sweep = Some(None);
        Ok(())
    }

    async fn step(&mut self, attribute: &str) -> Result<Duration, String> {
        let mut interval = INTERVAL;
        if let Some(after) = self.sweep.clone() {
            let (hosted, attribute) = (Arc::clone(&self.hosted), attribute.to_owned());
            let scanned = rt::blocking(move || {
                let view = hosted.engine.view().map_err(|e| e.to_string())?;
                let after = after.as_deref();
                unscheduled(view.as_ref(), &hosted.spec, &attribute, after, SWEEP_MAX)
                    .map_err(|e| e.to_string())
            });
            let (found, next) = scanned.await?;
            if !found.is_empty() {
                self.hosted.order(Order::Schedule(found)).await.map_err(|e| e.to_string())?;
            }
            interval = if next.is_some() { SWEEP_INTERVAL } else { interval };
            self.sweep = next.map(Some);
        }
        let due = self.due()?;
        if due.len() >= DUE_MAX {
            interval = SWEEP_INTERVAL;
        }
        let mine: Vec<Due> = due.into_iter().filter(|due| self.is_ours(due)).collect();
        if !mine.is_empty() && self.node.confirm_current(self.hosted.spec.table).await.is_ok() {
            match self.hosted.expire(&self.node.control, &self.node.items.currency, mine).await {
                Ok(_) | Err(Refused::Moving(_)) => {}
                Err(refused) => return Err(refused.to_string()),
            }
        }
        let next = next_expiry_s(self.hosted.engine.as_ref(), self.hosted.spec.partition);
        let next = next.map_err(|e| e.to_string())?;
        self.is_near = next.is_some_and(|due| due <= self.now_s().saturating_add(SOON_S));
        Ok(interval)
    }

    fn now_s(&self) -> u64 {
        self.node.options.clock.now_ms() / 1000
    }

    fn due(&self) -> Result<Vec<Due>, String> {
        let received = self.node.received_upto(&self.hosted.spec, &self.hosted.replica.marks());
        if self.node.items.currency.check_background(self.hosted.spec.table).is_err() {
            return Ok(Vec::new());
        }
        let now_s = self.now_s();
        let upto_s = received.map_or(0, |upto| now_s.min(upto.ms() / 1000));
        let upto_s = if rt::is_planted(rt::Planted::EarlyExpiry) { now_s } else { upto_s };
        if now_s - upto_s > LAG_S_MAX {
            return Ok(Vec::new());
        }
        let view = self.hosted.engine.view().map_err(|e| e.to_string())?;
        due_items(view.as_ref(), self.hosted.spec.partition, upto_s, DUE_MAX)
            .map_err(|e| e.to_string())
    }

    /// Whether this region is the one to take an item away.
    fn is_ours(&self, (due, key): &Due) -> bool {
        let spec = &self.hosted.spec;
        let catalog = self.node.catalog();
        let writer =
            catalog.table_by_id(spec.table).and_then(|it| it.write_region()?.region.as_ref());
        if let Some(writer) = writer {
            return writer == catalog.region_name();
        }
        if self.node.regions.targets(spec.table).is_empty()
            || due.saturating_add(FOREIGN_GRACE_S) <= self.now_s()
        {
            return true;
        }
        let stored = self.hosted.engine.get(&layout::item_key(spec.table, key));
        let Ok(Some(bytes)) = stored else { return true };
        record::decode_item_record(&bytes)
            .is_ok_and(|state| state.version.region.number == spec.region.number)
    }
}

#[async_trait]
impl LeaderTask for Expiry {
    fn name(&self) -> &'static str {
        "time to live"
    }

    fn allows_sleep(&self) -> bool {
        self.attribute().is_none() || self.sweep.is_none() && !self.is_near
    }

    async fn tick(&mut self, term: Option<u64>) -> Result<Next, String> {
        let (Some(term), Some(attribute)) = (term, self.attribute()) else { return Ok(None) };
        self.begin(term, &attribute).await?;
        self.step(&attribute).await.map(Some)
    }
}
