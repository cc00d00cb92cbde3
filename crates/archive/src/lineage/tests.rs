//! Archives random histories in which partitions split, and compares every restore with a replay.

use super::*;
use crate::restore::fold::tests::merge;
use crate::{
    ArchiveError, ArchivedChange, ArchivedItem, BaseBackupChunk, BaseBackupEnd, Fold, KeyHistory,
    LogSegment, ObjectName, PartitionListing, Watermark, bases_since_last_gap, expired_objects,
    expiry_marker, has_base_for, has_gap,
};
use bytes::Bytes;
use meridian_base::{Cause, Position, Version};
use proptest::prelude::*;
use proptest::sample::Index;
use std::ops::Range;

const KEYS: u8 = 12;
const START_MS: u64 = 10;

/// Each step concerns the partition that holds a key.
#[derive(Debug, Clone)]
enum Step {
    /// The clock moves by the last field first.
    Write(u8, Option<u8>, u64),
    Segment(u8),
    Base(u8),
    Split(u8),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let image = prop::option::weighted(0.7, any::<u8>());
    let step = prop_oneof![
        8 => (0..KEYS, image, 0u64..3).prop_map(|(key, image, ms)| Step::Write(key, image, ms)),
        2 => (0..KEYS).prop_map(Step::Segment),
        2 => (0..KEYS).prop_map(Step::Base),
        2 => (0..KEYS).prop_map(Step::Split),
    ];
    prop::collection::vec(step, 0..50)
}

struct Leaf {
    id: PartitionId,
    range: KeyRange,
    position: Position,
    committed_ms: u64,
    unarchived: Vec<ArchivedChange>,
}

#[derive(Default)]
struct Archive {
    now_ms: u64,
    leaves: Vec<Leaf>,
    history: Vec<ArchivedChange>,
    objects: BTreeMap<ObjectName, Vec<u8>>,
    /// Every map of partitions that the table had.
    maps: Vec<Vec<ArchivedPartition>>,
}

impl Archive {
    fn new(steps: &[Step]) -> Self {
        let id = PartitionId(1);
        let range = KeyRange::full();
        let position = Position(0);
        let root = Leaf { id, range, position, committed_ms: START_MS, unarchived: Vec::new() };
        let mut archive = Archive { now_ms: START_MS + 1, leaves: vec![root], ..Self::default() };
        archive.put_base(0);
        archive.describe();
        for step in steps {
            let (Step::Write(key, ..) | Step::Segment(key) | Step::Base(key) | Step::Split(key)) =
                *step;
            let at = archive.leaves.iter().position(|leaf| leaf.range.contains(&[key])).unwrap();
            match *step {
                Step::Write(_, image, ms) => archive.write(at, key, image, ms),
                Step::Segment(_) => archive.put_segment(at),
                Step::Base(_) => archive.put_base(at),
                Step::Split(_) if archive.leaves[at].range.start == [key] => {}
                Step::Split(_) => archive.split(at, key),
            }
        }
        (0..archive.leaves.len()).for_each(|at| archive.put_watermark(at));
        archive
    }

    fn write(&mut self, at: usize, key: u8, image: Option<u8>, ms: u64) {
        self.now_ms += ms;
        let leaf = &mut self.leaves[at];
        (leaf.position, leaf.committed_ms) = (leaf.position.next(), self.now_ms);
        let change = ArchivedChange {
            position: leaf.position,
            commit_ms: self.now_ms,
            key: vec![key],
            image: image.map(|byte| Bytes::from(vec![byte])),
            version: Version::default(),
            cause: Cause::Write,
        };
        leaf.unarchived.push(change.clone());
        self.history.push(change);
    }

    fn put_segment(&mut self, at: usize) {
        let Leaf { id: partition, position: last, ref mut unarchived, .. } = self.leaves[at];
        let Some(first) = unarchived.first().map(|change| change.position) else { return };
        let segment = LogSegment { partition, first, last, changes: std::mem::take(unarchived) };
        self.objects.insert(ObjectName::Log { partition, first, last }, segment.encode());
    }

    fn put_watermark(&mut self, at: usize) {
        self.put_segment(at);
        let Leaf { id: partition, position, .. } = self.leaves[at];
        let watermark = Watermark { partition, position, commit_ms: self.now_ms };
        self.objects.insert(ObjectName::Watermark { partition }, watermark.encode());
    }

    fn put_base(&mut self, at: usize) {
        let Leaf { id: partition, position, committed_ms, ref range, .. } = self.leaves[at];
        let own = self.replay(u64::MAX).into_iter().filter(|(key, _)| range.contains(key));
        let item = |(key, image)| ArchivedItem { key, image, version: Version::default() };
        let items: Vec<ArchivedItem> = own.map(item).collect();
        let end = BaseBackupEnd {
            partition,
            position,
            commit_ms: committed_ms,
            closed_ms: self.now_ms - 1,
            chunks: 1,
            items: items.len() as u64,
            bytes: items.iter().map(ArchivedItem::bytes).sum(),
        };
        let chunk = BaseBackupChunk { partition, position, number: 0, items }.encode();
        self.objects.insert(ObjectName::BaseBackupChunk { partition, position, chunk: 0 }, chunk);
        self.objects.insert(ObjectName::BaseBackupEnd { partition, position }, end.encode());
    }

    fn split(&mut self, at: usize, key: u8) {
        self.put_watermark(at);
        let Leaf { id: parent, range, position, .. } = self.leaves.remove(at);
        let children = [0, 1].map(|n| PartitionId(2 * self.maps.len() as u64 + n));
        let key = vec![key];
        let commit_ms = self.now_ms;
        let split = Split { parent, range, key, children, position, commit_ms };
        self.now_ms += 1;
        let position = position.next();
        let committed_ms = self.now_ms;
        let leaf = |(id, range)| Leaf { id, range, position, committed_ms, unarchived: Vec::new() };
        self.leaves.splice(at..at, split.child_ranges().map(leaf));
        self.objects.insert(split.name(), split.encode());
        self.describe();
    }

    fn describe(&mut self) {
        let archived = |leaf: &Leaf| {
            let KeyRange { start, end } = leaf.range.clone();
            ArchivedPartition { partition: leaf.id, start, end }
        };
        self.maps.push(self.leaves.iter().map(archived).collect());
    }

    fn replay(&self, at_ms: u64) -> BTreeMap<Vec<u8>, Bytes> {
        let counted = self.history.iter().filter(|change| change.commit_ms <= at_ms);
        let last: BTreeMap<_, _> =
            counted.map(|one| (one.key.clone(), one.image.clone())).collect();
        last.into_iter().filter_map(|(key, image)| Some((key, image?))).collect()
    }

    fn lineage(&self, map: usize) -> Lineage {
        let splits =
            self.objects.iter().filter(|(name, _)| matches!(name, ObjectName::Split { .. }));
        let splits = splits.map(|(_, plain)| Split::decode("s", plain).unwrap());
        Lineage::new(&self.maps[map], splits.collect())
    }

    fn newest_lineage(&self) -> Lineage {
        self.lineage(self.maps.len() - 1)
    }

    fn listing(&self, of: PartitionId) -> PartitionListing {
        let own = self.objects.keys().filter(|name| name.partition() == Some(of));
        let names: Vec<ObjectName> = own.copied().collect();
        let bases =
            names.iter().filter_map(|name| BaseBackupEnd::decode("e", &self.objects[name]).ok());
        PartitionListing { bases: bases.collect(), names }
    }

    fn watermark(&self, partition: PartitionId) -> Option<Watermark> {
        let plain = self.objects.get(&ObjectName::Watermark { partition })?;
        Some(Watermark::decode("w", plain).unwrap())
    }

    fn window(&self, lineage: &Lineage) -> Option<(u64, u64)> {
        let coverage = |id| {
            let PartitionListing { names, .. } = self.listing(id);
            let end = |name| BaseBackupEnd::decode("e", &self.objects[name]).unwrap().commit_ms;
            let first_base_ms = bases_since_last_gap(&names).first().map(end);
            let watermark_ms = self.watermark(id).map(|mark| mark.commit_ms);
            (id, Coverage { first_base_ms, watermark_ms, has_gap: has_gap(&names) })
        };
        lineage.window(&lineage.leaves().chain(lineage.parents()).map(coverage).collect())
    }

    fn read(
        &self,
        lineage: &Lineage,
        period_ms: Range<u64>,
    ) -> Result<Vec<KeyHistory>, ArchiveError> {
        let base_ms = period_ms.start - 1;
        let at_ms = period_ms.end - 1;
        let mut all = Vec::new();
        for part in lineage.parts_at(at_ms) {
            let listings: Vec<PartitionListing> =
                part.partition_and_ancestors().map(|id| self.listing(id)).collect();
            let plans = part.plan(&listings, self.watermark(part.partition), base_ms, at_ms)?;
            let mut fold =
                Fold::between(plans[0].base, period_ms.clone()).within(part.wanted_range);
            for (generation, plan) in plans.iter().enumerate() {
                if generation > 0 {
                    fold.enter_child(&plan.base)?;
                }
                for name in &plan.segments {
                    fold.add("s", LogSegment::decode("s", &self.objects[name])?)?;
                }
            }
            let mut runs = vec![Vec::new(), fold.take_run().collect()];
            for name in plans[0].chunks() {
                let chunk = BaseBackupChunk::decode("c", self.objects[&name].clone())?;
                runs[0].extend(fold.read_chunk("c", chunk)?);
            }
            fold.check_end("e")?;
            all.extend(merge(&runs, 2));
        }
        Ok(all)
    }

    /// Checks every time from `from_ms` on, and the period from there to each of them.
    fn check(&self, lineage: &Lineage, from_ms: u64) {
        let old = self.replay(from_ms);
        for at_ms in from_ms..=self.now_ms {
            let new = self.replay(at_ms);
            let next_ms = at_ms + 1;
            let items = self.read(lineage, next_ms..next_ms).unwrap().into_iter();
            let items = items.filter_map(KeyHistory::into_item).map(|one| (one.key, one.image));
            assert_eq!(Vec::from_iter(items), Vec::from_iter(new.clone()), "at {at_ms} ms");

            let period_ms = from_ms + 1..next_ms;
            let written = self.history.iter().filter(|one| period_ms.contains(&one.commit_ms));
            let expected = BTreeSet::from_iter(written.map(|one| one.key.clone()))
                .into_iter()
                .map(|key| (old.get(&key).cloned(), new.get(&key).cloned(), key))
                .filter(|(old, new, _)| old.is_some() || new.is_some());
            let found = self.read(lineage, period_ms.clone()).unwrap().into_iter();
            let found = found.filter_map(KeyHistory::into_difference);
            let found = found.map(|one| (one.old, one.new, one.key));
            assert_eq!(Vec::from_iter(found), Vec::from_iter(expected), "in {period_ms:?}");
        }
    }

    fn expire(&mut self, keep_from_ms: u64) {
        let lineage = self.newest_lineage();
        let is_based = |id: &PartitionId| {
            let PartitionListing { names, bases } = self.listing(*id);
            has_base_for(*id, &names, &bases, keep_from_ms)
        };
        let gone = lineage.expired_parents(
            &lineage.children_created_before(keep_from_ms).filter(is_based).collect(),
        );
        self.objects.retain(|name, _| name.partition().is_none_or(|id| !gone.contains(&id)));
        for split in lineage.expired_splits(&gone) {
            self.objects.remove(&split.name());
        }
        for id in lineage.leaves().chain(lineage.parents()) {
            let PartitionListing { names, bases } = self.listing(id);
            for name in expired_objects(id, &names, &bases, keep_from_ms) {
                self.objects
                    .insert(expiry_marker(id, &names, &bases, keep_from_ms).unwrap(), Vec::new());
                self.objects.remove(&name);
            }
        }
    }
}

proptest! {
    #[test]
    fn every_time_is_restored_whichever_map_the_search_starts_from(steps in steps(), map: Index) {
        let archive = Archive::new(&steps);
        let lineage = archive.lineage(map.index(archive.maps.len()));
        prop_assert_eq!(archive.window(&lineage), Some((START_MS, archive.now_ms)));
        archive.check(&lineage, START_MS);
    }

    #[test]
    fn expiry_keeps_the_retained_times_and_offers_no_others(steps in steps(), keep: Index) {
        let mut archive = Archive::new(&steps);
        let span_ms = usize::try_from(archive.now_ms - START_MS).unwrap();
        let keep_from_ms = START_MS + keep.index(span_ms + 1) as u64;
        for _ in 0..2 {
            archive.expire(keep_from_ms);
            let lineage = archive.newest_lineage();
            let (earliest_ms, latest_ms) = archive.window(&lineage).unwrap();
            prop_assert!(earliest_ms <= keep_from_ms && latest_ms == archive.now_ms);
            archive.check(&lineage, earliest_ms);
        }
    }

    #[test]
    fn no_parent_outlives_the_base_backups_of_all_leaves(steps in steps()) {
        let mut archive = Archive::new(&steps);
        (0..archive.leaves.len()).for_each(|at| archive.put_base(at));
        archive.expire(archive.now_ms);
        let is_leaf = |id| archive.leaves.iter().any(|leaf| leaf.id == id);
        prop_assert!(archive.objects.keys().all(|name| name.partition().is_some_and(is_leaf)));
    }
}

#[test]
fn a_child_without_a_watermark_is_archived_as_far_as_its_parent() {
    let mut archive = Archive::new(&[Step::Write(1, Some(1), 1), Step::Split(5), Step::Split(8)]);
    archive.objects.remove(&ObjectName::Watermark { partition: archive.leaves[2].id });
    let lineage = archive.newest_lineage();
    assert_eq!(archive.window(&lineage), Some((START_MS, archive.now_ms - 1)));
    let read = archive.read(&lineage, archive.now_ms + 1..archive.now_ms + 1);
    assert!(matches!(read, Err(ArchiveError::NotArchived { .. })), "{read:?}");
}

#[test]
fn a_lost_segment_of_a_parent_is_an_error_and_a_gap_marker_moves_the_window() {
    let steps = [Step::Write(1, Some(1), 1), Step::Split(5), Step::Write(1, Some(2), 3)];
    let mut archive = Archive::new(&steps);
    archive
        .objects
        .retain(|name, _| name.range().is_none() || name.partition() != Some(PartitionId(1)));
    let lineage = archive.newest_lineage();
    let next_ms = archive.now_ms + 1;
    let missing = ArchiveError::Missing { partition: PartitionId(1), position: Position(1) };
    assert_eq!(archive.read(&lineage, next_ms..next_ms), Err(missing));
    for at in 0..2 {
        let partition = archive.leaves[at].id;
        let position = Position(2);
        archive.objects.insert(ObjectName::BaseAfterGap { partition, position }, Vec::new());
        assert_eq!(archive.window(&lineage), None);
        archive.put_base(at);
    }
    assert_eq!(archive.window(&lineage), Some((archive.now_ms, archive.now_ms)));
    archive.check(&lineage, archive.now_ms);
}

#[test]
fn a_parent_is_restored_to_its_seal_although_an_older_watermark_arrived_last() {
    let mut archive = Archive::new(&[Step::Write(1, Some(1), 3), Step::Split(5)]);
    let partition = PartitionId(1);
    let delayed = Watermark { partition, position: Position(0), commit_ms: START_MS };
    archive.objects.insert(ObjectName::Watermark { partition }, delayed.encode());
    let lineage = archive.newest_lineage();
    assert_eq!(archive.window(&lineage), Some((START_MS, archive.now_ms)));
    archive.check(&lineage, START_MS);
}
