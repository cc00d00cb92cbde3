//! Reports to the region group how far a partition's history is verified. Shared backups (manifests) and the final
//! backup of a deleted table wait for these reports.
//!
//! Tested by `cluster_tests/backup/{backups,manifests}.rs`.

use super::{Archiver, Progress};
use crate::archiving::description::Description;
use crate::archiving::log::Interrupted;
use meridian_base::{BackupId, is_ahead_of_clock};
use meridian_control::region::{
    BackupCommand, BackupKind, BackupRecord, Command, ManifestStep, VerifiedHistory,
};
use meridian_partition::ClosedCommitTime;
use meridian_runtime as rt;

impl Archiver {
    /// The manifests that have a point in time and wait for this partition, each with that time.
    pub(super) fn awaiting_manifests(&self) -> Vec<(BackupId, u64)> {
        let state = self.archive.node.control.region_state();
        let spec = &self.hosted.spec;
        let awaiting =
            state.manifests_of(spec.table).filter(|it| it.awaits_history(spec.partition));
        awaiting.filter_map(|backup| Some((backup.id, backup.point_in_time_ms()?))).collect()
    }

    /// `stored` is the last closed time that the partition's own segments cover.
    pub(super) async fn report_to_manifests(
        &self,
        progress: &mut Progress,
        stored: ClosedCommitTime,
    ) {
        let awaiting = self.awaiting_manifests();
        let Some(first_ms) = awaiting.iter().map(|(_, at_ms)| *at_ms).min() else { return };
        // Move the checkpoint forward now, or the backup would wait for up to two read-back intervals. Only the
        // earliest backup does so, which keeps later backups from postponing the read-back indefinitely.
        if progress.checkpoint.commit_ms < first_ms && first_ms <= stored.commit_ms {
            progress.checkpoint = stored;
            progress.readback_at = rt::now() + self.archive.readback_interval();
        }
        let partition = self.hosted.spec.partition;
        let verified = progress.verified;
        let history =
            VerifiedHistory { base: progress.base.position.0, position: verified.position.0 };
        for (backup, at_ms) in awaiting {
            if at_ms <= verified.commit_ms && progress.base_readback_at.is_none() {
                let step = ManifestStep::Verified { partition, history };
                let command = Command::Backup(BackupCommand::Manifest { backup, step });
                // If the proposal fails, the next round repeats it, unless the backup has ended or become a full one.
                let _ = self.archive.node.propose_to_region(&command).await;
            }
        }
    }

    /// If the table is being deleted, reports that its final backup contains all of this partition.
    /// This waits until everything has been read back, because nothing can be uploaded again
    /// afterwards.
    pub(super) async fn report_final_backup(
        &self,
        progress: &mut Progress,
        closed: ClosedCommitTime,
    ) -> Result<(), Interrupted> {
        let partition = self.hosted.spec.partition;
        let state = self.archive.node.control.region_state();
        let of_system = |backup: &&BackupRecord| backup.kind == BackupKind::System;
        for backup in state.backups_in_progress(self.hosted.spec.table).filter(of_system) {
            let BackupRecord { id, at_ms, .. } = backup;
            let mut based_ms = progress.base.commit_ms;
            let committed_ms = self.hosted.replica.header().committed_ms;
            if is_ahead_of_clock(committed_ms, self.archive.node.options.clock.now_ms()) {
                // The last writes preceded the deletion, but their commit times are later. The backup's time must
                // include them.
                based_ms = based_ms.max(committed_ms);
            }
            if based_ms > *at_ms {
                // The history begins only at that time, for example if recovery was enabled just before.
                let command =
                    Command::Backup(BackupCommand::Based { backup: *id, partition, based_ms });
                self.archive
                    .node
                    .propose_to_region(&command)
                    .await
                    .map_err(Interrupted::Control)?;
            } else if progress.verified.commit_ms >= *at_ms {
                // The last watermark is read back too, because no later one will replace it.
                let watermark = self.stored_watermark(partition).await?;
                if watermark.is_none_or(|watermark| watermark.commit_ms < *at_ms) {
                    continue;
                }
                if self.hosted.replica.marks().birth.is_some() {
                    // The first partition may have finished before a split created this one.
                    self.update_meta_object(&mut Description::default(), true).await?;
                }
                let backup = *id;
                let covered_ms = progress.verified.commit_ms;
                let command =
                    Command::Backup(BackupCommand::Covered { backup, partition, covered_ms });
                self.archive
                    .node
                    .propose_to_region(&command)
                    .await
                    .map_err(Interrupted::Control)?;
            } else if progress.checkpoint.commit_ms < *at_ms && closed.commit_ms >= *at_ms {
                // No write follows, so the last check is immediate: a client may be waiting for the name.
                progress.checkpoint = closed;
                progress.readback_at = rt::now();
                progress.base_readback_at = progress.base_readback_at.map(|_| rt::now());
            }
        }
        Ok(())
    }

    /// Whether the table is being deleted and this partition has been read back completely. The replica stays until the
    /// other partitions have finished too.
    pub(super) fn is_history_complete(&self) -> bool {
        let table = self.hosted.spec.table;
        let partition = self.hosted.spec.partition;
        let state = self.archive.node.control.region_state();
        // A replica that was deleted and recreated in this region has the same id, and its old backup remains.
        let created_ms = state.table_by_id(table).map(|table| table.created_ms);
        let is_awaited_by_backup =
            state.manifests_of(table).any(|backup| backup.awaits_history(partition));
        !is_awaited_by_backup
            && state.all_backups().values().any(|backup| {
                backup.kind == BackupKind::System
                    && backup.table == table
                    && created_ms.is_none_or(|created_ms| created_ms == backup.table_created_ms)
                    && backup
                        .parts
                        .get(&partition)
                        .map_or(backup.is_available(), |part| part.covered_ms >= backup.at_ms)
            })
    }
}
