//! Keeps the region's receipt log, on the leader of the region group.
//!
//! # Invariants
//!
//! - A slow store delays the uploads, but not the observations.
//!
//! Tested by `cluster_tests/backup/currency.rs` of `meridian-node`.

use super::points::read_receipts;
use crate::objects::Objects;
use crate::plans::state::Plans;
use async_trait::async_trait;
use meridian_archive::{ObjectName, Receipt, ReceiptLog, Subject};
use meridian_control::region::TableRecord;
use meridian_control::table::ReplicaStatus;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_secs(1);
/// The log is stored once in this many of the archive's upload intervals.
const INTERVALS_PER_UPLOAD: u32 = 2;
/// Twice the longest recovery period, because the history of a deleted table is kept for another one.
const RETENTION_MS: u64 = 70 * 24 * 3600 * 1000;

pub struct ReceiptRecorder {
    plans: Arc<Plans>,
    /// `None` until the stored log has been read.
    open: Option<OpenLog>,
}

struct OpenLog {
    log: watch::Sender<ReceiptLog>,
    _uploads: Task,
}

impl ReceiptRecorder {
    pub fn new(plans: Arc<Plans>) -> Self {
        ReceiptRecorder { plans, open: None }
    }

    fn upload_interval(&self) -> Duration {
        self.plans.archive.upload_interval() * INTERVALS_PER_UPLOAD
    }

    /// Returns `None` while the region needs no log, or cannot read it. The archivers report a failing store.
    async fn open_log(&self) -> Option<OpenLog> {
        let node = &self.plans.archive.node;
        let is_needed = node.control.global_state().regions().len() > 1
            && node.control.region_state().tables().values().any(|it| it.own.recovery.is_some());
        if !is_needed {
            return None;
        }
        let objects = self.plans.archive.objects_of(Subject::REGION)?;
        let stored = read_receipts(&objects).await;
        let stored =
            stored.inspect_err(|error| tracing::debug!(%error, "cannot read the receipt log"));
        let log = watch::Sender::new(stored.ok()?);
        let uploads = upload(objects, log.subscribe(), self.upload_interval());
        Some(OpenLog { log, _uploads: Task::start(uploads) })
    }

    async fn receipts(&self) -> Vec<Receipt> {
        let state = self.plans.archive.node.control.region_state();
        let mut tables: Vec<&TableRecord> = Vec::new();
        for table in state.tables().values() {
            let is_replica = table.replica_status(state.name()) == Some(ReplicaStatus::Active);
            if is_replica && table.own.recovery.is_some() {
                tables.push(table);
            }
        }
        if tables.is_empty() {
            return Vec::new();
        }
        self.plans.regions.receipts(&tables).await
    }
}

#[async_trait]
impl RegionTask for ReceiptRecorder {
    async fn tick(&mut self, _term: u64) -> Result<NextTick, String> {
        if self.open.is_none() {
            self.open = self.open_log().await;
        }
        let Some(open) = &self.open else { return Ok(Some(INTERVAL)) };
        let receipts = self.receipts().await;
        let archive = &self.plans.archive;
        let now_ms = archive.node.options.clock.now_ms();
        let stored_within_ms =
            u64::try_from(self.upload_interval().as_millis()).unwrap_or(u64::MAX);
        open.log.send_if_modified(|log| {
            if archive.trusts_clock() {
                log.expire(now_ms.saturating_sub(RETENTION_MS));
            }
            log.observe(now_ms, stored_within_ms, &receipts)
        });
        Ok(Some(INTERVAL))
    }
}

async fn upload(objects: Arc<Objects>, mut log: watch::Receiver<ReceiptLog>, interval: Duration) {
    while log.changed().await.is_ok() {
        let plain = log.borrow_and_update().encode();
        if let Err(error) = objects.put(&ObjectName::Receipts, plain).await {
            tracing::debug!(%error, "cannot store the receipt log; retrying");
            log.mark_changed();
        }
        rt::sleep(interval).await;
    }
}
