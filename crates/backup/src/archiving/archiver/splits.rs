//! Hands a history over from a sealed parent to its children.
//!
//! The parent stores the split, its remaining changes and a last watermark, which lets the children continue. It
//! reads all that back as usual, and then drops its cursor.
//!
//! # Invariants
//!
//! - A child continues its parent's history only once the parent's watermark has reached the seal.
//! - A parent that cannot complete its history gives both children a gap marker before it drops its cursor.
//! - A child's cursor stays before the position at which the child was created until the parent has dropped its cursor.
//!
//! Tested by `cluster_tests/backup/splits.rs`.

use super::Archiver;
use crate::archiving::log::Interrupted;
use crate::archiving::readback::{
    discard_damaged_base, put_gap_marker, repair_log, verify_base_backup,
};
use crate::objects::{ObjectError, log_damage, separate_damage};
use meridian_archive::{BaseBackupEnd, ObjectName, Split, Watermark};
use meridian_base::{PartitionId, Position};
use meridian_partition::{Birth, Consumer, Seal};
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// Initial and maximum interval between a child's reads of its parent's watermark.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

impl Archiver {
    /// Starts a task that moves the cursor to the position at which this child was created, once the parent has dropped
    /// its own cursor.
    pub(super) fn start_cursor_handover(&self) -> Task {
        let archive = Arc::clone(&self.archive);
        let hosted = Arc::clone(&self.hosted);
        Task::start_background(async move {
            while let Err(error) = archive.node.await_parent(&hosted, Consumer::Archive).await {
                tracing::debug!(
                    partition = hosted.spec.partition.0,
                    why = error.to_string(),
                    "waiting for the parent's archive"
                );
                rt::sleep(POLL_INTERVAL_MAX).await;
            }
        })
    }

    /// Waits until the parent's history is complete or will never be. In the first case it returns the base
    /// backup that stands for that history.
    pub(super) async fn await_inherited_base(&self) -> Result<Option<BaseBackupEnd>, Interrupted> {
        let Some(birth) = self.hosted.replica.marks().birth else { return Ok(None) };
        let mut interval = POLL_INTERVAL_MIN;
        loop {
            let is_last_try = !self.awaits_parent();
            if self.is_parent_archived(birth).await? {
                return Ok(Some(self.inherited_base(birth)));
            }
            if is_last_try {
                return Ok(None);
            }
            rt::sleep(interval).await;
            interval = POLL_INTERVAL_MAX.min(interval * 2);
        }
    }

    pub(super) fn inherited_base(&self, birth: Birth) -> BaseBackupEnd {
        BaseBackupEnd::inherited(self.hosted.spec.partition, birth.position, birth.commit_ms)
    }

    /// Whether this partition is the child of a split whose parent has not finished archiving.
    pub(super) fn awaits_parent(&self) -> bool {
        self.hosted.replica.marks().awaited_birth(Consumer::Archive).is_some()
    }

    async fn is_parent_archived(&self, birth: Birth) -> Result<bool, ObjectError> {
        Ok(self.stored_watermark(birth.parent).await?.is_some_and(|mark| {
            mark.position.next() == birth.position && mark.commit_ms >= birth.commit_ms
        }))
    }

    /// A partition's own watermark; none if it is missing or damaged.
    pub(super) async fn stored_watermark(
        &self,
        of: PartitionId,
    ) -> Result<Option<Watermark>, ObjectError> {
        Ok(separate_damage(self.objects.partition_watermark(of).await)?.ok().flatten())
    }

    /// Completes the history of this sealed partition, and drops the cursor.
    pub(super) async fn archive_sealed_partition(&self, seal: &Seal) -> Result<(), Interrupted> {
        self.hosted.barrier.pass().await?;
        let Some(cursor) = self.cursor() else { return Ok(()) };
        let split = Split {
            parent: self.hosted.spec.partition,
            range: self.hosted.spec.range.clone(),
            key: seal.key.clone(),
            children: seal.children,
            position: self.hosted.replica.header().position,
            commit_ms: seal.commit_ms,
        };
        self.objects.put(&split.name(), split.encode()).await?;
        if !self.complete_history(&split, cursor).await? {
            tracing::info!(
                partition = split.parent.0,
                "a partition was split with an incomplete archive: the recovery window starts with the base \
                 backups of its children"
            );
            for child in split.children {
                put_gap_marker(&self.objects, split.inherited_base(child)).await?;
            }
        }
        while self.awaits_parent() {
            rt::sleep(POLL_INTERVAL_MIN).await;
        }
        self.hosted.execute_internal(InternalRequest::DropConsumer(Consumer::Archive)).await?;
        Ok(())
    }

    /// Returns false if completing the history requires a base backup, which a sealed partition cannot take.
    async fn complete_history(&self, split: &Split, cursor: Position) -> Result<bool, Interrupted> {
        let inherited_base = self.await_inherited_base().await?;
        let stored = self.stored_watermark(split.parent).await?;
        let watermark_position = stored.map(|mark| mark.position).unwrap_or_default();
        let mut reached =
            match self.verify_stored_history(cursor, watermark_position, inherited_base).await {
                Ok(Some(reached)) => reached,
                Ok(None) | Err(Interrupted::Diverged) => return Ok(false),
                Err(error) => return Err(error),
            };
        rt::planted!(UnarchivedParent, {
            self.log.put_watermark(split.position, split.commit_ms).await?;
            return Ok(true);
        });
        while reached.archived < split.position {
            let put = self.log.put_segment(reached.archived).await?;
            reached.archived = put.last;
            reached.segments.push(put.name);
        }
        let commit_ms = stored.map_or(0, |mark| mark.commit_ms).max(split.commit_ms);
        let last = Watermark { commit_ms, ..split.last_watermark() };
        self.log.put_watermark(last.position, last.commit_ms).await?;

        self.await_durability().await;
        if Some(reached.base) != inherited_base
            && let Some(found_damage) = verify_base_backup(&self.objects, reached.base).await?
        {
            // The next attempt continues from the preceding base backup, if there is one.
            log_damage(&found_damage);
            discard_damaged_base(&self.objects, reached.base).await?;
            return Err(ObjectError::from(found_damage).into());
        }
        let after = cursor.max(reached.history_start);
        while !(repair_log(&self.log, &mut reached.segments, after, split.position).await?
            & self.verify_and_repair(split, last).await?)
        {
            self.await_durability().await;
        }
        Ok(true)
    }

    /// Waits until the store has had time to make the uploads durable, unless the table's deletion is waiting.
    async fn await_durability(&self) {
        let mut state = self.archive.node.control.watch_region();
        let is_deleted = state.wait_for(|state| self.is_deleted(state));
        let _ = rt::timeout(self.archive.readback_interval(), is_deleted).await;
    }

    /// Reads back the keys, the split and the watermark. Returns false if one had to be uploaded again.
    async fn verify_and_repair(&self, split: &Split, last: Watermark) -> Result<bool, ObjectError> {
        let watermark = ObjectName::Watermark { partition: split.parent };
        let found_damage = [
            self.objects.verify_and_repair_keys().await?,
            self.objects.verify_or_reupload(&split.name(), split.encode()).await?,
            self.objects.verify_or_reupload(&watermark, last.encode()).await?,
        ];
        Ok(found_damage.iter().flatten().inspect(|found_damage| log_damage(found_damage)).count()
            == 0)
    }
}
