//! Tells the backups that rest on a partition's history when it is verified up to their time: manifests, and the
//! backup of a deleted table.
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
        let (state, spec) = (self.node.control.region_state(), &self.hosted.spec);
        let awaiting =
            state.manifests_of(spec.table).filter(|it| it.awaits_history(spec.partition));
        awaiting.filter_map(|backup| Some((backup.id, backup.moment_ms()?))).collect()
    }

    /// `stored` is the last closed time that the partition's own segments cover.
    pub(super) async fn report_to_manifests(
        &self,
        progress: &mut Progress,
        stored: ClosedCommitTime,
    ) {
        let awaiting = self.awaiting_manifests();
        let Some(first_ms) = awaiting.iter().map(|(_, at_ms)| *at_ms).min() else { return };
        // Otherwise it would take up to two intervals. Only the earliest counts, so that the checks cannot starve.
        if progress.checkpoint.commit_ms < first_ms && first_ms <= stored.commit_ms {
            progress.checkpoint = stored;
            progress.check_at = rt::now() + self.node.check_every();
        }
        let (partition, checked) = (self.hosted.spec.partition, progress.checked);
        let history =
            VerifiedHistory { base: progress.base.position.0, position: checked.position.0 };
        for (backup, at_ms) in awaiting {
            if at_ms <= checked.commit_ms && progress.check_base_at.is_none() {
                let step = ManifestStep::Verified { partition, history };
                let command = Command::Backup(BackupCommand::Manifest { backup, step });
                // The next round repeats it, unless the backup has ended or become a full one.
                let _ = self.node.propose_to_region(&command).await;
            }
        }
    }

    /// If the table is being deleted, reports that its final backup contains all of this partition.
    /// This waits until everything has been read back, because nothing can be uploaded again
    /// afterwards.
    pub(super) async fn end_history(
        &self,
        progress: &mut Progress,
        closed: ClosedCommitTime,
    ) -> Result<(), Interrupted> {
        let partition = self.hosted.spec.partition;
        let state = self.node.control.region_state();
        let of_system = |backup: &&BackupRecord| backup.kind == BackupKind::System;
        for backup in state.backups_under_way(self.hosted.spec.table).filter(of_system) {
            let BackupRecord { id, at_ms, .. } = backup;
            let mut based_ms = progress.base.commit_ms;
            let committed_ms = self.hosted.replica.header().committed_ms;
            if is_ahead_of_clock(committed_ms, self.node.options.clock.now_ms()) {
                // The last writes count only from that time, although they preceded the deletion.
                based_ms = based_ms.max(committed_ms);
            }
            if based_ms > *at_ms {
                // The history begins only there, as where recovery was turned on just before.
                let command =
                    Command::Backup(BackupCommand::Based { backup: *id, partition, based_ms });
                self.node.propose_to_region(&command).await.map_err(Interrupted::Control)?;
            } else if progress.checked.commit_ms >= *at_ms {
                // The last watermark is read back, too: none is put afterwards.
                let watermark = self.stored_watermark(partition).await?;
                if watermark.is_none_or(|watermark| watermark.commit_ms < *at_ms) {
                    continue;
                }
                if self.hosted.replica.marks().birth.is_some() {
                    // The first partition may have finished before this one was born.
                    self.describe(&mut Description::default(), true).await?;
                }
                let (backup, covered_ms) = (*id, progress.checked.commit_ms);
                let command =
                    Command::Backup(BackupCommand::Covered { backup, partition, covered_ms });
                self.node.propose_to_region(&command).await.map_err(Interrupted::Control)?;
            } else if progress.checkpoint.commit_ms < *at_ms && closed.commit_ms >= *at_ms {
                // No write follows, so the last check is immediate: a client may be waiting for the name.
                progress.checkpoint = closed;
                progress.check_at = rt::now();
                progress.check_base_at = progress.check_base_at.map(|_| rt::now());
            }
        }
        Ok(())
    }

    /// True when the table is being deleted and all of this partition was read back. The replica stays until the
    /// other partitions have got as far.
    pub(super) fn is_over(&self) -> bool {
        let (table, partition) = (self.hosted.spec.table, self.hosted.spec.partition);
        let state = self.node.control.region_state();
        // A replica that was deleted here and came back has the same id, and that backup stays.
        let created_ms = state.table_by_id(table).map(|table| table.created_ms);
        let is_awaited = state.manifests_of(table).any(|backup| backup.awaits_history(partition));
        !is_awaited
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
