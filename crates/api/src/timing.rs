//! Where a request spends its time, and the trace to which it belongs.
//!
//! An operation never reads its timings or its trace, so they are kept in task-local scopes. A request consists of *parts*, each a
//! call to one partition. Parts may be concurrent, so the request keeps only its slowest one.
//!
//! Tested below, and by `tests/operations/node/test_diagnosis.py`.

use crate::trace::{Attribute, Span, TraceContext};
use meridian_base::{NodeId, PartitionId, TableId};
use std::cell::Cell;
use std::time::Duration;

/// The time that a request spent in each phase. The phases do not overlap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Phases {
    /// Waiting for admission, or in a partition's pipeline.
    pub queued: Duration,
    /// Traveling to other nodes and back.
    pub forwarded: Duration,
    /// Waiting for a leader, or for a majority.
    pub raft: Duration,
    /// Syncing the leader's Raft log, or reading the engine.
    pub disk: Duration,
}

impl Phases {
    pub fn total(&self) -> Duration {
        self.queued + self.forwarded + self.raft + self.disk
    }

    pub fn add(&mut self, other: Phases) {
        self.queued += other.queued;
        self.forwarded += other.forwarded;
        self.raft += other.raft;
        self.disk += other.disk;
    }
}

impl Span {
    pub fn with_phases(mut self, Phases { queued, forwarded, raft, disk }: Phases) -> Span {
        let phases = [
            ("meridian.queued_ms", queued),
            ("meridian.forwarded_ms", forwarded),
            ("meridian.raft_ms", raft),
            ("meridian.disk_ms", disk),
        ];
        self.attributes.extend(phases.map(|(key, time)| (key, Attribute::Milliseconds(time))));
        self
    }
}

/// One call of a request to a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part {
    pub partition: PartitionId,
    /// The node to which the call was sent.
    pub node: NodeId,
    pub phases: Phases,
}

/// How far a request has come in the admission of the node that received it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Stage {
    #[default]
    Received,
    /// It waits, and no part of it has been admitted, so it has had no effect.
    Queued,
    Admitted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RequestTiming {
    pub stage: Stage,
    /// The first table whose items the request accessed.
    pub table: Option<TableId>,
    pub is_write: bool,
    /// Whether any item of the request was throttled, even if its batch succeeded.
    pub is_throttled: bool,
    /// The longest wait for admission on the node that received the request.
    pub queued: Duration,
    pub slowest: Option<Part>,
    pub trace: Option<TraceContext>,
}

impl RequestTiming {
    pub fn phases(&self) -> Phases {
        let mut phases = self.slowest.map(|part| part.phases).unwrap_or_default();
        phases.queued += self.queued;
        phases
    }
}

/// A completed request.
#[derive(Debug, Clone, Copy)]
pub struct FinishedRequest<'a> {
    pub id: &'a str,
    pub operation: &'a str,
    pub error: Option<&'static str>,
    pub is_server_error: bool,
    pub took: Duration,
    /// Whether the request belongs in the slow-request log.
    pub is_slow: bool,
    /// Whether its router has recently throttled other requests for this node.
    pub is_router_throttling: bool,
    pub timing: &'a RequestTiming,
}

tokio::task_local! {
    static REQUEST: Cell<RequestTiming>;
    static PHASES: Cell<Phases>;
}

/// Runs a request, and returns what it has recorded. Pass a large future by reference.
pub async fn request<F: Future>(
    trace: Option<TraceContext>,
    request: F,
) -> (F::Output, RequestTiming) {
    let timing = Cell::new(RequestTiming { trace, ..RequestTiming::default() });
    REQUEST.scope(timing, async { (request.await, REQUEST.with(Cell::get)) }).await
}

/// Changes the record of the current request, if there is one.
pub fn record(change: impl FnOnce(&mut RequestTiming)) {
    let _ = REQUEST.try_with(|cell| {
        let mut timing = cell.get();
        change(&mut timing);
        cell.set(timing);
    });
}

pub fn record_part(part: Part) {
    record(|timing| {
        if timing.slowest.is_none_or(|slowest| slowest.phases.total() < part.phases.total()) {
            timing.slowest = Some(part);
        }
    });
}

pub fn current_stage() -> Stage {
    REQUEST.try_with(|timing| timing.get().stage).unwrap_or_default()
}

pub fn current_trace() -> Option<TraceContext> {
    REQUEST.try_with(|timing| timing.get().trace).ok().flatten()
}

/// Runs a part, and returns what it has passed to [`add`]. Pass a large future by reference.
pub async fn measure<F: Future>(part: F) -> (F::Output, Phases) {
    PHASES.scope(Cell::default(), async { (part.await, PHASES.with(Cell::get)) }).await
}

/// Adds to the phases of the current part, if there is one.
pub fn add(change: impl FnOnce(&mut Phases)) {
    let _ = PHASES.try_with(|cell| {
        let mut phases = cell.get();
        change(&mut phases);
        cell.set(phases);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn concurrent_parts_are_measured_separately_and_the_slowest_is_kept() {
        let part = async |id: u64| {
            let work = async {
                add(|phases| phases.raft += Duration::from_millis(id));
                tokio::task::yield_now().await;
                add(|phases| phases.disk += Duration::from_millis(id));
            };
            let ((), phases) = measure(work).await;
            record_part(Part { partition: PartitionId(id), node: NodeId(1), phases });
        };
        let (_, timing) = request(None, async { tokio::join!(part(2), part(7), part(3)) }).await;
        assert_eq!(timing.slowest.map(|it| it.partition), Some(PartitionId(7)));
        assert_eq!(timing.phases().total(), Duration::from_millis(14));
    }
}
