//! Sends a request to a node, and decides how long to wait for it.
//!
//! A node that is slow to respond looks like one that hangs. A read therefore keeps waiting for it while the router
//! also asks another node, and the first response wins.
//!
//! # Invariants
//!
//! - A write is sent to one node.
//! - Every attempt passes the node's admission. Its route is checked and its expiry begins only after all waits.
//! - A read is not repeated while its response is arriving, because both would share the link.
//! - All attempts of one call go to the same region.
//!
//! Tested by `tests/long_reads.rs` and `tests/overload.rs`.

use crate::RoutingState;
use crate::Shared;
use crate::nodes::admission::{Slot, TableKey};
use crate::nodes::node::{Dispatch, Node};
use bytes::Bytes;
use futures_util::future::select_all;
use http::Response;
use http::request::Parts;
use meridian_client::http::{NoResponse, Progress, ReserveBody};
use meridian_routing::admission::Sample;
use meridian_routing::forwarding::Route;
use meridian_server::http::{RETRY_AFTER, WORK, target};
use meridian_server::listener::{client_left, has_client_left};
use meridian_server::write_expiry::EXPIRED;
use std::io::ErrorKind;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// How long a read may receive nothing before another node is asked too, in addition to the injected latency.
const READ_SILENCE_MAX: Duration = Duration::from_millis(1500);
/// How long the response of a node that fails its probes may pause, in addition to the injected latency.
const RESPONSE_PAUSE_MAX: Duration = Duration::from_millis(250);
/// The maximum number of concurrent attempts of one read. A further attempt replaces the newest.
const READ_ATTEMPTS_MAX: usize = 3;
/// A write may take at least this long to reach its node.
const WRITE_DELAY_MIN: Duration = Duration::from_secs(1);
/// The time in which a link of 8 Mbit/s transmits one byte. A large body is slow even if nothing is queued.
const TIME_PER_BYTE: Duration = Duration::from_micros(1);
/// A node under a CPU quota pauses for about this long even if nothing is queued, because Linux enforces a quota in
/// periods of 100 ms by default. A shorter allowance also keeps the node's batches too small to work off a backlog.
const SCHEDULING_PAUSE: Duration = Duration::from_millis(70);

/// How an attempt ended.
pub(super) enum Attempt {
    Response(Response<Bytes>),
    NotSent,
    /// The request was sent, but no response arrived.
    NoResponse,
    /// The node's admission refused the request, which was not sent, or the response to a read found no memory.
    Throttled,
    /// The request was not sent, because its client left while it waited.
    ClientLeft,
    /// The request was not sent, because the routing state or its node's health changed while it waited.
    Rerouted,
}

/// A request whose region has been chosen.
#[derive(Clone, Copy)]
pub(super) struct Outgoing<'r> {
    pub(super) shared: &'r Shared,
    pub(super) route: Route,
    /// Has last seen the state in which the route was chosen.
    pub(super) chosen_in: &'r watch::Receiver<RoutingState>,
    pub(super) head: &'r Parts,
    pub(super) body: &'r Bytes,
    pub(super) reserve_body: &'r ReserveBody,
    pub(super) table: TableKey,
    /// Whether the request has already waited for a failure or a move, and therefore keeps its deadline in a queue.
    pub(super) is_held: bool,
    pub(super) deadline: Instant,
}

/// An attempt of a read that has not ended.
struct Pending<'a> {
    attempt: Pin<Box<dyn Future<Output = Attempt> + Send + 'a>>,
    progress: Progress,
}

impl Outgoing<'_> {
    pub(super) async fn write(&self, node: &Arc<Node>) -> Attempt {
        self.send(node, None).await
    }

    /// Sends a read to `node`. While no response arrives, also sends it to other nodes of the region, preferably those
    /// that are not in `tried`.
    pub(super) async fn read(&self, node: &Arc<Node>, tried: &[Arc<Node>]) -> Attempt {
        let current = self.shared.routing_state.borrow().region;
        let progress = Progress::new(Arc::clone(self.reserve_body));
        let mut first = pin!(self.send(node, Some(&progress)));
        // A search is not paginated, and would take as long at the next node.
        if target(self.head).ends_with(".SearchVectors") {
            return first.await;
        }
        if let Ok(result) = timeout(self.silence_max(), &mut first).await {
            return result;
        }
        let first = Pending { attempt: Box::pin(first), progress: progress.clone() };
        let asked = tried.iter().chain([node]).cloned().collect();
        Box::pin(self.continue_read(first, asked, node.region, current)).await
    }

    /// `current` is the region that took the traffic when the read was sent to `region`.
    async fn continue_read<'a>(
        &'a self,
        first: Pending<'a>,
        mut asked: Vec<Arc<Node>>,
        region: usize,
        current: usize,
    ) -> Attempt {
        let mut pending = vec![first];
        let mut next_attempt = Instant::now();
        while !pending.is_empty() {
            if let Some(latest) = pending.iter().filter_map(|it| it.progress.latest()).max() {
                next_attempt = next_attempt.max(latest + self.silence_max());
            }
            if Instant::now() >= next_attempt {
                let has_moved = self.shared.routing_state.borrow().region != current;
                if has_moved || Instant::now() >= self.deadline {
                    break;
                }
                let unasked = self.shared.pick(region, &asked);
                let Some(node) = unasked.or_else(|| self.shared.pick(region, &[])) else { break };
                asked.push(Arc::clone(&node));
                // A further attempt must not add to an overload.
                if !node.admission.has_waiters() {
                    pending.truncate(READ_ATTEMPTS_MAX - 1);
                    pending.push(self.begin_read(node));
                }
                next_attempt = Instant::now() + self.silence_max();
            }
            let any = select_all(pending.iter_mut().map(|it| &mut it.attempt));
            let result =
                timeout_at(next_attempt, any).await.map(|(result, index, _)| (result, index));
            match result {
                Ok((last @ (Attempt::Response(_) | Attempt::ClientLeft), _)) => return last,
                Ok((Attempt::Throttled, _)) if pending.len() == 1 => return Attempt::Throttled,
                Ok((_, index)) => {
                    pending.remove(index);
                }
                Err(_) => {}
            }
        }
        Attempt::NoResponse
    }

    fn begin_read(&self, node: Arc<Node>) -> Pending<'_> {
        let progress = Progress::new(Arc::clone(self.reserve_body));
        let reported = progress.clone();
        let attempt = Box::pin(async move {
            let chosen_in = self.shared.routing_state.subscribe();
            Outgoing { chosen_in: &chosen_in, ..*self }.send(&node, Some(&reported)).await
        });
        Pending { attempt, progress }
    }

    fn silence_max(&self) -> Duration {
        READ_SILENCE_MAX + self.shared.config.latency
    }

    /// `progress` is `Some` for a read, and `None` for a write.
    async fn send(&self, node: &Arc<Node>, progress: Option<&Progress>) -> Attempt {
        let shared = self.shared;
        let mut slot = match node.admission.try_enter(self.table) {
            Some(slot) => slot,
            None => match Box::pin(self.await_slot(node)).await {
                Ok(slot) => slot,
                Err(attempt) => return attempt,
            },
        };
        let mut routing_state = shared.routing_state.subscribe();
        let region_failed =
            routing_state.wait_for(|c: &RoutingState| c.failed_region == Some(node.region));
        let may_have_arrived = AtomicBool::new(false);
        let mut sent_at = Duration::ZERO;
        let confirm = || {
            sent_at = shared.uptime();
            let is_usable = node.is_healthy() || node.is_draining(sent_at);
            let has_moved = self.chosen_in.has_changed().unwrap_or(false);
            if !is_usable || has_moved || has_client_left(self.head) {
                return None;
            }
            let expires = sent_at + self.delay_max(progress);
            Some(Dispatch { expires, is_throttling: slot.record_sent() })
        };
        let sending = node.send(self.head, self.body.clone(), confirm, &may_have_arrived, progress);
        let result = tokio::select! {
            biased;
            sent = timeout_at(self.deadline, sending) => match sent {
                Ok(sent) => self.outcome(node, sent),
                Err(_) => Attempt::NoResponse,
            },
            // `failed_region` stays set after the region has recovered, so it must not abort a pinned request.
            _ = region_failed, if self.route == Route::Current => Attempt::NoResponse,
            () = self.await_failure(node, progress) => Attempt::NoResponse,
        };
        match result {
            Attempt::Response(mut response) => {
                let took = shared.uptime().saturating_sub(sent_at);
                let work = self.take_work(&mut response).unwrap_or(took);
                let is_throttled = response.headers().contains_key(&RETRY_AFTER);
                slot.response = Some(Sample { took, work, is_throttled });
                Attempt::Response(response)
            }
            Attempt::NoResponse if !may_have_arrived.load(Ordering::Relaxed) => Attempt::NotSent,
            result => result,
        }
    }

    /// Waits for admission, for as long as the request still belongs to this node.
    async fn await_slot<'n>(&self, node: &'n Node) -> Result<Slot<'n>, Attempt> {
        let mut routing_state = self.chosen_in.clone();
        tokio::select! {
            biased;
            _ = routing_state.changed() => Err(Attempt::Rerouted),
            () = node.node_failed.notified() => Err(Attempt::NotSent),
            () = sleep_until(self.deadline) => {
                Err(if node.admission.is_saturated() { Attempt::Throttled } else { Attempt::NotSent })
            }
            slot = node.admission.enter(self.table, self.is_held) => slot.ok_or(Attempt::Throttled),
            () = client_left(self.head) => Err(Attempt::ClientLeft),
        }
    }

    /// How long a request that is sent now may take to reach its node.
    fn delay_max(&self, progress: Option<&Progress>) -> Duration {
        match progress {
            // A write that is delayed for longer may arrive after a failover.
            None => self.shared.config.leave_after.max(WRITE_DELAY_MIN),
            // A strong read that nobody awaits must not count as proof that a returning region has kept serving.
            Some(_) => self.deadline.saturating_duration_since(Instant::now()),
        }
    }

    /// Removes the node's report from a response, and returns the time that the request would also have taken alone.
    fn take_work(&self, response: &mut Response<Bytes>) -> Option<Duration> {
        let micros = response.headers_mut().remove(&WORK)?.to_str().ok()?.parse().ok()?;
        let bytes = u32::try_from(self.body.len() + response.body().len()).ok()?;
        Some(Duration::from_micros(micros) + TIME_PER_BYTE * bytes + SCHEDULING_PAUSE)
    }

    fn outcome(&self, node: &Node, sent: Result<Response<Bytes>, NoResponse>) -> Attempt {
        match sent {
            Ok(response) if response.headers().contains_key(&EXPIRED) => Attempt::NotSent,
            Ok(response) => {
                // An overloaded node can miss its probes while it still serves requests.
                if response.status().is_success() && !node.is_healthy() {
                    self.shared.selector().record_response(node.region, self.shared.uptime());
                }
                Attempt::Response(response)
            }
            Err(NoResponse::NotSent(error)) if error.kind() == ErrorKind::Interrupted => {
                if has_client_left(self.head) {
                    Attempt::ClientLeft
                } else {
                    Attempt::Rerouted
                }
            }
            Err(NoResponse::NotSent(error)) => {
                // The node may be healthy but have too many pending connections or handshakes, so the probes decide.
                if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) {
                    node.fail("cannot connect");
                }
                Attempt::NotSent
            }
            Err(NoResponse::Unknown(error)) if error.kind() == ErrorKind::OutOfMemory => {
                Attempt::Throttled
            }
            Err(NoResponse::Unknown(_)) => Attempt::NoResponse,
        }
    }

    /// Returns once the node of a read has failed and sends nothing: a large response can itself delay the probes.
    /// Never returns for a write.
    async fn await_failure(&self, node: &Node, progress: Option<&Progress>) {
        let Some(progress) = progress else { return std::future::pending().await };
        let pause_max = RESPONSE_PAUSE_MAX + self.shared.config.latency;
        loop {
            node.node_failed.notified().await;
            if progress.latest().is_none() {
                return;
            }
            while let Some(latest) = progress.latest()
                && latest.elapsed() < pause_max
            {
                sleep_until(latest + pause_max).await;
            }
            if !node.is_healthy() {
                return;
            }
        }
    }
}
