//! Object names: the prefix `<cluster>/<region>/tables/<table>/` or `<cluster>/<region>/backups/<backup>/`, and a
//! suffix that depends on the kind of object.
//!
//! Numbers that order objects are zero-padded, so that name order is numeric order.
//!
//! # Invariants
//!
//! - Each object has one name, and each name parses to that object or to nothing.
//!
//! Tested by `names/tests.rs`.

#[cfg(test)]
mod tests;

use meridian_base::{BackupId, NodeId, PartitionId, Position, TableId};
use std::fmt;
use std::str::FromStr;

/// An object of a table's archive. Displays as its name under the table's prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectName {
    /// A wrapped data key.
    Key { number: u32 },
    /// The description of the table from a point in time onward.
    Meta {
        /// The time from which the description applies, in ms since the epoch.
        at_ms: u64,
    },
    /// How a partition was split.
    Split { parent: PartitionId, children: [PartitionId; 2] },
    /// A segment of a change log; `first` is at least 1 and at most `last`.
    Log {
        partition: PartitionId,
        /// The position of its first change.
        first: Position,
        /// The position of its last change.
        last: Position,
    },
    /// A chunk of a base backup.
    BaseBackupChunk {
        partition: PartitionId,
        position: Position,
        /// The chunk's number, from 0.
        chunk: u32,
    },
    /// The end object of a base backup.
    BaseBackupEnd { partition: PartitionId, position: Position },
    /// A gap marker: some changes between the preceding base backup and the one at `position` are lost.
    BaseAfterGap { partition: PartitionId, position: Position },
    /// How far a partition is archived.
    Watermark { partition: PartitionId },
    /// The watermarks of the sleeping partitions for which a node is responsible. Belongs to [`Subject::REGION`].
    Sleeping {
        node: NodeId,
        /// True for the copy that is written less often.
        is_spare: bool,
    },
    /// The newest changes and the watermarks of a node's partitions. Belongs to [`Subject::REGION`].
    Bundle { node: NodeId, sequence: u64 },
    /// The manifest of a backup that shares the objects of its table. Belongs to a [`Subject::Backup`].
    Manifest,
    /// A backup needs the base backup at `base`, and the changes after it up to `last`.
    Pin { partition: PartitionId, backup: BackupId, base: Position, last: Position },
    /// An empty marker: the region's leader of a term is choosing a backup's objects, so none may be deleted.
    Pending { backup: BackupId, term: u64 },
    /// An empty marker: the deletion of a history began at this time, so no backup may use that history's objects.
    Deleting { at_ms: u64 },
    /// An empty marker: the clocks were set back, so the writes from `from_ms` on may have commit times up to `until_ms`.
    ClockStep { from_ms: u64, until_ms: u64 },
    /// The region's [`ReceiptLog`](crate::ReceiptLog).
    Receipts,
}

impl ObjectName {
    /// The common prefix of the names of a partition's objects.
    pub fn partition_prefix(partition: PartitionId) -> String {
        format!("p{partition}/")
    }

    /// Parses a name relative to the table's prefix; `None` if it is not a valid object name.
    pub fn parse(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text.split('/').collect();
        let name = match *parts.as_slice() {
            ["keys", number] => ObjectName::Key { number: number.parse().ok()? },
            ["meta", at_ms] => ObjectName::Meta { at_ms: at_ms.parse().ok()? },
            ["splits", ids] => {
                let (parent, children) = ids.split_once('-')?;
                let (left, right) = children.split_once('-')?;
                let children = [PartitionId(number(left)?), PartitionId(number(right)?)];
                ObjectName::Split { parent: PartitionId(number(parent)?), children }
            }
            ["sleeping", node] => {
                ObjectName::Sleeping { node: NodeId(number(node)?), is_spare: false }
            }
            ["sleeping", "spare", node] => {
                ObjectName::Sleeping { node: NodeId(number(node)?), is_spare: true }
            }
            ["bundles", node, sequence] => {
                ObjectName::Bundle { node: NodeId(number(node)?), sequence: number(sequence)? }
            }
            ["manifest"] => ObjectName::Manifest,
            ["receipts"] => ObjectName::Receipts,
            ["pending", ids] => {
                let (backup, term) = ids.split_once('-')?;
                ObjectName::Pending { backup: BackupId(number(backup)?), term: number(term)? }
            }
            ["deleting", at_ms] => ObjectName::Deleting { at_ms: number(at_ms)? },
            ["clock-steps", times] => {
                let (from_ms, until_ms) = times.split_once('-')?;
                ObjectName::ClockStep { from_ms: number(from_ms)?, until_ms: number(until_ms)? }
            }
            [folder, "pins", ids] => {
                let (backup, positions) = ids.split_once('-')?;
                let (base, last) = positions.split_once('-')?;
                ObjectName::Pin {
                    partition: partition_of(folder)?,
                    backup: BackupId(number(backup)?),
                    base: position(base)?,
                    last: position(last)?,
                }
            }
            [folder, "watermark"] => ObjectName::Watermark { partition: partition_of(folder)? },
            [folder, "log", range] => {
                let (first, last) = range.split_once('-')?;
                let first = position(first)?;
                let last = position(last)?;
                if first < Position(1) || last < first {
                    return None;
                }
                ObjectName::Log { partition: partition_of(folder)?, first, last }
            }
            [folder, "base", base, "end"] => ObjectName::BaseBackupEnd {
                partition: partition_of(folder)?,
                position: position(base)?,
            },
            [folder, "base", base, "anew"] => ObjectName::BaseAfterGap {
                partition: partition_of(folder)?,
                position: position(base)?,
            },
            [folder, "base", base, chunk] => ObjectName::BaseBackupChunk {
                partition: partition_of(folder)?,
                position: position(base)?,
                chunk: chunk.parse().ok()?,
            },
            _ => return None,
        };
        // Accept only the canonical spelling, without a sign or different zero padding.
        (name.to_string() == text).then_some(name)
    }

    /// The positions of a segment's first and last change; none for other objects.
    pub fn range(&self) -> Option<(Position, Position)> {
        match *self {
            ObjectName::Log { first, last, .. } => Some((first, last)),
            _ => None,
        }
    }

    /// The partition to which the object belongs; `None` for an object of the whole table.
    pub fn partition(&self) -> Option<PartitionId> {
        match *self {
            ObjectName::Key { .. }
            | ObjectName::Meta { .. }
            | ObjectName::Split { .. }
            | ObjectName::Sleeping { .. }
            | ObjectName::Bundle { .. }
            | ObjectName::Manifest
            | ObjectName::Pending { .. }
            | ObjectName::Deleting { .. }
            | ObjectName::ClockStep { .. }
            | ObjectName::Receipts => None,
            ObjectName::Log { partition, .. }
            | ObjectName::Pin { partition, .. }
            | ObjectName::BaseBackupChunk { partition, .. }
            | ObjectName::BaseBackupEnd { partition, .. }
            | ObjectName::BaseAfterGap { partition, .. }
            | ObjectName::Watermark { partition } => Some(partition),
        }
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            ObjectName::Key { number } => write!(f, "keys/{number:010}"),
            ObjectName::Meta { at_ms } => write!(f, "meta/{at_ms:020}"),
            ObjectName::Split { parent, children: [left, right] } => {
                write!(f, "splits/{parent}-{left}-{right}")
            }
            ObjectName::Log { partition, first, last } => {
                write!(f, "p{partition}/log/{:020}-{:020}", first.0, last.0)
            }
            ObjectName::BaseBackupChunk { partition, position, chunk } => {
                write!(f, "p{partition}/base/{:020}/{chunk:06}", position.0)
            }
            ObjectName::BaseBackupEnd { partition, position } => {
                write!(f, "p{partition}/base/{:020}/end", position.0)
            }
            ObjectName::BaseAfterGap { partition, position } => {
                write!(f, "p{partition}/base/{:020}/anew", position.0)
            }
            ObjectName::Watermark { partition } => write!(f, "p{partition}/watermark"),
            ObjectName::Manifest => f.write_str("manifest"),
            ObjectName::Pin { partition, backup, base, last } => {
                write!(f, "p{partition}/pins/{backup}-{}-{}", base.0, last.0)
            }
            ObjectName::Receipts => f.write_str("receipts"),
            ObjectName::Pending { backup, term } => write!(f, "pending/{backup}-{term}"),
            ObjectName::Deleting { at_ms } => write!(f, "deleting/{at_ms:020}"),
            ObjectName::ClockStep { from_ms, until_ms } => {
                write!(f, "clock-steps/{from_ms:020}-{until_ms:020}")
            }
            ObjectName::Sleeping { node, is_spare: true } => write!(f, "sleeping/spare/{}", node.0),
            ObjectName::Sleeping { node, is_spare: false } => write!(f, "sleeping/{}", node.0),
            ObjectName::Bundle { node, sequence } => write!(f, "bundles/{}/{sequence:020}", node.0),
        }
    }
}

/// The partition whose objects a folder holds.
pub fn partition_of(folder: &str) -> Option<PartitionId> {
    number(folder.strip_prefix('p')?).map(PartitionId)
}

fn position(text: &str) -> Option<Position> {
    number(text).map(Position)
}

fn number<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}

/// The table or backup to which a set of objects belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The history of a table.
    Table(TableId),
    /// A backup of a table at one point in time.
    Backup(BackupId),
}

impl Subject {
    /// The subject of the objects that concern all tables of a region. No table has this id. Using a table id lets the
    /// master key rotation of every release find the region's data keys.
    pub const REGION: Subject = Subject::Table(TableId(0));
}

/// The common prefix of the names of a subject's objects in one region. It is displayed without a trailing slash.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Prefix {
    /// The cluster's name, without a slash.
    pub cluster: String,
    /// The region's name, without a slash.
    pub region: String,
    pub subject: Subject,
}

impl Prefix {
    /// Parses a prefix; `None` if it is not valid.
    pub fn parse(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text.split('/').collect();
        let (cluster, region, subject) = match *parts.as_slice() {
            [cluster, region, "tables", table] => {
                (cluster, region, Subject::Table(TableId(number(table)?)))
            }
            [cluster, region, "backups", backup] => {
                (cluster, region, Subject::Backup(BackupId(number(backup)?)))
            }
            _ => return None,
        };
        let prefix = Prefix { cluster: cluster.to_owned(), region: region.to_owned(), subject };
        let named = !cluster.is_empty() && !region.is_empty();
        (named && prefix.to_string() == text).then_some(prefix)
    }

    /// Splits the full name of an object into its prefix and its relative name.
    pub fn split(full_name: &str) -> Option<(Prefix, ObjectName)> {
        let (offset, _) = full_name.match_indices('/').nth(3)?;
        let prefix = Prefix::parse(full_name.get(..offset)?)?;
        prefix.parse_object(full_name).map(|name| (prefix, name))
    }

    /// The full name of an object of this subject.
    pub fn object(&self, name: &ObjectName) -> String {
        format!("{self}/{name}")
    }

    /// Parses a full name; `None` if it does not name an object of this subject.
    pub fn parse_object(&self, full_name: &str) -> Option<ObjectName> {
        ObjectName::parse(full_name.strip_prefix(&self.to_string())?.strip_prefix('/')?)
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/", self.cluster, self.region)?;
        match self.subject {
            Subject::Table(table) => write!(f, "tables/{table}"),
            Subject::Backup(backup) => write!(f, "backups/{backup}"),
        }
    }
}
