//! Time to live: the leader of a partition deletes expired items.
//!
//! # Invariants
//!
//! - Only the leader scans, and only while the table has a TTL attribute.
//! - In a global table, the region that last wrote an item deletes it. The other regions delete it
//!   if that has not happened within [`OTHER_REGION_GRACE_S`]. If the table has a write region, only that region deletes.
//! - An item is deleted only once the writes that other regions made before its expiry have arrived. The delete gets a
//!   new version, so it would win against a renewal that is still in a backlog.
//! - Nothing is deleted while the region is not current (`replica::currency`), or by a node whose clock is wrong.
//! - A strong partition follows the setting in its marks, which a leader with an older definition cannot replace.
//!
//! Tested by `cluster_tests/tables/expiry.rs` and `cluster_tests/strong/filled.rs`; the decisions by `meridian_partition`.

use async_trait::async_trait;
use meridian_partition::evaluator::{
    ExpiryEntry, due_items, find_unindexed_expiries, next_expiry_s,
};
use meridian_partition::{TimeToLive, layout, record};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replica::refused::Refused;
use meridian_replica::tasks::leader_tasks::{LeaderTask, NextTick};
use meridian_replication::context::Replication;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// Polling interval.
const INTERVAL: Duration = Duration::from_secs(2);
/// Maximum items deleted in one pass. The evaluator also limits their bytes.
const DUE_MAX: usize = 256;
/// Items scanned in one step of a sweep.
const SWEEP_MAX: usize = 512;
/// Interval between the steps of a sweep, and after a pass that may have left items due.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
/// A partition does not sleep if its next item is due sooner than this, because it would scan all
/// its items every time it wakes.
const DUE_SOON_S: u64 = 600;
/// How long the other regions wait for the region that last wrote an item to delete it.
const OTHER_REGION_GRACE_S: u64 = 60;
/// Nothing is deleted at a greater replication lag, because an item may also have been rewritten after its expiry.
const LAG_S_MAX: u64 = 30;

/// The leader task that deletes the expired items of a partition.
pub struct Expiry {
    replication: Arc<Replication>,
    hosted: Arc<HostedPartition>,
    /// The term and attribute for which a sweep of all items has finished or is running. In a strong partition, whose
    /// leader changes often, the version of the setting replaces the term.
    swept: Option<(u64, String)>,
    /// The key after which the sweep continues: `Some(None)` at its start, and `None` once it has finished.
    sweep: Option<Option<Vec<u8>>>,
    is_due_soon: bool,
}

impl Expiry {
    pub fn new(replication: &Arc<Replication>, hosted: &Arc<HostedPartition>) -> Self {
        let replication = Arc::clone(replication);
        let hosted = Arc::clone(hosted);
        Expiry { replication, hosted, swept: None, sweep: None, is_due_soon: false }
    }

    fn attribute(&self) -> Option<String> {
        let state = self.replication.node.control.region_state();
        let attribute = state.table_by_id(self.hosted.spec.table)?.definition.ttl.clone();
        attribute.filter(|_| self.hosted.replica.owns_items())
    }

    /// Copies the global definition's time to live to the marks of a strong partition, and removes it from those of any
    /// other partition. Returns what the marks have then.
    async fn update_marks(&mut self) -> Result<Option<TimeToLive>, String> {
        if self.hosted.strong.is_some() && self.has_setting_of_lost_record().await {
            self.swept = None;
            self.record(None).await?;
        }
        let stored = self.hosted.replica.marks().time_to_live.clone();
        let mut next = None;
        if self.hosted.strong.is_some() {
            let global = self.replication.node.control.global_state();
            let is_newer = |version: u64| stored.as_ref().is_none_or(|it| it.version < version);
            let record = global
                .strong_table(self.hosted.spec.table)
                .filter(|record| global.is_supported() && is_newer(record.version));
            let Some(record) = record else { return Ok(stored) };
            let attribute = record.definition.ttl.clone();
            next = Some(TimeToLive { version: record.version, attribute, is_swept: false });
        }
        if next != stored {
            self.record(next).await?;
        }
        Ok(self.hosted.replica.marks().time_to_live.clone())
    }

    /// Whether the marks are ahead of the current global record. The versions of a record begin again with a later
    /// conversion, and after a replaced global group has forgotten it.
    async fn has_setting_of_lost_record(&self) -> bool {
        let Some(stored) = self.hosted.replica.marks().time_to_live.clone() else { return false };
        let is_ahead = || {
            let global = self.replication.node.control.global_state();
            global.strong_table(self.hosted.spec.table).is_some_and(|record| {
                record.version < stored.version
                    || record.version == stored.version && record.definition.ttl != stored.attribute
            })
        };
        is_ahead() && self.replication.confirm_global().await && is_ahead()
    }

    async fn record(&self, setting: Option<TimeToLive>) -> Result<(), String> {
        let recorded = self.hosted.execute_internal(InternalRequest::TimeToLive(setting)).await;
        recorded.map(drop).map_err(|refused| refused.to_string())
    }

    /// Every write after the setting was evaluated with it, so a sweep needs no preparation and outlasts terms.
    async fn step_strong(&mut self, setting: TimeToLive) -> Result<Duration, String> {
        // While the catalog differs from the marks, one of them is about to change.
        let Some(attribute) = self.attribute().filter(|it| Some(it) == setting.attribute.as_ref())
        else {
            return Ok(INTERVAL);
        };
        let wanted = Some((setting.version, attribute.clone()));
        if setting.is_swept {
            self.sweep = None;
        } else if self.swept != wanted {
            self.swept = wanted;
            self.sweep = Some(None);
        } else if self.sweep.is_none() {
            self.record(Some(TimeToLive { is_swept: true, ..setting })).await?;
        }
        self.step(&attribute).await
    }

    /// Begins a sweep, once for each term and attribute. The sweep must not miss an item that was written
    /// without an expiry entry. It therefore first waits until the write pipeline knows the attribute, and
    /// the pipeline's earlier writes are applied.
    async fn begin_sweep(&mut self, term: u64, attribute: &str) -> Result<(), String> {
        let wanted = (term, attribute.to_owned());
        if self.swept.as_ref() == Some(&wanted) {
            return Ok(());
        }
        let mut settings = self.hosted.settings.subscribe();
        let received = settings.wait_for(|received| received.ttl.as_deref() == Some(attribute));
        let received = rt::timeout(INTERVAL, received).await;
        received
            .map_err(|_| "the pipeline has not received the time to live setting yet")?
            .map_err(|e| e.to_string())?;
        self.hosted
            .execute_internal(InternalRequest::Schedule(Vec::new()))
            .await
            .map_err(|e| e.to_string())?;
        self.swept = Some(wanted);
        self.sweep = Some(None);
        Ok(())
    }

    async fn step(&mut self, attribute: &str) -> Result<Duration, String> {
        let mut interval = INTERVAL;
        if let Some(after) = self.sweep.clone() {
            let hosted = Arc::clone(&self.hosted);
            let attribute = attribute.to_owned();
            let scanned = rt::blocking(move || {
                let view = hosted.engine.view().map_err(|e| e.to_string())?;
                let after = after.as_deref();
                find_unindexed_expiries(view.as_ref(), &hosted.spec, &attribute, after, SWEEP_MAX)
                    .map_err(|e| e.to_string())
            });
            let (found, next) = scanned.await?;
            if !found.is_empty() {
                self.hosted
                    .execute_internal(InternalRequest::Schedule(found))
                    .await
                    .map_err(|e| e.to_string())?;
            }
            interval = if next.is_some() { SWEEP_INTERVAL } else { interval };
            self.sweep = next.map(Some);
        }
        let due = self.due_items()?;
        if due.len() >= DUE_MAX {
            interval = SWEEP_INTERVAL;
        }
        let to_delete: Vec<ExpiryEntry> =
            due.into_iter().filter(|(due_s, key)| self.is_deleted_here(*due_s, key)).collect();
        if !to_delete.is_empty()
            && self.replication.node.confirm_current(self.hosted.spec.table).await.is_ok()
        {
            match self
                .hosted
                .expire(
                    &self.replication.node.control,
                    &self.replication.node.items.currency,
                    to_delete,
                )
                .await
            {
                Ok(true) => interval = SWEEP_INTERVAL,
                Ok(false) | Err(Refused::Moving(_)) => {}
                Err(refused) => return Err(refused.to_string()),
            }
        }
        let next = next_expiry_s(self.hosted.engine.as_ref(), self.hosted.spec.partition);
        let next = next.map_err(|e| e.to_string())?;
        self.is_due_soon = next.is_some_and(|due| due <= self.now_s().saturating_add(DUE_SOON_S));
        Ok(interval)
    }

    fn now_s(&self) -> u64 {
        self.replication.node.options.clock.now_ms() / 1000
    }

    fn due_items(&self) -> Result<Vec<ExpiryEntry>, String> {
        let received =
            self.replication.received_upto(&self.hosted.spec, &self.hosted.replica.marks());
        if self
            .replication
            .node
            .items
            .currency
            .check_background_writes(self.hosted.spec.table)
            .is_err()
        {
            return Ok(Vec::new());
        }
        if self.replication.node.clock.is_wrong() {
            return Ok(Vec::new());
        }
        let now_s = self.now_s();
        let mut upto_s = received.map_or(0, |upto| now_s.min(upto.ms() / 1000));
        rt::planted!(EarlyExpiry, upto_s = now_s);
        if now_s - upto_s > LAG_S_MAX {
            return Ok(Vec::new());
        }
        let view = self.hosted.engine.view().map_err(|e| e.to_string())?;
        due_items(view.as_ref(), self.hosted.spec.partition, upto_s, DUE_MAX)
            .map_err(|e| e.to_string())
    }

    /// Whether this region is responsible for deleting an expired item.
    fn is_deleted_here(&self, due_s: u64, key: &[u8]) -> bool {
        let spec = &self.hosted.spec;
        let catalog = self.replication.node.catalog();
        let writer =
            catalog.table_by_id(spec.table).and_then(|table| table.write_region()?.region.as_ref());
        if let Some(writer) = writer {
            return writer == catalog.region_name();
        }
        if self.replication.regions.targets(spec.table).is_empty()
            || due_s.saturating_add(OTHER_REGION_GRACE_S) <= self.now_s()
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
        self.attribute().is_none() || self.sweep.is_none() && !self.is_due_soon
    }

    async fn tick(&mut self, term: Option<u64>) -> Result<NextTick, String> {
        let Some(term) = term else { return Ok(None) };
        if !self.hosted.replica.owns_items() {
            return Ok(None);
        }
        let setting = self.update_marks().await?;
        if let Some(strong) = &self.hosted.strong {
            let Some(setting) = setting.filter(|_| !strong.is_witness) else {
                return Ok(Some(INTERVAL));
            };
            return self.step_strong(setting).await.map(Some);
        }
        let Some(attribute) = self.attribute() else {
            // Items that are written from now on get no expiry entries.
            self.swept = None;
            self.hosted.sleep_state.set_swept_ttl(None);
            return Ok(None);
        };
        self.begin_sweep(term, &attribute).await?;
        let interval = self.step(&attribute).await?;
        if self.sweep.is_none() {
            self.hosted.sleep_state.set_swept_ttl(Some(attribute));
        }
        Ok(Some(interval))
    }
}
