//! Hands a history over from a sealed parent to its children.
//!
//! The parent stores the split, its remaining changes and a last watermark, which lets the children continue. It
//! reads all that back as usual, and then drops its cursor.
//!
//! # Invariants
//!
//! - A child continues its parent's history only once the parent's watermark has reached the seal.
//! - A parent that cannot complete its history gives both children a gap marker before it drops its cursor.
//! - A child's cursor stays before its birth until the parent has dropped its cursor.
//!
//! Tested by `cluster_tests/backup/splits.rs`.

use super::Archiver;
use crate::archiving::log::Interrupted;
use crate::archiving::readback::{begin_history, give_up_base, read_base, repair_log};
use crate::objects::{ObjectError, as_put, note_damaged};
use meridian_archive::{BaseBackupEnd, ObjectName, Split, Watermark};
use meridian_base::{PartitionId, Position};
use meridian_partition::{Birth, Consumer, Seal};
use meridian_replica::partitions::pipeline::Order;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// Initial and maximum interval between a child's reads of its parent's watermark.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

impl Archiver {
    /// Moves the cursor to the birth position in the background, once the parent has dropped its own.
    pub(super) fn pass_birth(&self) -> Task {
        let (node, hosted) = (Arc::clone(&self.node), Arc::clone(&self.hosted));
        Task::start_background(async move {
            while let Err(why) = node.await_parent(&hosted, Consumer::Archive).await {
                tracing::debug!(
                    partition = hosted.spec.partition.0,
                    why,
                    "waiting for the parent's archive"
                );
                rt::sleep(POLL_INTERVAL_MAX).await;
            }
        })
    }

    /// Waits until the parent's history is complete or will never be. In the first case it returns the base
    /// backup that stands for that history.
    pub(super) async fn inherit(&self) -> Result<Option<BaseBackupEnd>, Interrupted> {
        let Some(birth) = self.hosted.replica.marks().birth else { return Ok(None) };
        let mut interval = POLL_INTERVAL_MIN;
        loop {
            let is_last_try = !self.awaits_parent();
            if self.is_parent_archived(birth).await? {
                return Ok(Some(self.inherited(birth)));
            }
            if is_last_try {
                return Ok(None);
            }
            rt::sleep(interval).await;
            interval = POLL_INTERVAL_MAX.min(interval * 2);
        }
    }

    pub(super) fn inherited(&self, birth: Birth) -> BaseBackupEnd {
        BaseBackupEnd::inherited(self.hosted.spec.partition, birth.position, birth.commit_ms)
    }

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
        Ok(as_put(self.objects.own_watermark(of).await)?.ok().flatten())
    }

    /// Completes the history of this sealed partition, and drops the cursor.
    pub(super) async fn drain(&self, seal: &Seal) -> Result<(), Interrupted> {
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
                begin_history(&self.objects, split.birth(child)).await?;
            }
        }
        while self.awaits_parent() {
            rt::sleep(POLL_INTERVAL_MIN).await;
        }
        self.hosted.order(Order::DropConsumer(Consumer::Archive)).await?;
        Ok(())
    }

    /// Returns false if that would take a base backup, which a sealed partition has no items for.
    async fn complete_history(&self, split: &Split, cursor: Position) -> Result<bool, Interrupted> {
        let inherited = self.inherit().await?;
        let stored = self.stored_watermark(split.parent).await?;
        let promised = stored.map(|mark| mark.position).unwrap_or_default();
        let mut reached = match self.read_again(cursor, promised, inherited).await {
            Ok(Some(reached)) => reached,
            Ok(None) | Err(Interrupted::Diverged) => return Ok(false),
            Err(error) => return Err(error),
        };
        if rt::is_planted(rt::Planted::UnarchivedParent) {
            self.log.put_watermark(split.position, split.commit_ms).await?;
            return Ok(true);
        }
        while reached.archived < split.position {
            let put = self.log.put_segment(reached.archived).await?;
            reached.archived = put.last;
            reached.segments.push(put.name);
        }
        let commit_ms = stored.map_or(0, |mark| mark.commit_ms).max(split.commit_ms);
        let last = Watermark { commit_ms, ..split.last_watermark() };
        self.log.put_watermark(last.position, last.commit_ms).await?;

        self.await_durability().await;
        if Some(reached.base) != inherited
            && let Some(wrong) = read_base(&self.objects, reached.base).await?
        {
            // The next attempt continues from the preceding base backup, if there is one.
            note_damaged(&wrong);
            give_up_base(&self.objects, reached.base).await?;
            return Err(ObjectError::from(wrong).into());
        }
        let after = cursor.max(reached.history_start);
        while !(repair_log(&self.log, &mut reached.segments, after, split.position).await?
            & self.is_kept(split, last).await?)
        {
            self.await_durability().await;
        }
        Ok(true)
    }

    /// Waits until the store has had time to make the uploads durable, unless the table's deletion is waiting.
    async fn await_durability(&self) {
        let mut state = self.node.control.watch_region();
        let is_deleted = state.wait_for(|state| self.is_deleted(state));
        let _ = rt::timeout(self.node.check_every(), is_deleted).await;
    }

    /// Reads back the objects that are no segments or base backups. Returns false if one had to be uploaded again.
    async fn is_kept(&self, split: &Split, last: Watermark) -> Result<bool, ObjectError> {
        let watermark = ObjectName::Watermark { partition: split.parent };
        let wrong = [
            self.objects.keep_keys().await?,
            self.objects.keep(&split.name(), split.encode()).await?,
            self.objects.keep(&watermark, last.encode()).await?,
        ];
        Ok(wrong.iter().flatten().inspect(|wrong| note_damaged(wrong)).count() == 0)
    }
}
