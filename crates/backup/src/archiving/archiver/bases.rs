//! Decides when a partition takes its next base backup, and verifies the last one.
//!
//! Tested by `cluster_tests/backup/{archive,manifests,store_faults}.rs`.

use super::{Archiver, NextBaseBackup, Progress};
use crate::archiving::base_backup::BaseBackupView;
use crate::archiving::log::Interrupted;
use crate::archiving::maintenance::DAY_MS;
use crate::archiving::readback::{begin_history, begins_history, give_up_base, read_base};
use crate::objects::note_damaged;
use meridian_archive::BaseBackupEnd;
use meridian_control::region::ScrubFinding;
use meridian_replica::refused::Refused;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of segments below which no new base is taken, however small the last one is.
const LOG_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// How many bases there are at least in the recovery period, if there are changes.
const BASES_IN_TIME: u32 = 7;
/// The age at which a base is replaced in a table with manifests, each of which retains a whole base.
const SHARED_BASE_DAYS: u64 = 30;

impl Archiver {
    /// Reads the last base back, beside everything else. True when it is as it was put; when it is not,
    /// another one is taken.
    pub(super) async fn has_base(&self, progress: &mut Progress) -> Result<bool, Interrupted> {
        let (objects, base) = (Arc::clone(&self.objects), progress.base);
        let read = async move { read_base(&objects, base).await };
        let under_way = progress.base_read.get_or_insert_with(|| rt::spawn_background(read));
        if !under_way.is_finished() {
            return Ok(false);
        }
        let read = under_way.await;
        progress.base_read = None;
        let Some(wrong) = read.map_err(|_| Refused::Retry)?? else { return Ok(true) };
        note_damaged(&wrong);
        progress.damaged_base = Some(progress.base);
        Ok(false)
    }

    /// Takes a new base, beside everything else, when the log since the last one outweighs it, or
    /// has gone on for so long that old objects would outlive their time.
    pub(super) async fn renew_base(
        &self,
        progress: &mut Progress,
        next_base: &mut Option<NextBaseBackup>,
    ) -> Result<(), Interrupted> {
        if let Some(under_way) = next_base.take_if(|task| task.is_finished()) {
            let base = under_way.await.map_err(|_| Refused::Retry)??;
            // The base is obsolete if the archive has restarted in the meantime.
            if base.position >= progress.base.position {
                progress.base = base;
                progress.log_bytes = 0;
                progress.base_read = None;
                // The deletion of a table does not wait for the usual delay.
                let is_deleted = self.is_deleted(&self.node.control.region_state());
                let delay = if is_deleted { Duration::ZERO } else { self.node.check_every() };
                progress.check_base_at = Some(rt::now() + delay);
            }
        }
        let outweighs = progress.log_bytes > progress.base.bytes.max(LOG_BYTES_MIN);
        let is_old = progress.archived > progress.base.position && self.is_old(progress.base);
        // The last one is read back first: otherwise a busy partition would never have one that counts.
        let is_due =
            progress.check_base_at.is_none() && (outweighs || is_old || self.lacks_base(progress));
        if (is_due || progress.damaged_base.is_some()) && next_base.is_none() {
            let (hosted, objects) = (Arc::clone(&self.hosted), Arc::clone(&self.objects));
            let damaged = progress.damaged_base.take();
            let taken = async move {
                // If only a segment is damaged, the times before it can still be restored.
                let has_gap = match damaged {
                    Some(old) if begins_history(&objects, old).await? => {
                        read_base(&objects, old).await?.is_some()
                    }
                    Some(_) | None => false,
                };
                let view = BaseBackupView::open(&hosted).await?;
                if has_gap {
                    begin_history(&objects, view.end).await?;
                }
                let base = view.store(&hosted, &objects).await?;
                if let Some(damaged) = damaged.filter(|old| old.position < base.position) {
                    give_up_base(&objects, damaged).await?;
                }
                Ok(base)
            };
            *next_base = Some(rt::spawn_background(taken));
        }
        Ok(())
    }

    fn is_old(&self, base: BaseBackupEnd) -> bool {
        let age_ms = self.node.options.clock.now_ms().saturating_sub(base.closed_ms);
        let is_shared = || {
            let state = self.node.control.region_state();
            state.manifests_of(self.hosted.spec.table).next().is_some()
        };
        age_ms > u64::from(self.recovery.days.div_ceil(BASES_IN_TIME)) * DAY_MS
            && (age_ms > SHARED_BASE_DAYS * DAY_MS || !is_shared())
    }

    /// Requests a base if the region group knows of damage since the last one, and reports when that is verified.
    pub(super) async fn repair(&self, progress: &mut Progress, takes_base: bool) {
        let (table, partition) = (self.hosted.spec.table, self.hosted.spec.partition);
        let state = self.node.control.region_state();
        let damage = state.table_by_id(table).and_then(|it| it.unrepaired_damage(partition));
        let Some(base_min) = damage.map(|damage| damage.base_min) else {
            progress.repairs = None;
            return;
        };
        if progress.repairs.replace(base_min) != Some(base_min)
            && progress.base.position.0 < base_min
        {
            progress.damaged_base = Some(progress.base);
        } else if progress.damaged_base.is_none() && !takes_base && progress.check_base_at.is_none()
        {
            // The next round repeats it if necessary.
            let _ = self
                .node
                .record_finding(table, partition, ScrubFinding::Repaired { base_min })
                .await;
        }
    }
}
