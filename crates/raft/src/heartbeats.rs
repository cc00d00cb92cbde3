//! Batched heartbeats: one message per pair of nodes replaces the heartbeats of all their groups.
//!
//! openraft runs a timer in every replica and sends a heartbeat to every member. Instead, a node lists the groups
//! that it leads once per heartbeat interval, each with a committed entry. Each peer reports in which of them it follows
//! and has that entry. openraft's timers stay off meanwhile, and openraft is told only of new commits
//! ([`participant`]).
//!
//! # Invariants
//!
//! - No message depends on an earlier one. A lost message has the effect of a lost heartbeat.
//! - Slowness alone causes no messages. A node that is short of processor time would otherwise create more work.
//!   Timeouts therefore [scale](PeakLatency::scale) with the round trip of the batches. Read leases are fixed.
//! - A member that declines receives heartbeats of the group itself. Unless the group needs that member for a quorum,
//!   only [`FALLBACKS_MAX`] groups send them in each round.
//! - Leadership is confirmed only by a batch that was assembled after the confirmation was requested.
//!
//! Tested by `heartbeats/tests.rs` and every seed of the cluster simulation.

mod leading;
mod message;
mod participant;
#[cfg(test)]
mod tests;

pub(crate) use participant::{Participant, ReplicaParts};

use crate::Group;
use crate::network::{NetworkFuture, PeakLatency};
use crate::timing::Timing;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leading::{LeaderSummary, Reply};
use meridian_base::codec::DecodeError;
use meridian_base::{GroupId, NodeId};
use meridian_derive::ThreadSafe;
use meridian_runtime as rt;
use message::GroupHeartbeat;
use participant::Round;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use tokio::sync::oneshot;

/// Groups per message, which keeps it small enough for the connection of votes and heartbeats.
const BEATS_MAX: usize = 512;
/// Groups per round that send their own heartbeat although they have a quorum.
const FALLBACKS_MAX: usize = 16;
const COMMIT_DELAY_ROUND_TRIPS: u32 = 8;
const COMMIT_DELAY_MAX: Duration = Duration::from_secs(2);
/// A response that is too late for a read lease still shows that its sender follows this leader.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long requests to confirm leadership are collected.
const BATCHING_DELAY: Duration = Duration::from_millis(5);

/// Carries batches of heartbeats to [`Heartbeats::handle`] of another node.
pub trait HeartbeatNetwork: Send + Sync + 'static {
    /// Returns the response, or `None` if the peer's release does not support batches.
    fn send(&self, to: NodeId, batch: Bytes, timeout: Duration)
    -> NetworkFuture<'_, Option<Bytes>>;

    /// Whether an injected fault drops the messages of a group. Its heartbeats must then not pass in a batch.
    fn isolates(&self, _group: GroupId) -> bool {
        false
    }
}

/// Whether confirmed heartbeats give this node's leaders [read leases](crate::read_lease). Its voters honour the leases
/// of other nodes in any case.
pub type UsesLeases = Box<dyn Fn() -> bool + Send + Sync>;

/// The batched heartbeats of one node.
#[derive(ThreadSafe)]
pub struct Heartbeats {
    network: Arc<dyn HeartbeatNetwork>,
    timing: Timing,
    uses_leases: UsesLeases,
    latency: Arc<PeakLatency>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    participants: BTreeMap<GroupId, Weak<Participant>>,
    is_running: bool,
    /// Requests to confirm leadership. Each group's pipeline bounds the number of its requests.
    waiting: Vec<(Arc<Participant>, oneshot::Sender<()>)>,
}

/// A group in a round.
struct BatchedGroup {
    participant: Arc<Participant>,
    listing: LeaderSummary,
    /// Other voters that must still confirm for a quorum.
    missing: usize,
    confirmed: Option<oneshot::Sender<()>>,
}

impl BatchedGroup {
    fn new(
        listing: LeaderSummary,
        participant: Arc<Participant>,
        confirmed: Option<oneshot::Sender<()>>,
    ) -> BatchedGroup {
        BatchedGroup { missing: listing.confirmations_needed(), participant, listing, confirmed }
    }

    /// `lease_from` is the start of `call` on the clock of read leases, if this node uses them.
    fn record(
        &mut self,
        from: NodeId,
        call: Range<rt::Instant>,
        lease_from: Option<Duration>,
        reply: Reply,
    ) {
        self.participant.record(&self.listing, from, call, reply);
        if reply == Reply::Confirmed && self.listing.is_voter(from) {
            self.missing = self.missing.saturating_sub(1);
        }
        if self.missing > 0 {
            return;
        }
        self.renew_read_lease(lease_from);
        if let Some(confirmed) = self.confirmed.take() {
            let _ = confirmed.send(());
        }
    }

    fn renew_read_lease(&self, lease_from: Option<Duration>) {
        if let Some(lease_from) = lease_from {
            self.participant.renew_read_lease(&self.listing, lease_from);
        }
    }
}

impl Heartbeats {
    /// All groups that are added must have this timing. The round trips are recorded in `latency`.
    pub fn new(
        network: Arc<dyn HeartbeatNetwork>,
        timing: Timing,
        latency: Arc<PeakLatency>,
        uses_leases: UsesLeases,
    ) -> Arc<Heartbeats> {
        let state = Mutex::default();
        Arc::new(Heartbeats { network, timing, uses_leases, latency, state })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// Includes a replica in the batches until it stops.
    pub fn add(self: &Arc<Self>, group: &Group) {
        let participant = group.participant();
        participant.join(self);
        let mut state = self.state();
        state.participants.insert(group.id(), Arc::downgrade(participant));
        if !std::mem::replace(&mut state.is_running, true) {
            rt::spawn(Arc::clone(self).run());
        }
    }

    /// Responds to a batch from another node.
    ///
    /// # Errors
    ///
    /// The bytes are not a batch.
    pub fn handle(&self, from: NodeId, batch: &[u8]) -> Result<Bytes, DecodeError> {
        let beats = message::decode_beats(batch)?;
        let now = rt::now();
        let participants: Vec<Option<Arc<Participant>>> = {
            let state = self.state();
            beats.iter().map(|beat| state.participants.get(&beat.group)?.upgrade()).collect()
        };
        let confirms = |(beat, participant): (&GroupHeartbeat, Option<Arc<Participant>>)| {
            !self.network.isolates(beat.group)
                && participant
                    .is_some_and(|participant| participant.handle_heartbeat(from, beat, now))
        };
        Ok(message::encode_confirmations(beats.iter().zip(participants).map(confirms)))
    }

    /// Sends a round every heartbeat interval, as long as there are replicas.
    async fn run(self: Arc<Self>) {
        let interval = self.timing.heartbeat();
        let mut next = rt::next_tick(interval, Duration::ZERO);
        loop {
            rt::sleep_until(next).await;
            let Some(participants) = self.running_participants() else { return };
            next = rt::next_tick(interval, Duration::ZERO);
            let round = Round { now: rt::now(), next, commit_delay: self.commit_delay() };
            let list =
                |entry: Arc<Participant>| Some(BatchedGroup::new(entry.check(round)?, entry, None));
            let listed: Vec<BatchedGroup> = participants.into_iter().filter_map(list).collect();
            send_fallback_heartbeats(&listed);
            self.latency.decay(!listed.is_empty());
            if !listed.is_empty() {
                rt::spawn(Arc::clone(&self).send_round(listed));
            }
        }
    }

    /// A heartbeat names a commit at least one round late, because the next entries usually carry it at no cost. The
    /// delay grows with the node's round trips, which indicate overload.
    fn commit_delay(&self) -> Duration {
        (COMMIT_DELAY_ROUND_TRIPS * self.latency.get())
            .clamp(self.timing.heartbeat() / 2, COMMIT_DELAY_MAX)
    }

    fn running_participants(&self) -> Option<Vec<Arc<Participant>>> {
        let mut state = self.state();
        let mut running = Vec::new();
        state.participants.retain(|_, participant| {
            let participant = participant.upgrade().filter(|entry| entry.is_running());
            participant.map(|entry| running.push(entry)).is_some()
        });
        state.is_running = !running.is_empty();
        state.is_running.then_some(running)
    }

    /// Returns true if a quorum has confirmed the leadership of an idle group since the call.
    async fn confirm(self: &Arc<Self>, participant: Arc<Participant>) -> bool {
        let (confirmed, confirmation) = oneshot::channel();
        let is_first = {
            let mut state = self.state();
            state.waiting.push((participant, confirmed));
            state.waiting.len() == 1
        };
        if is_first {
            let heartbeats = Arc::clone(self);
            rt::spawn(async move {
                rt::sleep(BATCHING_DELAY).await;
                let waiting = std::mem::take(&mut heartbeats.state().waiting).into_iter();
                let listed = waiting.filter_map(|(entry, confirmed)| {
                    Some(BatchedGroup::new(entry.idle_listing()?, entry, Some(confirmed)))
                });
                heartbeats.send_round(listed.collect()).await;
            });
        }
        confirmation.await.is_ok()
    }

    async fn send_round(self: Arc<Self>, mut listed: Vec<BatchedGroup>) {
        let sent_at = rt::now();
        let lease_from = (self.uses_leases)().then(rt::uptime);
        let mut by_peer: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
        listed.retain(|entry| !self.network.isolates(entry.listing.group));
        for (index, entry) in listed.iter().enumerate() {
            rt::planted!(LeaseWithoutQuorum, entry.renew_read_lease(lease_from));
            entry.listing.others().for_each(|other| by_peer.entry(other).or_default().push(index));
        }
        let mut calls = FuturesUnordered::new();
        for (to, indexes) in &by_peer {
            for chunk in indexes.chunks(BEATS_MAX) {
                let batch =
                    message::encode_beats(chunk.iter().map(|index| listed[*index].listing.beat()));
                let call = self.call(*to, batch, chunk.len());
                calls.push(async move { (*to, chunk, call.await) });
            }
        }
        while let Some((from, chunk, replies)) = calls.next().await {
            let now = rt::now();
            for (index, reply) in chunk.iter().zip(replies) {
                listed[*index].record(from, sent_at..now, lease_from, reply);
            }
        }
    }

    async fn call(&self, to: NodeId, batch: Bytes, beats: usize) -> Vec<Reply> {
        let timeout =
            self.latency.scale(RESPONSE_TIMEOUT / 2, |peer| peer == to).max(RESPONSE_TIMEOUT);
        let began = rt::now();
        let call = self.network.send(to, batch, timeout);
        let Ok(Ok(response)) = rt::timeout(timeout, call).await else {
            return vec![Reply::Unreachable; beats];
        };
        // After a pause of this process, the response is read before the timeout is noticed.
        let took = began.elapsed();
        if took > timeout {
            return vec![Reply::Unreachable; beats];
        }
        self.latency.record(to, took);
        let reply = |is_confirmed| if is_confirmed { Reply::Confirmed } else { Reply::Declined };
        match response.map(|response| message::decode_confirmations(&response, beats)) {
            Some(Ok(confirmations)) => confirmations.into_iter().map(reply).collect(),
            Some(Err(_)) | None => vec![Reply::Unsupported; beats],
        }
    }
}

/// Sends the own heartbeats of the groups whose declining members have waited longest. The region group comes first,
/// because the partitions depend on it.
fn send_fallback_heartbeats(listed: &[BatchedGroup]) {
    let waiting = listed.iter().filter_map(|entry| Some((entry.listing.declined_since?, entry)));
    let mut waiting: Vec<(rt::Instant, &BatchedGroup)> = waiting.collect();
    waiting.sort_by_key(|(since, entry)| (entry.listing.group != GroupId::Region, *since));
    for (_, entry) in waiting.iter().take(rt::batch_size(FALLBACKS_MAX)) {
        entry.participant.send_own_heartbeat();
    }
}
