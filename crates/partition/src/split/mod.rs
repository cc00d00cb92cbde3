//! A partition's side of a split: the seal, and what the two children inherit.
//! `docs/internals/splits.md` describes the protocol.
//!
//! # Invariants
//!
//! - Items are keyed by table, so a split moves none. On each node at most one replica owns a key: a replica
//!   stops owning its range in the engine batch that creates its children.
//! - A child's versions, commit times and positions all exceed those of its parent.
//!
//! Tested by `split/tests.rs`.

pub mod boundary;
pub mod counts;
#[cfg(test)]
pub(crate) mod tests;

use crate::header::{Birth, ByOrigin, Consumer, Header, Marks};
use counts::Counts;
use meridian_base::{Hlc, Incarnation, PartitionId, Sequence};
use meridian_model::KeyRange;

/// The mutation that ends a partition and creates its children.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SealMutation {
    /// The first key of the second child.
    pub key: Vec<u8>,
    pub children: [PartitionId; 2],
    /// At least every version that the parent has assigned or closed.
    pub last: Hlc,
    /// What the first child holds.
    pub left: Counts,
}

/// The header and marks of a child at its birth. `parent` has applied the seal's entry, but not its effects.
pub(crate) fn inherit(
    (id, parent, marks): (PartitionId, &Header, &Marks),
    (child, range): (PartitionId, &KeyRange),
    counts: Counts,
) -> (Header, Marks) {
    let position = parent.position.next();
    let birth = Birth { parent: id, position, commit_ms: parent.committed_ms };
    let mut header = Header {
        incarnation: Incarnation(0),
        sequence: Sequence(0),
        position,
        trimmed: position,
        conflicts: 0,
        stranded: 0,
        missed: 0,
        committed_ms: parent.committed_ms.saturating_add(1),
        ..*parent
    };
    counts.store(&mut header);
    // A stream's cursor marks what is retained. The other consumers stay before the birth position until the
    // parent has delivered everything, and thereby hold back sleep, forwarding and evacuation.
    let cursors = marks.cursors.keys().map(|consumer| match consumer.inherited(id, child) {
        Consumer::Stream => (Consumer::Stream, position),
        consumer => (consumer, parent.position),
    });
    let overlapping = |origins: &ByOrigin| {
        let mut origins = origins.clone();
        origins.retain(|_, one| {
            range.overlaps(&KeyRange { start: one.start.clone(), end: one.end.clone() })
        });
        origins
    };
    let marks = Marks {
        cursors: cursors.collect(),
        received: overlapping(&marks.received),
        resend_limits: overlapping(&marks.resend_limits),
        fed: marks.fed.clone(),
        removed_sources: marks.removed_sources.clone(),
        generations: marks.generations.clone(),
        job_fences: marks.job_fences.clone(),
        keeps_tombstones: marks.keeps_tombstones,
        acknowledged: marks.acknowledged.clone(),
        birth: Some(birth),
        ..Marks::default()
    };
    (header, marks)
}
