//! How far a partition is archived, according to its own watermark or the lists of the nodes, and which bundled
//! segments lead there.
//!
//! Tested by `cluster_tests/backup/bundles.rs` and `cluster_tests/sleep/followed.rs`.

use super::{LocatedSegment, ObjectError, Objects, confirm_absence, log_damage, separate_damage};
use futures_util::future::{try_join, try_join_all};
use meridian_archive::{LogSegment, ObjectName, SleepingWatermarks, Subject, Watermark};
use meridian_base::{PartitionId, Position};
use meridian_runtime as rt;
use object_store::ObjectMeta;
use object_store::path::Path;
use std::sync::Arc;

/// A watermark younger than this was just stored by the partition's leader, so the nodes' lists are not read.
const AWAKE_MS: u64 = 1_500;

/// The watermark lists and the bundles of a region's nodes.
pub(super) struct NodeWatermarks {
    began: rt::Instant,
    lists: Vec<SleepingWatermarks>,
    bundles: Vec<(ObjectName, u64)>,
}

/// Orders watermarks. The position comes first: a time may be from clocks that were set back since.
pub fn watermark_order(mark: &Watermark) -> (Position, u64) {
    (mark.position, mark.commit_ms)
}

impl Objects {
    /// How far a partition is archived; none before its first watermark.
    pub async fn watermark(
        &self,
        partition_id: PartitionId,
    ) -> Result<Option<Watermark>, ObjectError> {
        self.watermark_since(partition_id, rt::now()).await
    }

    /// Like [`Objects::watermark`], but may reuse lists that were read after `requested_at`.
    pub async fn watermark_since(
        &self,
        partition_id: PartitionId,
        requested_at: rt::Instant,
    ) -> Result<Option<Watermark>, ObjectError> {
        let own = separate_damage(self.partition_watermark(partition_id).await)?;
        if let Ok(Some(own)) = own
            && self.clock.now_ms().abs_diff(own.commit_ms) < AWAKE_MS
        {
            return Ok(Some(own));
        }
        match (own, self.listed_watermark(partition_id, requested_at).await?) {
            (Ok(Some(own)), Some(listed)) if watermark_order(&own) >= watermark_order(&listed) => {
                Ok(Some(own))
            }
            (own, None) => Ok(own?),
            (_, listed) => Ok(listed),
        }
    }

    /// The watermark that the partition's leader stored last.
    pub async fn partition_watermark(
        &self,
        partition_id: PartitionId,
    ) -> Result<Option<Watermark>, ObjectError> {
        let name = ObjectName::Watermark { partition: partition_id };
        let plain = self.get(&name).await?;
        let read = plain.map(|plain| Watermark::decode(&self.name_of(&name), &plain)).transpose();
        Ok(read?)
    }

    /// When the partition's own watermark was uploaded; none if it is missing or the store does not tell.
    pub(crate) async fn watermark_upload_ms(
        &self,
        partition_id: PartitionId,
    ) -> Result<Option<u64>, ObjectError> {
        let folder =
            Path::from(format!("{}/{}", self.prefix, ObjectName::partition_prefix(partition_id)));
        let path = self.path(&ObjectName::Watermark { partition: partition_id });
        let upload_ms = |object: ObjectMeta| {
            let ms = u64::try_from(object.last_modified.timestamp_millis()).ok()?;
            (object.location == path && ms > 0).then_some(ms)
        };
        Ok(self.store.list(&folder, None, upload_ms).await?.pop())
    }

    async fn listed_watermark(
        &self,
        partition_id: PartitionId,
        requested_at: rt::Instant,
    ) -> Result<Option<Watermark>, ObjectError> {
        let Subject::Table(table) = self.subject() else { return Ok(None) };
        let read = self.lists_since(requested_at).await?;
        let listed = read.lists.iter().filter_map(|list| list.0.get(&partition_id));
        Ok(listed
            .filter(|(known, _)| *known == table)
            .map(|(_, mark)| *mark)
            .max_by_key(watermark_order))
    }

    /// Concurrent requests for several partitions share one read of the lists.
    async fn lists_since(
        &self,
        requested_at: rt::Instant,
    ) -> Result<Arc<NodeWatermarks>, ObjectError> {
        let mut last = self.lists.lock().await;
        if let Some(lists) = last.as_ref().filter(|lists| lists.began > requested_at) {
            return Ok(Arc::clone(lists));
        }
        let began = rt::now();
        let region = self.region_objects();
        // Read the lists before the bundles, because an upgraded node deletes its list after it has stored bundles.
        let names = region.list("sleeping").await?.into_iter();
        let lists = try_join_all(names.map(|one| region.sleeping_list(one)));
        let (mut lists, bundles) = try_join(lists, region.bundle_names(None)).await?;
        let node = |name: &ObjectName| match *name {
            ObjectName::Bundle { node, .. } => Some(node),
            _ => None,
        };
        let by_node = Vec::from_iter(bundles.chunk_by(|(a, _), (b, _)| node(a) == node(b)));
        lists.extend(
            try_join_all(by_node.into_iter().map(|names| region.newest_watermarks(names))).await?,
        );
        Ok(Arc::clone(last.insert(Arc::new(NodeWatermarks { began, lists, bundles }))))
    }

    /// The nearest watermark that reaches a time, or else the furthest, and the bundled segments that the
    /// partition's own objects may lack up to there.
    pub(crate) async fn watermark_and_tail(
        &self,
        partition_id: PartitionId,
        at_ms: u64,
    ) -> Result<(Option<Watermark>, Vec<LocatedSegment>), ObjectError> {
        let own = separate_damage(self.partition_watermark(partition_id).await)?;
        let (Subject::Table(table), stored) = (self.subject(), own.clone().ok().flatten()) else {
            return Ok((own?, Vec::new()));
        };
        if stored.is_some_and(|own| own.commit_ms >= at_ms) {
            return Ok((stored, Vec::new()));
        }
        let requested_at = rt::now();
        let Some(listed) = self.listed_watermark(partition_id, requested_at).await? else {
            return Ok((own?, Vec::new()));
        };
        let after = stored.map(|own| own.position).unwrap_or_default();
        let mut tail = Vec::new();
        if listed.position > after {
            let lists = self.lists.lock().await.clone();
            let names = lists.as_ref().map_or(&[][..], |lists| &lists.bundles);
            for bundle in self.region_objects().bundles(names).await? {
                let wanted = bundle.segments_of(partition_id).filter(|(segment, _)| {
                    segment.table == table && segment.watermark.position > after
                });
                tail.extend(wanted.map(|&(segment, offset)| LocatedSegment {
                    segment,
                    offset,
                    bundle: Arc::clone(&bundle),
                }));
            }
        }
        let nearer =
            tail.iter().map(|one| one.segment.watermark).filter(|it| it.commit_ms >= at_ms);
        let furthest = stored.into_iter().chain([listed]).max_by_key(watermark_order);
        Ok((nearer.min_by_key(watermark_order).or(furthest), tail))
    }

    /// Copies what only the bundles and lists have of a partition that has no archiver any more into its own objects.
    pub(crate) async fn adopt_tail(&self, partition: PartitionId) -> Result<(), ObjectError> {
        let own = separate_damage(confirm_absence(|| self.partition_watermark(partition)).await)?;
        // The partition's history was deleted.
        if matches!(own, Ok(None)) {
            return Ok(());
        }
        let Ok((Some(furthest), mut tail)) =
            separate_damage(self.watermark_and_tail(partition, u64::MAX).await)?
        else {
            return Ok(());
        };
        tail.sort_by_key(|one| one.segment.first);
        let own = own.ok().flatten();
        let mut reached = own;
        let mut changes = Vec::new();
        for one in tail {
            let object = self.name_of(&one.segment.name());
            let end = reached.map(|it| it.position);
            if end.is_some_and(|end| one.segment.first != end.next()) {
                continue;
            }
            let plain = separate_damage(self.bundled_segment(&one).await)?;
            let segment = plain.and_then(|plain| LogSegment::decode(&object, &plain));
            if let Ok(segment) = segment.inspect_err(log_damage) {
                changes.extend(segment.changes);
                reached = Some(one.segment.watermark);
            }
        }
        if let Some((first, last)) = changes.first().zip(changes.last()) {
            let first = first.position;
            let last = last.position;
            let segment = LogSegment { partition, first, last, changes };
            self.put(&ObjectName::Log { partition, first, last }, segment.encode()).await?;
        }
        let reached = reached.filter(|it| it.position < furthest.position).unwrap_or(furthest);
        if Some(reached) != own {
            self.put(&ObjectName::Watermark { partition }, reached.encode()).await?;
        }
        Ok(())
    }

    /// A node's list; an empty one where it is missing or damaged, so that the archive ends earlier.
    pub async fn sleeping_list(&self, name: ObjectName) -> Result<SleepingWatermarks, ObjectError> {
        let read = async {
            let Some(plain) = self.get(&name).await? else { return Ok(None) };
            Ok(Some(SleepingWatermarks::decode(&self.name_of(&name), &plain)?))
        };
        Ok(separate_damage(read.await)?.inspect_err(log_damage).ok().flatten().unwrap_or_default())
    }
}
