//! Batched heartbeats: one message per pair of nodes replaces the heartbeats of all their groups.
//!
//! openraft runs a timer in every replica and sends a heartbeat to every member. Instead, a node lists the groups
//! that it leads once per heartbeat interval, each with a committed entry. Each peer reports in which of them it follows
//! and has that entry. openraft's timers stay off meanwhile, and only a new commit enters it ([`participant`]).
//!
//! # Invariants
//!
//! - Every message stands alone. A lost message has the effect of a lost heartbeat.
//! - Slowness alone causes no messages. A node that is short of processor time would otherwise create more work.
//!   Timeouts therefore [scale](PeakLatency::scale) with the round trip of the batches. Read leases do not.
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
use leading::{Listing, Reply};
use meridian_base::codec::DecodeError;
use meridian_base::{GroupId, NodeId};
use meridian_derive::ThreadSafe;
use meridian_runtime as rt;
use message::Beat;
use participant::Round;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use tokio::sync::oneshot;

/// Groups per message, which keeps it small enough for the connection of votes and heartbeats.
const BEATS_MAX: usize = 512;
/// Groups per round that send their own heartbeat although they have a quorum.
const FALLBACKS_MAX: usize = 16;
const COMMIT_DELAY_ROUND_TRIPS: u32 = 8;
const COMMIT_DELAY_MAX: Duration = Duration::from_secs(2);
/// A response that is too late for a read lease still shows that its sender follows.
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
    /// Requests to confirm leadership. A group's pipeline bounds how many it has.
    waiting: Vec<(Arc<Participant>, oneshot::Sender<()>)>,
}

/// A group in a round.
struct Listed {
    participant: Arc<Participant>,
    listing: Listing,
    /// Other voters that must still confirm for a quorum.
    missing: usize,
    confirmed: Option<oneshot::Sender<()>>,
}

impl Listed {
    fn new(
        listing: Listing,
        participant: Arc<Participant>,
        confirmed: Option<oneshot::Sender<()>>,
    ) -> Listed {
        Listed { missing: listing.confirmations_needed(), participant, listing, confirmed }
    }

    /// `lease_from` is `sent_at` on the clock of read leases, if this node uses them.
    fn record(
        &mut self,
        from: NodeId,
        (sent_at, lease_from): (rt::Instant, Option<Duration>),
        (reply, received_at): (Reply, rt::Instant),
    ) {
        self.participant.record(&self.listing, from, sent_at..received_at, reply);
        if reply == Reply::Confirmed && self.listing.is_voter(from) {
            self.missing = self.missing.saturating_sub(1);
        }
        if let Some(lease_from) = lease_from.filter(|_| self.missing == 0) {
            self.participant.renew_read_lease(&self.listing, lease_from);
        }
        if let Some(confirmed) = self.confirmed.take_if(|_| self.missing == 0) {
            let _ = confirmed.send(());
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
        self.state.lock().expect("no holder panics")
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
        let (beats, now) = (message::decode_beats(batch)?, rt::now());
        let participants: Vec<Option<Arc<Participant>>> = {
            let state = self.state();
            beats.iter().map(|beat| state.participants.get(&beat.group)?.upgrade()).collect()
        };
        let confirms = |(beat, participant): (&Beat, Option<Arc<Participant>>)| {
            !self.network.isolates(beat.group)
                && participant.is_some_and(|participant| participant.follow(from, beat, now))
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
            let list = |one: Arc<Participant>| Some(Listed::new(one.check(round)?, one, None));
            let listed: Vec<Listed> = participants.into_iter().filter_map(list).collect();
            fall_back(&listed);
            self.latency.decay(!listed.is_empty());
            if !listed.is_empty() {
                rt::spawn(Arc::clone(&self).send_round(listed));
            }
        }
    }

    /// A commit is named at least one round late, because the next entries usually carry it for free. The more the node
    /// is overloaded, the longer it waits for them.
    fn commit_delay(&self) -> Duration {
        (COMMIT_DELAY_ROUND_TRIPS * self.latency.get())
            .clamp(self.timing.heartbeat() / 2, COMMIT_DELAY_MAX)
    }

    fn running_participants(&self) -> Option<Vec<Arc<Participant>>> {
        let (mut state, mut running) = (self.state(), Vec::new());
        state.participants.retain(|_, participant| {
            let participant = participant.upgrade().filter(|one| one.is_running());
            participant.map(|one| running.push(one)).is_some()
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
                let listed = waiting.filter_map(|(one, confirmed)| {
                    Some(Listed::new(one.idle_listing()?, one, Some(confirmed)))
                });
                heartbeats.send_round(listed.collect()).await;
            });
        }
        confirmation.await.is_ok()
    }

    async fn send_round(self: Arc<Self>, mut listed: Vec<Listed>) {
        let (sent_at, lease_from) = (rt::now(), (self.uses_leases)().then(rt::uptime));
        let mut by_peer: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
        listed.retain(|one| !self.network.isolates(one.listing.group));
        for (at, one) in listed.iter().enumerate() {
            if let Some(from) =
                lease_from.filter(|_| rt::is_planted(rt::Planted::LeaseWithoutQuorum))
            {
                one.participant.renew_read_lease(&one.listing, from);
            }
            one.listing.others().for_each(|other| by_peer.entry(other).or_default().push(at));
        }
        let mut calls = FuturesUnordered::new();
        for (to, all) in &by_peer {
            for some in all.chunks(BEATS_MAX) {
                let batch = message::encode_beats(some.iter().map(|at| listed[*at].listing.beat()));
                let call = self.call(*to, batch, some.len());
                calls.push(async move { (*to, some, call.await) });
            }
        }
        while let Some((from, some, replies)) = calls.next().await {
            let now = rt::now();
            for (at, reply) in some.iter().zip(replies) {
                listed[*at].record(from, (sent_at, lease_from), (reply, now));
            }
        }
    }

    async fn call(&self, to: NodeId, batch: Bytes, beats: usize) -> Vec<Reply> {
        let timeout =
            self.latency.scale(RESPONSE_TIMEOUT / 2, |peer| peer == to).max(RESPONSE_TIMEOUT);
        let (began, call) = (rt::now(), self.network.send(to, batch, timeout));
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
/// because nodes of earlier releases always decline it.
fn fall_back(listed: &[Listed]) {
    let waiting = listed.iter().filter_map(|one| Some((one.listing.declined_since?, one)));
    let mut waiting: Vec<(rt::Instant, &Listed)> = waiting.collect();
    waiting.sort_by_key(|(since, one)| (one.listing.group != GroupId::Region, *since));
    for (_, one) in waiting.iter().take(rt::batch_size(FALLBACKS_MAX)) {
        one.participant.send_own_heartbeat();
    }
}
