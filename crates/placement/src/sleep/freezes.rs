//! Wakes sleeping partitions to freeze or thaw them, or for a move of their table. That can affect every partition of a
//! region, and the nodes may be unable to run them all simultaneously. Each node therefore wakes the partitions of its
//! liveness round through a sliding window.
//!
//! # Invariants
//!
//! - A partition that does not freeze, or cannot sleep again, holds its place in the window only for a limited time.
//!
//! Tested below, and by `cluster_tests/sleep/followed.rs` of `meridian-node`.

use crate::replicas::local::LocalReplicas;
use meridian_base::{PartitionId, TableId};
use meridian_control::global::GlobalState;
use meridian_partition::Marks;
use meridian_replication::regions::predates_table_move;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The maximum number of freezes and thaws in flight, and how long each occupies the window.
const IN_FLIGHT_MAX: usize = 24;
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of woken partitions that are not asleep again, and how long each occupies the window. An archived
/// partition needs 2 to 4 s.
const AWAKE_MAX: usize = 320;
const AWAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Polling interval while partitions wait for the window.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy)]
struct State {
    is_due: bool,
    is_open: bool,
}

#[derive(Default)]
struct Window {
    woken_at: BTreeMap<PartitionId, rt::Instant>,
}

impl Window {
    /// Returns the partitions to wake now, and whether more are waiting.
    fn advance(
        &mut self,
        now: rt::Instant,
        candidates: impl Iterator<Item = PartitionId>,
        state: impl Fn(PartitionId) -> State,
    ) -> (Vec<PartitionId>, bool) {
        let mut in_flight = 0;
        self.woken_at.retain(|id, at| {
            let State { is_due, is_open } = state(*id);
            let is_in_flight = is_due && now < *at + IN_FLIGHT_TIMEOUT;
            in_flight += usize::from(is_in_flight);
            is_in_flight || is_open && now < *at + AWAKE_TIMEOUT
        });
        let free = IN_FLIGHT_MAX.saturating_sub(in_flight).min(AWAKE_MAX - self.woken_at.len());
        let mut waiting = candidates
            .filter(|id| !self.woken_at.contains_key(id))
            .filter(|id| matches!(state(*id), State { is_due: true, is_open: false }));
        let next: Vec<PartitionId> = waiting.by_ref().take(free).collect();
        let has_backlog = waiting.next().is_some();
        self.woken_at.extend(next.iter().map(|id| (*id, now)));
        (next, has_backlog)
    }
}

/// Whether a partition must be frozen, be thawed, or record a move of its table.
pub(super) fn is_due(
    replicas: &LocalReplicas,
    global: &GlobalState,
    table: TableId,
    marks: &Marks,
) -> bool {
    replicas.replication.freeze_is_due(global, table, marks)
        || predates_table_move(global, table, marks)
}

/// Publishes in `expedited` the partitions that should sleep immediately to make room for others. The last partitions
/// stay awake for the usual idle period, because a partition that falls asleep is missing from an evacuation's proof
/// until the next liveness round.
pub async fn run(replicas: &LocalReplicas, expedited: watch::Sender<BTreeSet<PartitionId>>) -> ! {
    let node = &replicas.node;
    let mut states = node.control.watch_global();
    let mut rounds = node.liveness_round.subscribe();
    let mut window = Window::default();
    loop {
        let global = Arc::clone(&states.borrow_and_update());
        let round = Arc::clone(&rounds.borrow_and_update());
        let state = |id| State {
            is_due: (node.hosting.spec(id).zip(node.hosting.marks(id)))
                .is_some_and(|(spec, marks)| is_due(replicas, &global, spec.table, &marks)),
            is_open: node.hosting.partition(id).is_some(),
        };
        let published = round.partitions.iter().map(|one| one.spec.partition);
        let (next, has_backlog) = window.advance(rt::now(), published, state);
        next.into_iter().for_each(|id| node.hosting.request_wake(id, true));
        expedited.send_replace(window.woken_at.keys().copied().filter(|_| has_backlog).collect());
        tokio::select! {
            biased;
            () = rt::sleep(if has_backlog { POLL_INTERVAL } else { IN_FLIGHT_TIMEOUT }) => {}
            Ok(()) = states.changed() => {}
            Ok(()) = rounds.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Advances over 400 partitions, of which so many were opened, then frozen, and then closed. Returns how many wake.
    fn advance(window: &mut Window, now: rt::Instant, [opened, frozen, closed]: [u64; 3]) -> usize {
        let state = |PartitionId(id)| State {
            is_due: id >= frozen,
            is_open: (closed..opened).contains(&id),
        };
        window.advance(now, (0..400).map(PartitionId), state).0.len()
    }

    #[test]
    fn a_freeze_makes_room_when_it_completes_or_times_out() {
        let window = &mut Window::default();
        let now = rt::now();
        assert_eq!(advance(window, now, [0, 0, 0]), 24);
        assert_eq!(advance(window, now, [10, 0, 0]), 0);
        assert_eq!(advance(window, now, [24, 5, 0]), 5);
        assert_eq!(advance(window, now + IN_FLIGHT_TIMEOUT, [29, 5, 0]), 24);
    }

    #[test]
    fn frozen_partitions_count_until_they_sleep_or_time_out() {
        let window = &mut Window::default();
        let now = rt::now();
        let woken = (0..20).fold(0, |done, _| done + advance(window, now, [done, done, 0]) as u64);
        assert_eq!(woken, 320);
        assert_eq!(advance(window, now, [320, 320, 3]), 3);
        assert_eq!(advance(window, now + AWAKE_TIMEOUT, [323, 323, 3]), 24);
    }
}
