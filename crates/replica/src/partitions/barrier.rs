//! Shares one ReadIndex round among all waiting strong reads.
//!
//! # Invariants
//!
//! - A round starts only after every request that it serves has arrived, so it confirms leadership
//!   at or after their arrival.
//! - The sole voter of a group needs only one round per term, which shows that all earlier entries
//!   are applied. No other node can lead until it has proposed another voter, and responses are
//!   sent only once their writes are applied.

use crate::refused::Refused;
use meridian_raft::{Group, ProposeError};
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of reads that wait for a round.
const WAITING_MAX: usize = 16_384;
/// How long a round may take. openraft itself waits for as long as the quorum is unreachable.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

/// The minimum time between the starts of overlapping rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(5);

type Waiter = oneshot::Sender<Result<(), Refused>>;

/// A handle to a group's read rounds.
#[derive(Clone)]
pub struct Barrier {
    queue: mpsc::Sender<Waiter>,
    group: Group,
    /// The term of a round that the only voter has passed; [`NO_TERM`] while there is none.
    sole_voter_term: Arc<AtomicU64>,
}

const NO_TERM: u64 = u64::MAX;

/// How soon a confirmation of leadership is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// A client is waiting.
    Immediate,
    /// The confirmation may wait a few milliseconds to share a message with other partitions.
    Batched,
}

impl Barrier {
    /// Starts the task that runs a group's rounds. It ends when every handle has been dropped.
    pub fn start(group: Group) -> Barrier {
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        let sole_voter_term = Arc::new(AtomicU64::new(NO_TERM));
        if group.spans_regions() {
            rt::spawn(run_overlapping_rounds(group.clone(), waiting, true));
        } else {
            group.tasks().spawn(Box::pin(run_rounds(
                group.clone(),
                waiting,
                Arc::clone(&sole_voter_term),
            )));
        }
        Barrier { queue, group, sole_voter_term }
    }

    /// Rounds that any replica of a group that spans regions can pass. They do not confirm leadership.
    pub fn start_on_replica(group: Group) -> Barrier {
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        rt::spawn(run_overlapping_rounds(group.clone(), waiting, false));
        Barrier { queue, group, sole_voter_term: Arc::new(AtomicU64::new(NO_TERM)) }
    }

    /// As [`Barrier::pass`], for a result that was computed in `term`. A round of a later term does not confirm it,
    /// because another leader may have written in between.
    pub async fn pass_in_term(&self, term: u64, urgency: Urgency) -> Result<(), Refused> {
        if urgency == Urgency::Immediate || !self.group.batched_read_barrier().await {
            self.pass().await?;
        }
        if self.group.leader_term() == Some(term) { Ok(()) } else { Err(Refused::Retry) }
    }

    /// Returns when this replica leads and has applied everything acknowledged before the call.
    pub async fn pass(&self) -> Result<(), Refused> {
        let sole_voter_term = self.sole_voter_term.load(Ordering::Acquire);
        if sole_voter_term != NO_TERM
            && !self.group.has_proposed_voters()
            && self.group.leader_term() == Some(sole_voter_term)
        {
            return Ok(());
        }
        let (sender, receiver) = oneshot::channel();
        if self.queue.send(sender).await.is_err() {
            return Err(Refused::NotLeader { hint: None });
        }
        receiver.await.unwrap_or(Err(Refused::NotLeader { hint: None }))
    }
}

/// A request must not wait for the end of an earlier round, which would double the round trip between regions.
async fn run_overlapping_rounds(
    group: Group,
    mut waiting: mpsc::Receiver<Waiter>,
    as_leader: bool,
) {
    while let Some(first) = waiting.recv().await {
        let round: Vec<Waiter> =
            std::iter::once(first).chain(std::iter::from_fn(|| waiting.try_recv().ok())).collect();
        let group = group.clone();
        rt::spawn(async move {
            let passed = async {
                if as_leader {
                    group.read_barrier().await
                } else {
                    group.replica_read_barrier().await
                }
            };
            let passed = rt::timeout(ROUND_TIMEOUT, passed).await.ok().and_then(Result::ok);
            for waiter in round {
                let _ = waiter.send(passed.ok_or(Refused::NotLeader { hint: None }));
            }
        });
        rt::sleep(ROUND_INTERVAL).await;
    }
}

async fn run_rounds(
    group: Group,
    mut waiting: mpsc::Receiver<Waiter>,
    sole_voter_term: Arc<AtomicU64>,
) {
    let mut round: Vec<Waiter> = Vec::new();
    while let Some(first) = waiting.recv().await {
        round.push(first);
        while let Ok(waiter) = waiting.try_recv() {
            round.push(waiter);
        }
        let term = group.leader_term();
        // Boxed because the future is large, and most groups are only waiting for their first reader.
        let outcome = match rt::timeout(ROUND_TIMEOUT, Box::pin(group.read_barrier())).await {
            Ok(Ok(())) => {
                let alone = term.filter(|_| group.is_only_voter() && group.leader_term() == term);
                sole_voter_term.store(alone.unwrap_or(NO_TERM), Ordering::Release);
                Ok(())
            }
            Ok(Err(ProposeError::NotLeader { hint })) => Err(Refused::NotLeader { hint }),
            Ok(Err(_)) | Err(_) => Err(Refused::NotLeader { hint: None }),
        };
        for waiter in round.drain(..) {
            let _ = waiter.send(outcome.clone());
        }
    }
}
