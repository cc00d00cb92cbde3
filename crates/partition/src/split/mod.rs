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

use crate::header::{AnnouncementsByOrigin, Birth, Header, Marks};
use counts::Counts;
use meridian_base::{Hlc, Incarnation, PartitionId, Sequence};
use meridian_model::KeyRange;

/// The mutation that ends a partition and creates its children.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SealMutation {
    /// The first key of the second child.
    pub key: Vec<u8>,
    pub children: [PartitionId; 2],
    /// An upper bound of the versions that the parent has assigned or closed.
    pub last: Hlc,
    /// The counts of the first child.
    pub left: Counts,
}

/// Returns the initial header and marks of a child. The parent's header and marks must include the seal's batch up to
/// the seal itself.
pub(crate) fn inherit(
    parent_id: PartitionId,
    parent: &Header,
    marks: &Marks,
    child: PartitionId,
    range: &KeyRange,
    counts: Counts,
) -> (Header, Marks) {
    let position = parent.position.next();
    let birth = Birth { parent: parent_id, position, commit_ms: parent.committed_ms };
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
    // A stream's cursor marks what is retained. The other cursors stay before the birth position until the
    // parent has delivered all its changes, which delays the child's sleep, forwarding and evacuation.
    let cursors = marks.cursors.keys().map(|consumer| {
        let cursor = if consumer.is_stream() { position } else { parent.position };
        (consumer.inherited(parent_id, child), cursor)
    });
    let overlapping = |origins: &AnnouncementsByOrigin| {
        let mut origins = origins.clone();
        origins.retain(|_, origin| {
            range.overlaps(&KeyRange { start: origin.start.clone(), end: origin.end.clone() })
        });
        origins
    };
    let marks = Marks {
        cursors: cursors.collect(),
        received: overlapping(&marks.received),
        resend_limits: overlapping(&marks.resend_limits),
        source_positions: marks.source_positions.clone(),
        removed_sources: marks.removed_sources.clone(),
        generations: marks.generations.clone(),
        job_fences: marks.job_fences.clone(),
        keeps_tombstones: marks.keeps_tombstones,
        acknowledged: marks.acknowledged.clone(),
        // The expiry index is not inherited.
        time_to_live: marks
            .time_to_live
            .clone()
            .map(|it| crate::TimeToLive { is_swept: false, ..it }),
        placement: marks.placement,
        birth: Some(birth),
        ..Marks::default()
    };
    (header, marks)
}
