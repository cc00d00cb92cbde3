//! Sends a request to a node, and decides how long to wait for it.
//!
//! A node that is slow to respond looks like one that hangs. A read therefore keeps waiting for it while the router
//! also asks another node, and the first response wins.
//!
//! # Invariants
//!
//! - A write is sent to one node.
//! - A read is not repeated while its response is arriving, because both would share the link.
//! - All attempts of one call go to the same region.
//!
//! Tested by `router/tests/long_reads.rs`.

use crate::http::target;
use crate::router::node::Node;
use crate::router::regional::Route;
use crate::router::{Course, Shared};
use crate::write_expiry::EXPIRED;
use bytes::Bytes;
use futures_util::future::select_all;
use http::Response;
use http::request::Parts;
use meridian_client::http::{NoAnswer, Progress};
use std::io::ErrorKind;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// How long a read may receive nothing before another node is asked too, beyond the delay.
const READ_SILENCE_MAX: Duration = Duration::from_millis(1500);
/// How long the response of a node that fails its probes may pause, beyond the delay.
const RESPONSE_PAUSE_MAX: Duration = Duration::from_millis(250);
/// Most concurrent attempts of one read. A further one replaces the newest.
const READ_ATTEMPTS_MAX: usize = 3;
/// A write may take at least this long to reach its node, which includes the handshakes of a new connection.
const WRITE_DELAY_MIN: Duration = Duration::from_secs(1);

/// How an attempt ended.
pub(super) enum Attempt {
    Answer(Response<Bytes>),
    NotSent,
    /// Sent, and no answer.
    Silent,
}

/// A request whose region has been chosen.
pub(super) struct Outgoing<'r> {
    pub(super) shared: &'r Shared,
    pub(super) route: Route,
    pub(super) head: &'r Parts,
    pub(super) body: &'r Bytes,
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

    /// Asks `node`, and while it is silent also other nodes of its region, preferably those that are not in `tried`.
    pub(super) async fn read(&self, node: &Arc<Node>, tried: &[Arc<Node>]) -> Attempt {
        let current = self.shared.course.borrow().region;
        let progress = Progress::default();
        let mut first = pin!(self.send(node, Some(&progress)));
        // A search is not paginated, and would take as long at the next node.
        if target(self.head).ends_with(".SearchVectors") {
            return first.await;
        }
        if let Ok(ended) = timeout(self.silence_max(), &mut first).await {
            return ended;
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
                let has_moved = self.shared.course.borrow().region != current;
                if has_moved || Instant::now() >= self.deadline {
                    break;
                }
                let unasked = self.shared.pick(region, &asked);
                let Some(node) = unasked.or_else(|| self.shared.pick(region, &[])) else { break };
                asked.push(Arc::clone(&node));
                pending.truncate(READ_ATTEMPTS_MAX - 1);
                pending.push(self.begin_read(node));
                next_attempt = Instant::now() + self.silence_max();
            }
            let any = select_all(pending.iter_mut().map(|it| &mut it.attempt));
            let ended = timeout_at(next_attempt, any).await.map(|(ended, at, _)| (ended, at));
            match ended {
                Ok((answer @ Attempt::Answer(_), _)) => return answer,
                Ok((_, at)) => {
                    pending.remove(at);
                }
                Err(_) => {}
            }
        }
        Attempt::Silent
    }

    fn begin_read(&self, node: Arc<Node>) -> Pending<'_> {
        let progress = Progress::default();
        let reported = progress.clone();
        let attempt = Box::pin(async move { self.send(&node, Some(&reported)).await });
        Pending { attempt, progress }
    }

    fn silence_max(&self) -> Duration {
        READ_SILENCE_MAX + self.shared.config.latency
    }

    /// Only a read has a `progress`.
    async fn send(&self, node: &Arc<Node>, progress: Option<&Progress>) -> Attempt {
        let shared = self.shared;
        let mut course = shared.course.subscribe();
        let region_gone = course.wait_for(|c: &Course| c.gone == Some(node.region));
        let is_out = AtomicBool::new(false);
        // A write that is delayed for longer may arrive after a failover.
        let delay_max = shared.config.leave_after.max(WRITE_DELAY_MIN);
        let expires = progress.is_none().then(|| shared.since_begin() + delay_max);
        let sending = node.send(self.head, self.body.clone(), expires, &is_out, progress);
        let ended = tokio::select! {
            biased;
            sent = timeout_at(self.deadline, sending) => match sent {
                Ok(sent) => self.outcome(node, sent),
                Err(_) => Attempt::Silent,
            },
            // `gone` stays set after the region has come back, which a pinned request may already use.
            _ = region_gone, if self.route == Route::Current => Attempt::Silent,
            () = self.await_failure(node, progress) => Attempt::Silent,
        };
        match ended {
            Attempt::Silent if !is_out.load(Ordering::Relaxed) => Attempt::NotSent,
            ended => ended,
        }
    }

    fn outcome(&self, node: &Node, sent: Result<Response<Bytes>, NoAnswer>) -> Attempt {
        match sent {
            Ok(answer) if answer.headers().contains_key(&EXPIRED) => Attempt::NotSent,
            Ok(answer) => {
                // An overloaded node can miss its probes while it still serves requests.
                if answer.status().is_success() && !node.is_healthy() {
                    self.shared.choice().answered(node.region, self.shared.since_begin());
                }
                Attempt::Answer(answer)
            }
            Err(NoAnswer::NotSent(error)) => {
                // It may be well and have too many requests waiting for a connection, or handshakes: probes tell.
                if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) {
                    node.fail("cannot connect");
                }
                Attempt::NotSent
            }
            Err(NoAnswer::Unknown(_)) => Attempt::Silent,
        }
    }

    /// Returns once the node of a read has failed and sends nothing: a large response can itself delay the probes.
    /// Never returns for a write.
    async fn await_failure(&self, node: &Node, progress: Option<&Progress>) {
        let Some(progress) = progress else { return std::future::pending().await };
        let pause_max = RESPONSE_PAUSE_MAX + self.shared.config.latency;
        loop {
            node.fell.notified().await;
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
