//! Recognizes the cancelled or failed operations that a later attempt has superseded. Most operations leave no record
//! when they complete, so their results are the evidence.
//!
//! Tested below and by `cluster_tests/cancellation/retries.rs`.

use super::entry::{Entry, Kind};
use crate::node::Node;
use meridian_control::region::EarlyEnd;
use meridian_control::strong::{Phase, Strong};
use meridian_control::table::{IndexStatus, ReplicaStatus};

pub(super) fn is_superseded(node: &Node, entries: &[Entry], id: &str, end: &EarlyEnd) -> bool {
    let is_later = |it: &Entry| it.operation.id == id && it.operation.started_ms > end.started_ms;
    entries.iter().any(is_later) || has_result(node, id, end)
}

fn has_result(node: &Node, id: &str, end: &EarlyEnd) -> bool {
    let global = node.context.control.global_state();
    let state = node.context.control.region_state();
    let parts = Vec::from_iter(id.splitn(4, '/'));
    match parts[..] {
        [verb, _, name, index] if verb == Kind::AddIndex.verb() => {
            let index = state.tables().get(name).and_then(|table| table.index(index));
            index.is_some_and(|it| it.status == IndexStatus::Active)
        }
        [verb, region, name] if verb == Kind::AddReplica.verb() => {
            let replica = global.tables().get(name).and_then(|table| table.replicas.get(region));
            replica.is_some_and(|it| {
                it.status == ReplicaStatus::Active && Some(it.since_ms) > end.started_ms
            })
        }
        [verb, _, name] if verb == Kind::Convert.verb() => {
            state.tables().get(name).is_some_and(|it| is_converted(it.strong(), end.is_reversal))
        }
        [verb, _, number, vault] if verb == Kind::CopyBackup.verb() => {
            state.backups().any(|it| it.copies.contains_key(vault) && it.id.0.to_string() == number)
        }
        _ => false,
    }
}

fn is_converted(strong: Option<&Strong>, is_reversal: bool) -> bool {
    match strong {
        Some(strong) => !is_reversal && strong.phase == Phase::Shared && !strong.is_converting,
        None => is_reversal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancelled_change_of_consistency_is_superseded_once_the_table_has_its_mode() {
        let strong = Strong {
            since_ms: 1,
            home: "a".to_owned(),
            witness: None,
            round_trip_ms: 1,
            round_trips_ms: Default::default(),
            partitions: Vec::new(),
            phase: Phase::Shared,
            round: 0,
            is_converting: false,
            together: Vec::new(),
        };
        assert!(is_converted(Some(&strong), false) && !is_converted(Some(&strong), true));
        assert!(is_converted(None, true) && !is_converted(None, false));
        assert!(!is_converted(Some(&Strong { is_converting: true, ..strong }), false));
    }
}
