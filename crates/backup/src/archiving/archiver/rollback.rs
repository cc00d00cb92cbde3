//! Keeps a partition that has lost committed changes, as in an accepted rollback, from continuing the archived history
//! that contains them. Its change log reuses the lost positions, and would therefore reuse the names of their objects.
//!
//! # Invariants
//!
//! - Nothing is archived while the archive reaches further than the change log. Meanwhile, backups copy the table
//!   instead of sharing the archive.
//! - A history restarts only at a position that no stored segment, base backup or pin exceeds.
//!
//! Tested by `cluster_tests/backup/manifests.rs`.

use super::{Archiver, ends_after};
use crate::archiving::base_backup::BaseBackupView;
use crate::archiving::log::Interrupted;
use crate::archiving::readback::{contradicts_change_log, put_gap_marker};
use crate::restore::reading::StoredHistory;
use meridian_archive::ObjectName;
use meridian_base::Position;
use meridian_control::region::ScrubFinding;

impl Archiver {
    /// Fails with `Diverged` if the stored history is ahead of the change log, or its base backup has lost changes.
    /// Reading back compares the segments after the base backup.
    pub(super) async fn check_continuity(
        &self,
        found: &StoredHistory,
        cursor: Position,
    ) -> Result<(), Interrupted> {
        let end = last_position(&found.segments).max(found.archived);
        if self.hosted.replica.header().position < end {
            // A newer leader may have uploaded those objects, so confirm the leadership and compare again.
            self.hosted.barrier.pass().await?;
            if self.hosted.replica.header().position < end {
                return Err(Interrupted::Diverged);
            }
        }
        let after = cursor.max(found.history_start);
        let base = found.base.position;
        for name in &found.segments {
            let is_in_base = after < base && name.range().is_some_and(|(first, _)| first <= base);
            if is_in_base
                && ends_after(name, after)
                && contradicts_change_log(&self.log, name).await?
            {
                return Err(Interrupted::Diverged);
            }
        }
        Ok(())
    }

    /// Takes a base backup with a gap marker. If the history `has_diverged`, its last position is not reused either.
    pub(super) async fn restart_history(
        &self,
        has_diverged: bool,
    ) -> Result<StoredHistory, Interrupted> {
        let prefix = ObjectName::partition_prefix(self.hosted.spec.partition);
        // List before opening the view, so that the view has the changes of every earlier leader.
        let end = last_position(&self.objects.list(&prefix).await?);
        let view = BaseBackupView::open(&self.hosted).await?;
        let position = view.end.position;
        if position < end || has_diverged && position == end {
            drop(view);
            self.require_base_after(end).await?;
            return Err(Interrupted::RolledBack { position, end });
        }
        put_gap_marker(&self.objects, view.end).await?;
        Ok(StoredHistory::starting_with(view.store(&self.hosted, &self.objects).await?))
    }

    /// Records the history as damaged, so that no backup waits for it or shares it.
    async fn require_base_after(&self, end: Position) -> Result<(), Interrupted> {
        let table = self.hosted.spec.table;
        let partition = self.hosted.spec.partition;
        let state = self.archive.node.control.region_state();
        let base_min = end.next().0;
        let known = state.table_by_id(table).and_then(|it| it.unrepaired_damage(partition));
        if known.is_some_and(|damage| damage.base_min >= base_min) {
            return Ok(());
        }
        let finding = ScrubFinding::Suspected { base_min };
        self.archive.record_finding(table, partition, finding).await.map_err(Interrupted::Control)
    }
}

/// The greatest position of the segments, base backups and pins among some names.
fn last_position(names: &[ObjectName]) -> Position {
    let position = |name: &ObjectName| match *name {
        ObjectName::Log { last, .. } | ObjectName::Pin { last, .. } => Some(last),
        ObjectName::BaseBackupEnd { position, .. } => Some(position),
        _ => None,
    };
    names.iter().filter_map(position).max().unwrap_or_default()
}
