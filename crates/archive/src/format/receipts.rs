//! The receipt log of a region: when its replicas had the writes of the other regions, and when they may not have.
//!
//! # Invariants
//!
//! - A log is a whole statement up to the time of its last observation. Whoever continues it treats the time since
//!   then as unobserved, so an outdated log can only add doubt.
//! - A time counts as complete only if an observation shows that it is.
//!
//! Tested by `receipts/tests.rs`.

#[cfg(test)]
mod tests;

use super::body::{Body, Kind};
use crate::error::ArchiveError;
use meridian_base::TableId;
use meridian_base::codec::{Reader, put_varint};
use std::collections::{BTreeMap, BTreeSet};

/// A longer delay is a gap. It allows for ordinary lag, idle partitions and the interval between observations.
pub const LAG_MS_MAX: u64 = 5_000;
/// The beginning of a gap is ordinary replication lag, as in the rule for a current region.
const ORDINARY_LAG_MS: u64 = 2_000;
/// The oldest gaps of a table are joined to keep this limit.
const GAPS_MAX: usize = 64;

/// How far a replica has the writes of the other regions at the time of an observation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    pub table: TableId,
    /// When the replica's history began.
    pub archived_since_ms: u64,
    /// `None` if no other region in service writes to the table.
    pub received_ms: Option<u64>,
    /// The epoch in which this region is the table's write region, if that is confirmed.
    pub write_epoch: Option<u64>,
}

/// Which writes of other regions a replica had at some time. It had all those up to `complete_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Completeness {
    Complete,
    /// The region was running, and waited for another.
    Lagging {
        complete_ms: u64,
    },
    /// The region recorded nothing, usually because it was down.
    Unobserved {
        complete_ms: u64,
    },
}

impl Completeness {
    /// The time after which writes may be missing.
    pub fn complete_ms(self) -> Option<u64> {
        match self {
            Completeness::Complete => None,
            Completeness::Lagging { complete_ms } | Completeness::Unobserved { complete_ms } => {
                Some(complete_ms)
            }
        }
    }

    /// Whether a restore should use this replica instead of the other. Of two that lagged, each can have writes that
    /// the other lacks, so neither is better.
    pub fn is_better_than(self, other: Completeness) -> bool {
        self.doubt() < other.doubt()
    }

    fn doubt(self) -> u8 {
        match self {
            Completeness::Complete => 0,
            Completeness::Lagging { .. } => 1,
            Completeness::Unobserved { .. } => 2,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Gap {
    from_ms: u64,
    until_ms: u64,
    complete_ms: u64,
    is_observed: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct TableReceipts {
    /// Whether the last observation included the table.
    is_tracked: bool,
    /// Since when the observations have included it.
    since_ms: u64,
    /// The latest time up to which it had all writes.
    known_ms: u64,
    /// The last epoch in which the region was confirmed as the write region, or 0, and the time of that.
    write_epoch: u64,
    confirmed_ms: u64,
    /// In the order of their ends. Where they overlap, the first applies.
    gaps: Vec<Gap>,
}

impl TableReceipts {
    fn observe(&mut self, receipt: &Receipt, now_ms: u64, is_observed: bool) {
        let received_ms = receipt.received_ms.map_or(now_ms, |ms| ms.min(now_ms));
        if now_ms.saturating_sub(self.known_ms) > LAG_MS_MAX {
            let from_ms = self.known_ms;
            let complete_ms = from_ms.min(received_ms);
            self.add_gap(Gap { from_ms, until_ms: now_ms, complete_ms, is_observed });
        }
        self.known_ms = self.known_ms.max(received_ms).min(now_ms);
        let Some(epoch) = receipt.write_epoch else { return };
        // No other region has accepted a write since the last confirmation.
        if epoch == self.write_epoch {
            let confirmed_ms = self.confirmed_ms;
            self.gaps.retain(|gap| gap.until_ms <= confirmed_ms);
        }
        self.write_epoch = epoch;
        self.confirmed_ms = now_ms;
    }

    fn add_gap(&mut self, gap: Gap) {
        match self.gaps.last_mut() {
            Some(last)
                if last.is_observed == gap.is_observed
                    && (last.from_ms..=last.until_ms).contains(&gap.from_ms)
                    && last.until_ms > self.confirmed_ms =>
            {
                last.until_ms = last.until_ms.max(gap.until_ms);
                last.complete_ms = last.complete_ms.min(gap.complete_ms);
            }
            Some(_) | None => self.gaps.push(gap),
        }
        if self.gaps.len() > GAPS_MAX {
            let oldest = self.gaps.remove(0);
            if let Some(next) = self.gaps.first_mut() {
                next.from_ms = next.from_ms.min(oldest.from_ms);
                next.complete_ms = next.complete_ms.min(oldest.complete_ms);
                next.is_observed &= oldest.is_observed;
            }
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReceiptLog {
    /// The time of the last observation.
    observed_ms: u64,
    /// The time by which a running region has stored a newer log.
    replaced_by_ms: u64,
    tables: BTreeMap<TableId, TableReceipts>,
}

impl ReceiptLog {
    /// Adds an observation of all archived replicas, after which the log is stored within `stored_within_ms`. Returns
    /// whether it needs to be.
    pub fn observe(&mut self, now_ms: u64, stored_within_ms: u64, receipts: &[Receipt]) -> bool {
        let previous_ms = self.observed_ms;
        let present = BTreeSet::from_iter(receipts.iter().map(|it| it.table));
        let mut is_changed = !receipts.is_empty();
        for (id, table) in &mut self.tables {
            is_changed |= table.is_tracked;
            table.is_tracked &= present.contains(id);
        }
        for receipt in receipts {
            let table = self.tables.entry(receipt.table).or_default();
            let observed_ms = previous_ms.max(receipt.archived_since_ms);
            if !table.is_tracked {
                table.is_tracked = true;
                table.since_ms = observed_ms;
                table.known_ms = observed_ms;
            }
            table.observe(receipt, now_ms, now_ms.saturating_sub(observed_ms) <= LAG_MS_MAX);
        }
        self.observed_ms = now_ms;
        self.replaced_by_ms = now_ms.saturating_add(stored_within_ms).saturating_add(LAG_MS_MAX);
        is_changed
    }

    /// Drops what concerns only earlier times.
    pub fn expire(&mut self, before_ms: u64) {
        self.tables.retain(|_, table| {
            table.gaps.retain(|gap| gap.until_ms >= before_ms);
            table.is_tracked || !table.gaps.is_empty() || table.known_ms >= before_ms
        });
    }

    /// Returns `None` if the log does not know the table as an archived replica at that time.
    pub fn completeness(&self, table: TableId, at_ms: u64) -> Option<Completeness> {
        let table = self.tables.get(&table)?;
        if table.is_tracked && at_ms > self.replaced_by_ms {
            return Some(Completeness::Unobserved { complete_ms: table.known_ms });
        }
        // Until the log is replaced, the last observation applies.
        let observed_ms = if table.is_tracked { at_ms.min(self.observed_ms) } else { at_ms };
        let covers = |gap: &&Gap| {
            gap.from_ms.saturating_add(ORDINARY_LAG_MS) < at_ms && observed_ms <= gap.until_ms
        };
        match table.gaps.iter().find(covers).copied() {
            Some(Gap { complete_ms, is_observed: true, .. }) => {
                Some(Completeness::Lagging { complete_ms })
            }
            Some(Gap { complete_ms, .. }) => Some(Completeness::Unobserved { complete_ms }),
            None if at_ms < table.since_ms || !table.is_tracked && at_ms > table.known_ms => None,
            None => Some(Completeness::Complete),
        }
    }

    /// Encodes the object's plaintext.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::Receipts.start();
        let mut put = |values: &[u64]| {
            for value in values {
                put_varint(&mut out, *value);
            }
        };
        put(&[self.observed_ms, self.replaced_by_ms, self.tables.len() as u64]);
        for (id, table) in &self.tables {
            put(&[id.0, u64::from(table.is_tracked), table.since_ms, table.known_ms]);
            put(&[table.write_epoch, table.confirmed_ms, table.gaps.len() as u64]);
            for gap in &table.gaps {
                put(&[gap.from_ms, gap.until_ms, gap.complete_ms, u64::from(gap.is_observed)]);
            }
        }
        out
    }

    /// Decodes the plaintext of `object`, or fails with `Damaged`.
    pub fn decode(object: &str, bytes: &[u8]) -> Result<Self, ArchiveError> {
        let mut body = Body::new(object, Reader::new(bytes), Kind::Receipts)?;
        let observed_ms = body.var()?;
        let replaced_by_ms = body.var()?;
        let mut tables = BTreeMap::new();
        for _ in 0..body.var()? {
            let id = TableId(body.var()?);
            let mut table = TableReceipts {
                is_tracked: body.var()? != 0,
                since_ms: body.var()?,
                known_ms: body.var()?,
                write_epoch: body.var()?,
                confirmed_ms: body.var()?,
                gaps: Vec::new(),
            };
            for _ in 0..body.var()? {
                table.gaps.push(Gap {
                    from_ms: body.var()?,
                    until_ms: body.var()?,
                    complete_ms: body.var()?,
                    is_observed: body.var()? != 0,
                });
            }
            tables.insert(id, table);
        }
        body.end()?;
        Ok(ReceiptLog { observed_ms, replaced_by_ms, tables })
    }
}
