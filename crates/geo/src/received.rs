//! The closed timestamps that another region's partitions have announced, combined over a key range.
//!
//! Partition maps differ between regions: an announcement holds for the origin partition's range,
//! and a region's closed timestamp over a range is known only when announcements cover the whole range.
//!
//! # Invariants
//!
//! - A gap between announcements yields no result.
//!
//! Tested below.

use meridian_base::{Announcement, Hlc};

/// Looks up announcements by region and range.
#[derive(Debug, Clone, Default)]
pub struct ReceivedTimestamps<'a> {
    all: Vec<&'a Announcement>,
}

impl<'a> ReceivedTimestamps<'a> {
    /// `all` contains the announcements stored by one partition, or by all partitions of a table.
    pub fn new(all: impl IntoIterator<Item = &'a Announcement>) -> Self {
        ReceivedTimestamps { all: all.into_iter().collect() }
    }

    /// The region's closed timestamp for the keys from `start` to before `end`: all its writes to these keys at or
    /// below that timestamp have arrived. `None` if the announcements leave a gap.
    pub fn closed_timestamp(&self, region: u16, start: &[u8], end: Option<&[u8]>) -> Option<Hlc> {
        self.lowest(region, start, end, |received| received.closed)
    }

    /// The region's stable timestamp for the same keys: every replica region has its writes at or below it.
    pub fn stable_timestamp(&self, region: u16, start: &[u8], end: Option<&[u8]>) -> Option<Hlc> {
        self.lowest(region, start, end, |received| received.stable)
    }

    /// The lowest value over a range. If several announcements cover a key, because its partition was split or the
    /// region was rebuilt, the newest is used. An announcement always covers the whole range of its partition.
    fn lowest(
        &self,
        region: u16,
        start: &[u8],
        end: Option<&[u8]>,
        value: impl Fn(&Announcement) -> Hlc,
    ) -> Option<Hlc> {
        let ends_after =
            |r: &Announcement, key: &[u8]| r.end.as_deref().is_none_or(|end| key < end);
        let mut later = self.all.clone();
        later.retain(|r| {
            let begins_in_time = end.is_none_or(|end| r.start.as_slice() <= end);
            r.region.number == region && ends_after(r, start) && begins_in_time
        });
        later.sort_by(|one, other| one.start.cmp(&other.start));
        let mut later = later.into_iter().peekable();
        let mut covering = Vec::new();
        let mut key = start;
        let mut lowest = None;
        loop {
            while let Some(next) = later.next_if(|r| r.start.as_slice() <= key) {
                covering.push(next);
            }
            covering.retain(|r| ends_after(r, key));
            let newest = covering
                .iter()
                .copied()
                .max_by_key(|r| (r.region.incarnation, r.closed, value(r)))?;
            let found = value(newest);
            lowest = Some(lowest.map_or(found, |low: Hlc| low.min(found)));
            match (&newest.end, end) {
                (None, _) => return lowest,
                (Some(next), Some(end)) if next.as_slice() >= end => return lowest,
                (Some(next), _) => key = next,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::{PartitionId, RegionId};

    fn received(partition: u64, start: &[u8], end: Option<&[u8]>, closed: u64) -> Announcement {
        Announcement {
            region: RegionId::new(2),
            partition: PartitionId(partition),
            start: start.to_vec(),
            end: end.map(<[u8]>::to_vec),
            closed: Hlc(closed),
            stable: Hlc(closed / 2),
        }
    }

    #[test]
    fn the_lowest_of_the_partitions_that_meet_the_range_counts() {
        let all = [received(1, b"", Some(b"m"), 8), received(2, b"m", None, 4)];
        let closed = ReceivedTimestamps::new(&all);
        assert_eq!(closed.closed_timestamp(2, b"", None), Some(Hlc(4)));
        assert_eq!(closed.closed_timestamp(2, b"a", Some(b"m")), Some(Hlc(8)));
        assert_eq!(closed.closed_timestamp(2, b"a", Some(b"n")), Some(Hlc(4)));
        assert_eq!(closed.stable_timestamp(2, b"a", Some(b"b")), Some(Hlc(4)));
    }

    #[test]
    fn a_table_of_the_largest_size_takes_one_pass() {
        let last = u16::MAX;
        let all = Vec::from_iter((0..=last).rev().map(|n| {
            let end = n.checked_add(1).map(u16::to_be_bytes);
            received(n.into(), &n.to_be_bytes(), end.as_ref().map(|it| &it[..]), u64::from(n) + 7)
        }));
        assert_eq!(ReceivedTimestamps::new(&all).closed_timestamp(2, &[0, 0], None), Some(Hlc(7)));
    }

    #[test]
    fn a_gap_gives_nothing() {
        let all = [received(1, b"", Some(b"g"), 8), received(2, b"m", None, 4)];
        let closed = ReceivedTimestamps::new(&all);
        assert_eq!(closed.closed_timestamp(2, b"", None), None);
        assert_eq!(closed.closed_timestamp(3, b"n", None), None);
        assert_eq!(closed.closed_timestamp(2, b"n", None), Some(Hlc(4)));
    }

    #[test]
    fn after_a_split_the_newer_announcement_counts() {
        let all = [received(1, b"", None, 4), received(2, b"m", None, 9)];
        let closed = ReceivedTimestamps::new(&all);
        assert_eq!(closed.closed_timestamp(2, b"m", None), Some(Hlc(9)));
        assert_eq!(closed.closed_timestamp(2, b"a", Some(b"b")), Some(Hlc(4)));
    }
}
