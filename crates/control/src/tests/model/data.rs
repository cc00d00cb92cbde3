//! The data plane: which copy holds which acknowledged write, and when a replica is proven filled or drained.
//!
//! Writes are bits, and each stands for a worst case. A table begins with an old write of no current replica, which only
//! a whole backfill carries. Each copy has a last write, which it sends only after it is frozen. Partitions follow their
//! region's catalog.

use super::Fence;
use super::groups::{Global, Record};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Cursor {
    #[default]
    None,
    Backfilled,
    Drained,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Data {
    writes: [u64; 3],
    /// By sender and receiver.
    cursors: [[Cursor; 3]; 3],
    /// How many copies each region has created.
    created: [u8; 3],
    /// The writes that a client deleted with their table, or an operator gave up with a region.
    discarded: u64,
}

impl Data {
    fn last_write(&self, region: usize) -> u64 {
        1 << (16 * region + usize::from(self.created[region]))
    }

    pub fn create(&mut self, region: usize, is_new_table: bool) {
        self.created[region] += 1;
        let last = self.last_write(region);
        self.writes[region] = if is_new_table { last | (last << 8) } else { last };
    }

    /// Gives up the writes of a region's copy, also if that copy is only about to be created.
    pub fn discard(&mut self, region: usize) {
        let next = self.last_write(region) << 1;
        self.discarded |= if self.writes[region] == 0 { next } else { self.writes[region] };
    }

    /// Returns whether a write that was to be kept has lost its last copy.
    pub fn delete(&mut self, region: usize) -> bool {
        let writes = std::mem::take(&mut self.writes[region]);
        self.cursors[region] = Default::default();
        writes & !self.writes.iter().fold(self.discarded, |all, it| all | it) != 0
    }

    /// The relay makes the survivors equal, so none has the region's last write.
    pub fn retire(&mut self, region: usize) {
        if self.writes[region] != 0 {
            self.withdraw_last_write(region);
            self.discard(region);
            self.delete(region);
        }
    }

    fn withdraw_last_write(&mut self, region: usize) {
        let last = self.last_write(region);
        self.writes = self.writes.map(|writes| writes & !last);
        self.writes[region] |= last;
        self.discarded &= !last;
    }

    pub fn follow(
        &mut self,
        region: usize,
        before: &Record,
        after: &Record,
        removed: Option<Fence>,
    ) {
        if before.is_deleting(region) && !after.is_deleting(region) {
            // It accepts writes again.
            self.withdraw_last_write(region);
            self.cursors[region] = self.cursors[region].map(|it| it.min(Cursor::Backfilled));
        }
        for (other, cursor) in self.cursors[region].iter_mut().enumerate() {
            if !agree(before, after, [other, other], removed) {
                *cursor = Cursor::None;
            }
        }
    }

    /// Completes a backfill or a drain, if one is due and the receiver admits it.
    pub fn send(
        &self,
        from: usize,
        to: usize,
        shown: &[Record; 3],
        removed: Option<Fence>,
    ) -> Option<Data> {
        let sender = &shown[from];
        let cursor = self.cursors[from][to];
        let drains = sender.is_deleting(from) && sender.stays(to) && cursor != Cursor::Drained;
        let backfills = sender.is_creating(to)
            && cursor == Cursor::None
            && (sender.is_active(from) || removed == Some(Fence::BackfillOrder));
        if !(drains || backfills) || !agree(sender, &shown[to], [from, to], removed) {
            return None;
        }
        let scope = if sender.is_active(from) { u64::MAX } else { 0xff << (16 * from) };
        let unsent = if drains { 0 } else { self.last_write(from) };
        let mut next = *self;
        next.writes[to] |= self.writes[from] & scope & !unsent;
        next.cursors[from][to] = if drains { Cursor::Drained } else { Cursor::Backfilled };
        Some(next)
    }

    /// Mirrors `filled` and `drained` in `global_tables::replicas` of `meridian-replication`.
    pub fn proves(
        &self,
        own: usize,
        view: &Global,
        shown: &[Record; 3],
        removed: Option<Fence>,
    ) -> bool {
        let record = &view.record;
        let has_sent = |from: usize, to: usize, cursor: Cursor| {
            self.cursors[from][to] >= cursor && agree(record, &shown[from], [from, to], removed)
        };
        if record.is_creating(own) {
            let any_serves = (0..3).any(|it| record.is_active(it) && view.serves[it]);
            let is_source = |it: usize| record.is_active(it) && view.serves[it] == any_serves;
            return (0..3).all(|it| !is_source(it) || has_sent(it, own, Cursor::Backfilled));
        }
        record.is_deleting(own)
            && shown[own].is_deleting(own)
            && (0..3).all(|it| !record.stays(it) || has_sent(own, it, Cursor::Drained))
    }

    /// Whether each Active replica has every write of the table, except those that their origin can still send.
    pub fn is_complete(&self, record: &Record, shown: &[Record; 3]) -> bool {
        let mut anywhere = 0;
        let mut everywhere = u64::MAX;
        let mut pending = 0;
        for (region, shown) in shown.iter().enumerate() {
            if record.status[region].is_none() || shown.table != record.table {
                continue;
            }
            pending |= self.last_write(region);
            anywhere |= self.writes[region];
            everywhere &= if record.is_active(region) { self.writes[region] } else { u64::MAX };
        }
        anywhere & !pending & !everywhere == 0
    }
}

/// Whether two records list the same replicas in these regions.
fn agree(first: &Record, second: &Record, regions: [usize; 2], removed: Option<Fence>) -> bool {
    let is_same = |region: usize| match (first.generation[region], second.generation[region]) {
        (Some(first), Some(second)) => first == second || removed == Some(Fence::Generation),
        _ => false,
    };
    is_same(regions[0]) && is_same(regions[1]) && first.table == second.table
}
