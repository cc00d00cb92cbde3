//! The shards of a stream, which are a function of the catalog and the time. See `docs/internals/tables.md#streams`.
//!
//! # Invariants
//!
//! - Ids and sequence numbers in period 0 are those that a stream without rollover has.
//! - A shard's id and sequence numbers are greater than those of its parent.
//! - Every node lists a shard's successor before any node ends the shard for its readers.
//!
//! Tested below, and by `cluster_tests/delivery/shards.rs` of `meridian-node`.

use super::Stream;
use meridian_base::{CLOCK_SKEW_MS_MAX, PartitionId, Position};
use meridian_control::region::{STREAM_KEPT_MS, Sealed};
use std::ops::Range;

/// The number of partitions and of positions that sequence numbers distinguish.
const PARTITIONS: u64 = 10_u64.pow(15);
const POSITIONS: u64 = 10_u64.pow(14);
/// The delay from the start of a period until its shard is listed. By then, the period has begun on
/// the clock of every leader in every region.
const LISTING_DELAY_MS: u64 = 2 * CLOCK_SKEW_MS_MAX;
const ENDING_DELAY_MS: u64 = 2 * LISTING_DELAY_MS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shard {
    pub partition: PartitionId,
    pub period: u64,
}

impl Shard {
    /// A position greater than that of any change.
    pub const POSITION_MAX: Position = Position(POSITIONS - 1);

    /// Combines the period and a position.
    pub(super) fn ordinal(self, position: Position) -> u64 {
        self.period.saturating_mul(POSITIONS).saturating_add(position.0)
    }

    pub(super) fn at_ordinal(partition: PartitionId, ordinal: u64) -> (Shard, Position) {
        (Shard { partition, period: ordinal / POSITIONS }, Position(ordinal % POSITIONS))
    }

    pub fn sequence_number(self, position: Position) -> String {
        format!("1{:020}{:015}", self.ordinal(position), self.partition.0 % PARTITIONS)
    }

    /// The sequence number of an event of a table that has succeeded another under its name. Positions begin again in such
    /// a table, so the number begins with a time, and exceeds every number of a stream.
    pub fn successor_number(self, time_ms: u64, position: Position) -> String {
        format!(
            "2{time_ms:014}{:014}{:07}",
            position.0 % POSITIONS,
            self.partition.0 % 10_u64.pow(7)
        )
    }

    /// The position that a sequence number of this shard names, in either form.
    pub fn position_of(self, sequence_number: &str) -> Option<Position> {
        if sequence_number.starts_with('2') {
            let time_ms = sequence_number.get(1..15)?;
            let position = sequence_number.get(15..29)?;
            let position = Position(position.parse().ok()?);
            return (self.successor_number(time_ms.parse().ok()?, position) == sequence_number)
                .then_some(position);
        }
        let position = Position(sequence_number.get(1..21)?.parse::<u64>().ok()? % POSITIONS);
        (self.sequence_number(position) == sequence_number).then_some(position)
    }
}

/// The creation time and the partition in a shard id. Shards are listed in the order of this pair.
pub(crate) fn parse_shard_id(id: &str) -> Option<(u64, PartitionId)> {
    let (created_ms, partition) = id.strip_prefix("shardId-")?.split_once('-')?;
    Some((created_ms.parse().ok()?, PartitionId(u64::from_str_radix(partition, 16).ok()?)))
}

impl Stream {
    pub fn shard_at(&self, partition: PartitionId, commit_ms: u64) -> Shard {
        Shard { partition, period: self.record.period_at(commit_ms) }
    }

    pub fn shard_id(&self, shard: Shard) -> String {
        format!("shardId-{:020}-{:08x}", self.created_ms(shard), shard.partition.0)
    }

    /// The first commit time of a shard's period.
    pub(crate) fn period_start_ms(&self, shard: Shard) -> u64 {
        shard
            .period
            .checked_sub(1)
            .and_then(|before| self.record.period_end_ms(before))
            .unwrap_or(0)
    }

    pub(crate) fn created_ms(&self, shard: Shard) -> u64 {
        self.birth_ms(shard.partition).max(self.period_start_ms(shard))
    }

    fn birth_ms(&self, partition: PartitionId) -> u64 {
        self.table.births_ms.get(&partition).copied().unwrap_or(0).max(self.record.on_ms)
    }

    fn first_shard(&self, partition: PartitionId) -> Shard {
        self.shard_at(partition, self.birth_ms(partition))
    }

    fn seal(&self, partition: PartitionId) -> Option<Sealed> {
        self.table.splits.get(&partition)?.sealed
    }

    /// The last position of a partition that has been split.
    pub(crate) fn closed_at(&self, partition: PartitionId) -> Option<Position> {
        self.seal(partition).map(|seal| Position(seal.position))
    }

    pub(crate) fn has_partition(&self, partition: PartitionId) -> bool {
        self.table.partitions.contains(&partition) || self.seal(partition).is_some()
    }

    /// The periods in which a partition has a listed shard.
    fn periods(&self, partition: PartitionId, now_ms: u64) -> Range<u64> {
        let birth_ms = self.birth_ms(partition);
        let ends_ms =
            self.seal(partition).map(|seal| seal.at_ms).into_iter().chain(self.record.end_ms());
        let last_ms =
            ends_ms.min().unwrap_or(now_ms.saturating_sub(LISTING_DELAY_MS).max(birth_ms));
        let first_ms = birth_ms.max(now_ms.saturating_sub(STREAM_KEPT_MS));
        self.record.period_at(first_ms)..self.record.period_at(last_ms) + 1
    }

    /// The listed shards, in the order of their ids.
    pub(crate) fn shards(&self, now_ms: u64) -> Vec<Shard> {
        let partitions =
            self.table.partitions.iter().copied().chain(self.table.retired_partitions());
        let of = |partition| {
            self.periods(partition, now_ms).map(move |period| Shard { partition, period })
        };
        let mut all = Vec::from_iter(partitions.flat_map(of));
        all.sort_by_cached_key(|shard| (self.created_ms(*shard), shard.partition));
        all
    }

    /// Whether a shard can be read. This includes shards after the last listed one, because another node may have
    /// listed them with a faster clock or before it learned of a split.
    pub(crate) fn has_shard(&self, shard: Shard, now_ms: u64) -> bool {
        self.has_partition(shard.partition)
            && shard.period >= self.periods(shard.partition, now_ms).start
    }

    pub(crate) fn find_shard(&self, id: &str, now_ms: u64) -> Option<Shard> {
        let (created_ms, partition) = parse_shard_id(id)?;
        let shard = self.shard_at(partition, created_ms);
        (self.shard_id(shard) == id && self.has_shard(shard, now_ms)).then_some(shard)
    }

    pub(crate) fn has_rolled_over(&self, shard: Shard, now_ms: u64) -> bool {
        shard.period + 1 < self.periods(shard.partition, now_ms).end
    }

    /// The end of a shard's period, or `None` until it is safe to send the shard's readers to the
    /// next shard.
    pub(crate) fn due_end_ms(&self, shard: Shard, now_ms: u64) -> Option<u64> {
        self.record
            .period_end_ms(shard.period)
            .filter(|end| end.saturating_add(ENDING_DELAY_MS) <= now_ms)
    }

    fn split_from(&self, child: PartitionId) -> Option<(PartitionId, Sealed)> {
        let (parent, split) =
            self.table.splits.iter().find(|(_, it)| it.children.contains(&child))?;
        Some((*parent, split.sealed?))
    }

    /// The parent of a shard, until the parent expires.
    pub(crate) fn parent(&self, shard: Shard, now_ms: u64) -> Option<Shard> {
        let parent = if shard == self.first_shard(shard.partition) {
            self.split_from(shard.partition)
                .map(|(parent, seal)| self.shard_at(parent, seal.at_ms))?
        } else {
            Shard { period: shard.period.checked_sub(1)?, ..shard }
        };
        self.has_shard(parent, now_ms).then_some(parent)
    }

    pub(crate) fn children(&self, shard: Shard, now_ms: u64) -> Vec<Shard> {
        if self.has_rolled_over(shard, now_ms) {
            return vec![Shard { period: shard.period + 1, ..shard }];
        }
        let children =
            self.table.splits.get(&shard.partition).into_iter().flat_map(|it| it.children);
        children.map(|child| self.first_shard(child)).collect()
    }

    /// The position in a shard's starting sequence number. No change has it.
    pub(crate) fn start(&self, shard: Shard) -> Position {
        let split =
            self.split_from(shard.partition).filter(|_| shard == self.first_shard(shard.partition));
        split.map_or(Position(0), |(_, seal)| Position(seal.position).next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_numbers_name_one_position_of_one_shard() {
        let shard = |partition, period| Shard { partition: PartitionId(partition), period };
        for position in [Position(0), Position(9), Shard::POSITION_MAX] {
            for one in [shard(0, 0), shard(7, 1), shard(PARTITIONS - 1, 180_000)] {
                let number = one.sequence_number(position);
                assert_eq!((number.len(), one.position_of(&number)), (36, Some(position)));
                assert_eq!(shard(8, one.period).position_of(&number), None);
                let later = one.successor_number(1, position);
                assert_eq!((later.len(), one.position_of(&later)), (36, Some(position)));
                assert!(later > number && one.successor_number(2, Position(0)) > later);
                assert_eq!(Shard { period: 2, ..one }.position_of(&number), None);
            }
        }
        let of = |period, position| shard(7, period).sequence_number(Position(position));
        assert_eq!(
            of(0, 9),
            "100000000000000000009000000000000007",
            "clients have stored numbers of this form"
        );
        assert!(of(0, 9) < of(0, 10) && of(0, POSITIONS - 1) < of(1, 0));
        for wrong in ["", "1", "1x", &of(0, 9).replacen('1', "3", 1), &of(0, 9)[1..]] {
            assert_eq!(shard(7, 0).position_of(wrong), None, "{wrong}");
        }
    }
}
