//! Decides when a partition takes its next base backup, and verifies the last one.
//!
//! Tested by `cluster_tests/backup/{archive,manifests,store_faults}.rs`.

use super::{Archiver, NextBaseBackup, Progress};
use crate::archiving::base_backup::BaseBackupView;
use crate::archiving::log::Interrupted;
use crate::archiving::maintenance::DAY_MS;
use crate::archiving::readback::{
    discard_damaged_base, has_gap_marker, put_gap_marker, verify_base_backup,
};
use crate::objects::log_damage;
use meridian_archive::BaseBackupEnd;
use meridian_control::region::ScrubFinding;
use meridian_replica::refused::Refused;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of segments below which no new base is taken, however small the last one is.
const LOG_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// The minimum number of base backups per recovery period, if there are changes.
const BASES_PER_PERIOD: u32 = 7;
/// The age at which a base is replaced in a table with manifests, each of which retains a whole base.
const SHARED_BASE_DAYS: u64 = 30;

impl Archiver {
    /// Reads the last base backup back in the background. Returns true once it is verified. A damaged one is marked for
    /// replacement.
    pub(super) async fn verify_last_base(
        &self,
        progress: &mut Progress,
    ) -> Result<bool, Interrupted> {
        let objects = Arc::clone(&self.objects);
        let base = progress.base;
        let read = async move { verify_base_backup(&objects, base).await };
        let running = progress.base_read.get_or_insert_with(|| rt::spawn_background(read));
        if !running.is_finished() {
            return Ok(false);
        }
        let read = running.await;
        progress.base_read = None;
        let Some(found_damage) = read.map_err(|_| Refused::Retry)?? else { return Ok(true) };
        log_damage(&found_damage);
        progress.damaged_base = Some(progress.base);
        Ok(false)
    }

    /// Takes a new base backup in the background if the segments since the last one are larger than it, or if it is so
    /// old that objects would outlive the recovery period.
    pub(super) async fn renew_base(
        &self,
        progress: &mut Progress,
        next_base: &mut Option<NextBaseBackup>,
    ) -> Result<(), Interrupted> {
        if let Some(running) = next_base.take_if(|task| task.is_finished()) {
            let base = running.await.map_err(|_| Refused::Retry)??;
            // The base is obsolete if the archive has restarted in the meantime.
            if base.position >= progress.base.position {
                progress.base = base;
                progress.log_bytes = 0;
                progress.base_read = None;
                // The deletion of a table does not wait for the usual delay.
                let is_deleted = self.is_deleted(&self.archive.node.control.region_state());
                let delay =
                    if is_deleted { Duration::ZERO } else { self.archive.readback_interval() };
                progress.base_readback_at = Some(rt::now() + delay);
            }
        }
        let log_exceeds_base = progress.log_bytes > progress.base.bytes.max(LOG_BYTES_MIN);
        let is_old = progress.archived > progress.base.position && self.is_old(progress.base);
        // The last base backup is verified first. Otherwise a busy partition would never have a verified one.
        let is_due = progress.base_readback_at.is_none()
            && (log_exceeds_base || is_old || self.lacks_base(progress));
        if (is_due || progress.damaged_base.is_some()) && next_base.is_none() {
            let hosted = Arc::clone(&self.hosted);
            let objects = Arc::clone(&self.objects);
            let damaged = progress.damaged_base.take();
            let taken = async move {
                // If only a segment is damaged, the times before it can still be restored.
                let has_gap = match damaged {
                    Some(old) if has_gap_marker(&objects, old).await? => {
                        verify_base_backup(&objects, old).await?.is_some()
                    }
                    Some(_) | None => false,
                };
                let view = BaseBackupView::open(&hosted).await?;
                if has_gap {
                    put_gap_marker(&objects, view.end).await?;
                }
                let base = view.store(&hosted, &objects).await?;
                if let Some(damaged) = damaged.filter(|old| old.position < base.position) {
                    discard_damaged_base(&objects, damaged).await?;
                }
                Ok(base)
            };
            *next_base = Some(rt::spawn_background(taken));
        }
        Ok(())
    }

    fn is_old(&self, base: BaseBackupEnd) -> bool {
        let age_ms = self.archive.node.options.clock.now_ms().saturating_sub(base.closed_ms);
        let is_shared = || {
            let state = self.archive.node.control.region_state();
            state.manifests_of(self.hosted.spec.table).next().is_some()
        };
        age_ms > u64::from(self.recovery.days.div_ceil(BASES_PER_PERIOD)) * DAY_MS
            && (age_ms > SHARED_BASE_DAYS * DAY_MS || !is_shared())
    }

    /// Requests a new base backup if the region group has recorded damage since the last one. Reports the repair once
    /// the new base backup is verified.
    pub(super) async fn repair_reported_damage(
        &self,
        progress: &mut Progress,
        is_taking_base: bool,
    ) {
        let table = self.hosted.spec.table;
        let partition = self.hosted.spec.partition;
        let state = self.archive.node.control.region_state();
        let damage = state.table_by_id(table).and_then(|it| it.unrepaired_damage(partition));
        let Some(base_min) = damage.map(|damage| damage.base_min) else {
            progress.requested_repair = None;
            return;
        };
        if progress.requested_repair.replace(base_min) != Some(base_min)
            && progress.base.position.0 < base_min
        {
            progress.damaged_base = Some(progress.base);
        } else if progress.damaged_base.is_none()
            && !is_taking_base
            && progress.base_readback_at.is_none()
        {
            // If the proposal fails, the next round repeats it.
            let _ = self
                .archive
                .record_finding(table, partition, ScrubFinding::Repaired { base_min })
                .await;
        }
    }
}
