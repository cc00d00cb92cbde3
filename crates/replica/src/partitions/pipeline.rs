//! The write pipeline of one partition: a single task that is active while its replica is the
//! leader.
//!
//! It drains its queue, evaluates each request against all earlier decisions, combines the results
//! into one command and proposes it. It responds once the command has been applied and accepted.
//!
//! # Invariants
//!
//! - A pipeline evaluates only between its accepted `Begin` and the first command of its
//!   incarnation that is not accepted.
//! - A response is sent once the last decision that it depends on is applied. A request that writes
//!   nothing also waits for a leadership confirmation that started after it arrived.
//! - `Unknown` is returned to the client unchanged. A request is retried only if it was rejected
//!   before it entered a log, or was fenced.
//!
//! Tested by every simulation seed.

mod batching_delay;
mod orders;
mod parked;
mod queue;
mod settle;
mod work;

pub use work::{Order, Reply, TableSettings, Unfinished, Work};

use crate::partitions::barrier::{Barrier, Urgency};
use crate::partitions::parked_hold::ParkedHold;
use crate::partitions::rpo_gate::RpoGate;
use crate::refused::Refused;
use batching_delay::BatchingDelay;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use meridian_base::{CLOCK_APART_MS_MAX, Clock, Hlc, Incarnation, Sequence, closable_ms};
use meridian_control::feature_level::{Feature, FeatureLevel};
use meridian_partition::{ApplyOutcome, Command, Evaluated, Evaluator, Header, PartitionError};
use meridian_raft::network::Deferral;
use meridian_raft::{Group, Proposal, ProposeError, Proposed};
use meridian_runtime as rt;
use queue::Queue;
use settle::{Answers, Settled, settle_later};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Requests that may wait for a pipeline.
pub const QUEUE_MAX: usize = 4096;
/// Requests evaluated into one command.
const DRAIN_REQUESTS_MAX: usize = 512;
/// Bytes of mutations in one command, about.
const DRAIN_BYTES_MAX: usize = 1024 * 1024;
/// Commands under way at once.
const IN_FLIGHT_MAX: usize = 8;
/// The same in a group that spans regions, where each takes a long round trip.
const IN_FLIGHT_MAX_WIDE_AREA: usize = 32;
/// Backoff between attempts to propose `Begin`, which a leader without a quorum rejects
/// immediately.
const BEGIN_BACKOFF: Duration = Duration::from_millis(20);

/// What a pipeline is started with.
pub struct PipelineOptions {
    /// The partition's replica of its group.
    pub group: Group,
    /// Its evaluator, not yet reset.
    pub evaluator: Evaluator,
    /// The engine that the replica applies to.
    pub engine: Arc<dyn meridian_storage::Engine>,
    /// The node's wall clock.
    pub clock: Arc<dyn Clock>,
    /// The region that stamps.
    pub region: meridian_base::RegionId,
    /// The group's read rounds.
    pub barrier: Barrier,
    pub rpo_gate: Arc<RpoGate>,
    pub parked_hold: Arc<ParkedHold>,
    /// Returns the cluster's current feature level.
    pub feature_level: Box<dyn Fn() -> FeatureLevel + Send + Sync>,
    /// Answers refused conditions at once: a planted bug that the simulation must find.
    pub answers_at_once: bool,
}

/// Starts a pipeline; it ends when the queue's senders are gone.
pub fn start(options: PipelineOptions) -> mpsc::Sender<Work> {
    let (queue, work) = mpsc::channel(QUEUE_MAX);
    options.group.tasks().clone().spawn(Box::pin(Pipeline::new(options, work).run()));
    queue
}

enum State {
    /// Another replica leads, or none.
    Following,
    /// `Begin` is under way in this term; requests wait.
    Beginning { term: u64 },
    /// Evaluates in this term.
    Leading { term: u64 },
}

/// What an entry under way turned out to be.
enum Landed {
    Begin {
        term: u64,
        incarnation: Incarnation,
        floor: Hlc,
        result: Result<Proposed, ProposeError>,
    },
    Batch {
        incarnation: Incarnation,
        sequence: Sequence,
        answers: Answers,
        result: Result<Proposed, ProposeError>,
    },
}

type InFlight = FuturesOrdered<Pin<Box<dyn Future<Output = Landed> + Send>>>;

struct Pipeline {
    options: PipelineOptions,
    work: Queue,
    state: State,
    incarnation: Incarnation,
    in_flight: InFlight,
    answers: Answers,
    settled: watch::Sender<Settled>,
    /// Not before this does it begin again.
    begin_at: rt::Instant,
    unpark_at: rt::Instant,
    /// The latest command of this incarnation that merges parked changes.
    unparked: Option<Sequence>,
    batching: BatchingDelay,
    /// The first request of the batch being collected. The batching delay needs no timer until
    /// there is one.
    first: Option<Work>,
}

/// What woke the pipeline.
enum Woken {
    Landed(Landed),
    Leadership(Result<(), ()>),
    Work(Option<Work>),
    Timer,
}

impl Pipeline {
    fn new(options: PipelineOptions, work: mpsc::Receiver<Work>) -> Self {
        Pipeline {
            options,
            work: Queue::new(work),
            state: State::Following,
            incarnation: Incarnation(0),
            in_flight: FuturesOrdered::new(),
            answers: Answers::default(),
            settled: watch::Sender::new(Settled::default()),
            begin_at: rt::now(),
            unpark_at: rt::now(),
            unparked: None,
            batching: BatchingDelay::default(),
            first: None,
        }
    }

    async fn run(mut self) {
        let mut leadership = self.options.group.watch();
        let in_flight_max = if self.options.group.spans_regions() {
            IN_FLIGHT_MAX_WIDE_AREA
        } else {
            IN_FLIGHT_MAX
        };
        loop {
            self.follow_leadership().await;
            self.report_parked();
            let takes = match self.state {
                State::Following => true,
                State::Beginning { .. } => false,
                State::Leading { .. } => self.in_flight.len() < in_flight_max,
            };
            let delay_until =
                self.first.as_ref().and_then(|_| self.batching.delay_until(rt::now()));
            if let Some(first) = self.first.take_if(|_| takes && delay_until.is_none()) {
                self.drain(first).await;
                continue;
            }
            self.options.group.expect_proposal(self.first.as_ref().is_some_and(Work::may_write));
            let is_blocked = !takes && matches!(self.state, State::Leading { .. });
            let expire_at = is_blocked.then(|| self.work.expire_at());
            let timer = self.timer().into_iter().chain(delay_until).chain(expire_at).min();
            let woken = tokio::select! {
                biased;
                Some(landed) = self.in_flight.next() => Woken::Landed(landed),
                changed = leadership.changed() => Woken::Leadership(changed),
                work = self.work.recv(), if takes && self.first.is_none() => Woken::Work(work),
                () = rt::sleep_until(timer.unwrap_or_else(rt::now)), if timer.is_some() => Woken::Timer,
            };
            match woken {
                Woken::Landed(landed) => self.landed(landed),
                Woken::Leadership(Ok(())) => {}
                Woken::Leadership(Err(())) | Woken::Work(None) => return self.stop().await,
                Woken::Work(Some(Work::Sleep(reply))) => {
                    let is_idle = self.in_flight.is_empty() && !self.has_parked();
                    let is_told = reply.send(is_idle).is_ok();
                    if is_idle && is_told {
                        return self.stop().await;
                    }
                }
                Woken::Work(first) => self.first = first,
                Woken::Timer => {
                    if expire_at.is_some_and(|at| rt::now() >= at) {
                        self.work.expire(&mut self.first);
                    }
                    if rt::now() >= self.unpark_at {
                        self.unpark().await;
                    }
                }
            }
        }
    }

    /// Answers everything that waits, when the replica has stopped.
    async fn stop(mut self) {
        self.work.close();
        if let Some(first) = self.first.take() {
            first.refuse(Refused::NotLeader { hint: None });
        }
        while let Some(work) = self.work.recv().await {
            work.refuse(Refused::NotLeader { hint: None });
        }
        while let Some(landed) = self.in_flight.next().await {
            self.landed(landed);
        }
    }

    /// Moves between following and beginning as the replica's leadership says.
    async fn follow_leadership(&mut self) {
        let leading = self.options.group.leading();
        match (&self.state, leading) {
            (State::Following, None) => {}
            (State::Beginning { term } | State::Leading { term }, Some(now)) if *term == now => {}
            (State::Following, Some(_)) if !self.options.clock.is_sure() => {
                self.begin_at = rt::now() + BEGIN_BACKOFF;
            }
            (State::Following, Some(term)) if rt::now() >= self.begin_at => self.begin(term).await,
            (State::Following, Some(_)) => {}
            (State::Beginning { .. } | State::Leading { .. }, _) => self.lose(),
        }
    }

    /// When the pipeline must wake if no event arrives.
    fn timer(&self) -> Option<rt::Instant> {
        match self.state {
            State::Following => self.options.group.leading().map(|_| self.begin_at),
            State::Beginning { .. } => None,
            State::Leading { .. } => self.has_parked().then_some(self.unpark_at),
        }
    }

    fn lose(&mut self) {
        self.state = State::Following;
        self.options.group.defer_commit_notices(Deferral::None);
        self.unparked = None;
        self.batching = BatchingDelay::default();
        self.settled.send_replace(Settled::default());
    }

    /// Proposes a new incarnation.
    async fn begin(&mut self, term: u64) {
        self.begin_at = rt::now() + BEGIN_BACKOFF;
        self.settled.send_replace(Settled::default());
        let header = Header::load(self.options.engine.as_ref(), self.options.evaluator.spec());
        let header = match header {
            Ok(header) => header,
            Err(error) => {
                tracing::error!(%error, "a partition header cannot be read");
                return self.lose();
            }
        };
        self.incarnation = Incarnation(self.incarnation.0.max(header.incarnation.0) + 1);
        let promised = self.options.clock.now_ms() + CLOCK_APART_MS_MAX;
        let floor = header.last.max(Hlc::from_ms(promised));
        let (incarnation, region) = (self.incarnation, self.options.region);
        let command = Command::Begin { incarnation, floor, region }.encode();
        match self.options.group.propose_in_term(term, Bytes::from(command)).await {
            Ok(proposal) => {
                self.state = State::Beginning { term };
                self.in_flight.push_back(Box::pin(async move {
                    Landed::Begin { term, incarnation, floor, result: proposal.wait().await }
                }));
            }
            Err(_) => self.lose(),
        }
    }

    fn landed(&mut self, landed: Landed) {
        if self.in_flight.is_empty() {
            self.batching.landed(rt::now(), self.first.is_some());
        }
        match landed {
            Landed::Begin { term, incarnation, floor, result } => {
                let begun = matches!(self.state, State::Beginning { term: t } if t == term)
                    && incarnation == self.incarnation;
                if begun {
                    self.begun(term, floor, &result);
                }
            }
            Landed::Batch { incarnation, sequence, answers, result } => {
                let refused = verdict(&result);
                match refused {
                    None if incarnation == self.incarnation => {
                        self.options.evaluator.applied(sequence);
                        self.settled.send_replace(Settled { incarnation, sequence });
                    }
                    None => {}
                    Some(_) => self.broken(incarnation),
                }
                answers.send(refused);
            }
        }
    }

    fn begun(&mut self, term: u64, floor: Hlc, result: &Result<Proposed, ProposeError>) {
        if verdict(result).is_some() {
            return self.lose();
        }
        match self.options.evaluator.reset(self.incarnation, floor) {
            Ok(()) => {
                self.state = State::Leading { term };
                self.options.rpo_gate.begin_grace_period();
                let sequence = Sequence(self.options.evaluator.open_sequence().0 - 1);
                self.settled.send_replace(Settled { incarnation: self.incarnation, sequence });
            }
            Err(PartitionError::Incarnation { .. }) => self.lose(),
            Err(error) => {
                tracing::error!(%error, "cannot start a partition's pipeline");
                self.lose();
            }
        }
    }

    /// A command was not accepted: what was evaluated over it must not be answered, and the next
    /// command needs a new incarnation.
    fn broken(&mut self, incarnation: Incarnation) {
        if incarnation == self.incarnation {
            self.lose();
        }
    }

    /// Evaluates what is queued, up to the limits, and proposes it.
    async fn drain(&mut self, first: Work) {
        let first = match first {
            Work::Settings(settings) => return self.configure(settings),
            first => first,
        };
        if matches!(self.state, State::Following) {
            let hint = self.options.group.leader();
            return first.refuse(Refused::NotLeader { hint });
        }
        self.batching.yield_for_batching().await;
        let version_limit = self.options.rpo_gate.version_limit_at(self.options.clock.now_ms());
        self.options.evaluator.set_version_limit(version_limit);
        self.follow_feature_level();
        let mut next = Some(first);
        let (mut taken, mut full) = (0, false);
        while let Some(work) = next.take() {
            if !work.is_abandoned() {
                self.evaluate(work);
            }
            taken += 1;
            full = taken >= DRAIN_REQUESTS_MAX
                || self.options.evaluator.open_bytes() >= DRAIN_BYTES_MAX;
            if !full {
                next = self.work.try_recv();
            }
        }
        let under_way = self.in_flight.len();
        self.seal().await;
        if self.in_flight.len() > under_way {
            self.batching.proposed(rt::now(), taken, full);
        }
    }

    fn configure(&mut self, settings: TableSettings) {
        settings.apply_to(&mut self.options.evaluator, &self.options.rpo_gate);
    }

    fn follow_feature_level(&mut self) {
        let (level, evaluator) = ((self.options.feature_level)(), &mut self.options.evaluator);
        evaluator.set_reserves_versions(level.allows(Feature::ReservedVersions));
        evaluator.set_records_missed_writes(level.allows(Feature::Rewind));
    }

    fn commit_deferral(&self) -> Deferral {
        match (self.options.feature_level)() {
            // The children of a split have no quorum until the followers have applied the seal.
            _ if self.options.evaluator.marks().seal.is_some() => Deferral::None,
            level if level.allows(Feature::HeartbeatCommits) => Deferral::Heartbeat,
            level if level.allows(Feature::DeferredCommitNotices) => Deferral::Timer,
            _ => Deferral::None,
        }
    }

    async fn seal(&mut self) {
        let State::Leading { term } = self.state else { return };
        let Some(sealed) = self.options.evaluator.seal(self.options.clock.now_ms()) else { return };
        let answers = std::mem::take(&mut self.answers);
        let (incarnation, sequence) = (self.incarnation, sealed.sequence);
        self.options.group.defer_commit_notices(self.commit_deferral());
        let proposed = self.options.group.propose_in_term(term, Bytes::from(sealed.command)).await;
        self.in_flight.push_back(Box::pin(async move {
            let result = match proposed {
                Ok(proposal) => Proposal::wait(proposal).await,
                Err(error) => Err(error),
            };
            Landed::Batch { incarnation, sequence, answers, result }
        }));
    }

    fn evaluate(&mut self, work: Work) {
        let now_ms = self.options.clock.now_ms();
        match work {
            Work::Write(write, reply) => {
                let evaluated = self.options.evaluator.write(&write, now_ms);
                self.settle(evaluated, reply);
            }
            Work::Replicated(changes, late, link, reply) => {
                let evaluated = self.replicated(changes, late, link, now_ms);
                self.settle(evaluated, reply);
            }
            Work::Transact(step, reply) => {
                let evaluated = self.options.evaluator.transact(*step, now_ms);
                self.settle(evaluated, reply);
            }
            Work::Abandoned(began_ms, reply) => {
                let evaluator = &self.options.evaluator;
                let (outcome, after) = (evaluator.abandoned(began_ms), evaluator.pending());
                if outcome.unfinished.is_empty() || after.is_none() {
                    return drop(reply.send(Ok(outcome)));
                }
                // A decision that is still in flight may be lost, so no participant may act on it yet.
                self.settle(Ok(Evaluated::Answer { outcome, after }), reply);
            }
            Work::IndexBatch(feed, reply) => {
                let evaluated = self.options.evaluator.feed(feed);
                self.settle(evaluated, reply);
            }
            Work::Settings(settings) => self.configure(settings),
            Work::Order(order, reply) => {
                let evaluated = self.order(order, now_ms);
                self.settle(evaluated, reply);
            }
            Work::Close(reply) => {
                let closed = self.options.evaluator.close(now_ms);
                let evaluated = Ok(Evaluated::Answer { outcome: closed, after: None });
                self.settle_with(Urgency::Batched, evaluated, reply);
            }
            Work::CloseCommits(reply) => {
                let closed = self.options.evaluator.close_commit_time(closable_ms(now_ms));
                if self.options.group.spans_regions() {
                    // The clock of the next leader, in another region, may be further behind than the maximum skew.
                    self.options.evaluator.log_commit_time();
                    return self.answers.add(reply, closed);
                }
                let evaluated = Ok(Evaluated::Answer { outcome: closed, after: None });
                self.settle_with(Urgency::Batched, evaluated, reply);
            }
            // It came with other work.
            Work::Sleep(reply) => drop(reply.send(false)),
            Work::Flush(reply) => {
                let evaluator = &self.options.evaluator;
                let held = evaluator.abandoned(u64::MAX).held;
                let transactions = held.into_iter().map(|head| head.id).collect();
                let outcome = Unfinished { transactions, has_parked: self.has_parked() };
                let after = evaluator.pending();
                self.settle(Ok(Evaluated::Answer { outcome, after }), reply);
            }
            Work::IsParked(_, reply) if !self.options.parked_hold.applies() => {
                drop(reply.send(Ok(false)))
            }
            Work::IsParked(keys, reply) => {
                let evaluator = &self.options.evaluator;
                let outcome = evaluator.parked_keys().any(|key| keys.contains(key));
                let after = evaluator.pending();
                self.settle(Ok(Evaluated::Answer { outcome, after }), reply);
            }
            Work::Guarded(guarded) => {
                let (guard, work) = *guarded;
                if let Some(ticket) = &guard.ticket {
                    ticket.evaluated.get_or_init(rt::now);
                }
                let leading = match self.state {
                    State::Leading { term } => Some(term),
                    State::Following | State::Beginning { .. } => None,
                };
                match guard.check(leading, self.options.evaluator.marks()) {
                    Ok(()) => self.evaluate(work),
                    Err(refused) => work.refuse(refused),
                }
            }
        }
    }

    fn replicated(
        &mut self,
        changes: Vec<meridian_base::Change>,
        late: bool,
        link: Option<meridian_partition::Link>,
        now_ms: u64,
    ) -> Result<Evaluated<Vec<meridian_partition::Replicated>>, PartitionError> {
        let mut outcomes = Vec::with_capacity(changes.len());
        let mut after: Option<Sequence> = None;
        for change in changes {
            match self.options.evaluator.replicated_over(link, change, late, now_ms)? {
                Evaluated::Write { outcome, sequence } => {
                    outcomes.push(outcome);
                    after = after.max(Some(sequence));
                }
                Evaluated::Answer { outcome, after: since } => {
                    outcomes.push(outcome);
                    after = after.max(since);
                }
                Evaluated::Held(freeze) => return Ok(Evaluated::Held(freeze)),
                Evaluated::Elsewhere => return Ok(Evaluated::Elsewhere),
                Evaluated::Busy => return Ok(Evaluated::Busy),
                Evaluated::OverLimit => return Ok(Evaluated::OverLimit),
            }
        }
        Ok(Evaluated::Answer { outcome: outcomes, after })
    }

    fn settle<T: Send + 'static>(
        &mut self,
        evaluated: Result<Evaluated<T>, PartitionError>,
        reply: Reply<T>,
    ) {
        self.settle_with(Urgency::Immediate, evaluated, reply);
    }

    fn settle_with<T: Send + 'static>(
        &mut self,
        urgency: Urgency,
        evaluated: Result<Evaluated<T>, PartitionError>,
        reply: Reply<T>,
    ) {
        let (outcome, after) = match evaluated {
            Ok(Evaluated::Write { outcome, sequence: _ }) => {
                return self.answers.add(reply, outcome);
            }
            Ok(Evaluated::Answer { outcome, after }) => (outcome, after),
            Ok(Evaluated::Held(freeze)) => return drop(reply.send(Err(Refused::Held(freeze)))),
            Ok(Evaluated::Elsewhere) => return drop(reply.send(Err(Refused::Elsewhere))),
            Ok(Evaluated::Busy) => return drop(reply.send(Err(Refused::Retry))),
            Ok(Evaluated::OverLimit) => return drop(reply.send(Err(Refused::RpoLimit))),
            Err(error) => {
                tracing::error!(%error, "a request cannot be evaluated");
                return drop(reply.send(Err(Refused::Broken(error.to_string()))));
            }
        };
        if self.options.answers_at_once {
            return drop(reply.send(Ok(outcome)));
        }
        // The open drain commits after this request arrived, in this term: its own commit confirms
        // the leadership.
        if after == Some(self.options.evaluator.open_sequence()) {
            return self.answers.add(reply, outcome);
        }
        let State::Leading { term } = self.state else {
            return drop(reply.send(Err(Refused::Retry)));
        };
        let after = after.map(|sequence| Settled { incarnation: self.incarnation, sequence });
        let (barrier, settled) = (self.options.barrier.clone(), self.settled.subscribe());
        rt::spawn(settle_later(barrier, term, urgency, settled, after, outcome, reply));
    }
}

/// Why a proposal was not accepted; none when it was.
fn verdict(result: &Result<Proposed, ProposeError>) -> Option<Refused> {
    match result {
        Ok(proposed) => match proposed.answer.first().copied().and_then(ApplyOutcome::from_u8) {
            Some(ApplyOutcome::Accepted) => None,
            Some(ApplyOutcome::Fenced | ApplyOutcome::Blank) => Some(Refused::Retry),
            None => Some(Refused::Unknown),
        },
        Err(ProposeError::NotLeader { hint }) => Some(Refused::NotLeader { hint: *hint }),
        Err(ProposeError::Unknown | ProposeError::Members(_)) => Some(Refused::Unknown),
    }
}
