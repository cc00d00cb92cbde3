//! How far a partition is archived, according to its own watermark or the list of the node that
//! represented it while it was idle or slept.

use super::{ObjectError, Objects, as_put, note_damaged};
use futures_util::future::try_join_all;
use meridian_archive::{ObjectName, Prefix, SleepingWatermarks, Subject, Watermark};
use meridian_base::{PartitionId, Position};
use meridian_raft::rt;
use std::sync::Arc;

/// A watermark that is younger is that of a partition which is being written: no list is read for it.
const AWAKE_MS: u64 = 1_500;

/// The lists of a region's nodes, and when their reading began.
pub(super) type Lists = Option<(rt::Instant, Vec<SleepingWatermarks>)>;

/// Orders watermarks. The position comes first: a time may be from clocks that were set back since.
pub fn extent(mark: &Watermark) -> (Position, u64) {
    (mark.position, mark.commit_ms)
}

impl Objects {
    /// How far a partition is archived; none before its first watermark.
    pub async fn watermark(&self, of: PartitionId) -> Result<Option<Watermark>, ObjectError> {
        self.watermark_since(of, rt::now()).await
    }

    /// The same, from lists that were read at any time after `asked`.
    pub async fn watermark_since(
        &self,
        of: PartitionId,
        asked: rt::Instant,
    ) -> Result<Option<Watermark>, ObjectError> {
        let own = as_put(self.own_watermark(of).await)?;
        if let Ok(Some(own)) = own
            && self.clock.now_ms().abs_diff(own.commit_ms) < AWAKE_MS
        {
            return Ok(Some(own));
        }
        match (own, self.listed_watermark(of, asked).await?) {
            (Ok(Some(own)), Some(listed)) if extent(&own) >= extent(&listed) => Ok(Some(own)),
            (own, None) => Ok(own?),
            (_, listed) => Ok(listed),
        }
    }

    /// The watermark that the partition's leader stored last.
    pub async fn own_watermark(&self, of: PartitionId) -> Result<Option<Watermark>, ObjectError> {
        let name = ObjectName::Watermark { partition: of };
        let plain = self.get(&name).await?;
        let read = plain.map(|plain| Watermark::decode(&self.name_of(&name), &plain)).transpose();
        Ok(read?)
    }

    /// Partitions that are asked about together share one reading of the lists.
    async fn listed_watermark(
        &self,
        of: PartitionId,
        asked: rt::Instant,
    ) -> Result<Option<Watermark>, ObjectError> {
        let Subject::Table(table) = self.subject() else { return Ok(None) };
        let mut lists = self.lists.lock().await;
        if lists.as_ref().is_none_or(|(began, _)| *began <= asked) {
            let began = rt::now();
            let prefix = Prefix { subject: Subject::REGION, ..self.prefix.clone() };
            let (workspace, clock) = (Arc::clone(&self.workspace), Arc::clone(&self.clock));
            let region =
                Objects::new(self.store.clone(), workspace, self.master.clone(), prefix, clock);
            let names = region.list("sleeping").await?.into_iter();
            *lists = Some((began, try_join_all(names.map(|one| region.sleeping_list(one))).await?));
        }
        let listed = lists.iter().flat_map(|(_, lists)| lists).filter_map(|list| list.0.get(&of));
        let marks = listed.filter(|(known, _)| *known == table).map(|(_, mark)| *mark);
        Ok(marks.max_by_key(extent))
    }

    /// A node's list; an empty one where it is missing or damaged, so that the archive ends earlier.
    pub async fn sleeping_list(&self, name: ObjectName) -> Result<SleepingWatermarks, ObjectError> {
        let read = async {
            let Some(plain) = self.get(&name).await? else { return Ok(None) };
            Ok(Some(SleepingWatermarks::decode(&self.name_of(&name), &plain)?))
        };
        Ok(as_put(read.await)?.inspect_err(note_damaged).ok().flatten().unwrap_or_default())
    }
}
