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
//! - A request that needs several commands is completed before the next one in the queue is evaluated.
//!
//! Tested by every simulation seed.

mod batching_delay;
mod dispatch;
mod held_notes;
mod index_batches;
mod orders;
mod parked;
mod queue;
mod settle;
mod steps;
mod work;

pub use work::{InternalRequest, Reply, TableSettings, UnfinishedWork, Work};

use crate::partitions::barrier::{Barrier, Urgency};
use crate::partitions::pacing::Pacing;
use crate::partitions::parked_hold::ParkedHold;
use crate::partitions::rpo_gate::RpoGate;
use crate::refused::Refused;
use batching_delay::BatchingDelay;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use held_notes::HeldNotes;
use meridian_base::{CLOCK_SKEW_MS_MAX, Clock, Hlc, Incarnation, Sequence};
use meridian_partition::evaluator::STEP_BYTES;
use meridian_partition::{Command, Evaluated, Evaluator, Header, PartitionError};
use meridian_raft::network::Deferral;
use meridian_raft::{Group, Proposal, ProposeError, Proposed};
use meridian_runtime as rt;
use queue::Queue;
use settle::{Responses, Settled, refusal_of, settle_later};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use steps::Steps;
use tokio::sync::{mpsc, watch};

/// The maximum number of requests that wait for a pipeline.
pub const QUEUE_MAX: usize = 4096;
/// The maximum number of requests in one command.
const DRAIN_REQUESTS_MAX: usize = 512;
/// The maximum number of commands in flight.
const IN_FLIGHT_MAX: usize = 8;
/// The same limit for a group that spans regions, where each command takes a long round trip.
const IN_FLIGHT_MAX_WIDE_AREA: usize = 32;
/// No further command is proposed while those in flight have this many bytes of mutations. Each byte is in memory
/// several times: in the evaluator, in the log, and in the message to each follower.
const IN_FLIGHT_BYTES_MAX: usize = 4 * STEP_BYTES;
/// Backoff between attempts to propose `Begin`, which a leader without a quorum rejects
/// immediately.
const BEGIN_BACKOFF: Duration = Duration::from_millis(20);

/// The dependencies of a pipeline.
pub struct PipelineOptions {
    pub group: Group,
    /// The partition's evaluator, which has not been reset yet.
    pub evaluator: Evaluator,
    /// The engine to which the replica applies its entries.
    pub engine: Arc<dyn meridian_storage::Engine>,
    /// The node's wall clock.
    pub clock: Arc<dyn Clock>,
    /// The region that appears in the versions of writes.
    pub region: meridian_base::RegionId,
    pub barrier: Barrier,
    pub rpo_gate: Arc<RpoGate>,
    pub parked_hold: Arc<ParkedHold>,
    pub pacing: Arc<Pacing>,
}

/// Starts a pipeline, which ends when all senders of its queue have been dropped.
pub fn start(options: PipelineOptions) -> mpsc::Sender<Work> {
    let (queue, work) = mpsc::channel(QUEUE_MAX);
    options.group.tasks().clone().spawn(Box::pin(Pipeline::new(options, work).run()));
    queue
}

enum State {
    /// This replica does not lead, or has not proposed `Begin` yet.
    Following,
    /// `Begin` is in flight in this term, and requests wait.
    Beginning { term: u64 },
    /// The pipeline evaluates requests in this term.
    Leading { term: u64 },
}

/// The result of a proposed entry.
enum Completed {
    Begin {
        term: u64,
        incarnation: Incarnation,
        floor: Hlc,
        result: Result<Proposed, ProposeError>,
    },
    Batch {
        incarnation: Incarnation,
        sequence: Sequence,
        bytes: usize,
        responses: Responses,
        result: Result<Proposed, ProposeError>,
    },
}

type InFlight = FuturesOrdered<Pin<Box<dyn Future<Output = Completed> + Send>>>;

struct Pipeline {
    options: PipelineOptions,
    work: Queue,
    state: State,
    incarnation: Incarnation,
    in_flight: InFlight,
    /// The size of the mutations in flight.
    in_flight_bytes: usize,
    responses: Responses,
    settled: watch::Sender<Settled>,
    /// The earliest time at which the pipeline proposes `Begin` again.
    begin_at: rt::Instant,
    unpark_at: rt::Instant,
    /// The latest command of this incarnation that merges parked changes.
    unparked: Option<Sequence>,
    batching: BatchingDelay,
    /// The first request of the batch being collected. The batching delay needs no timer until
    /// there is one.
    first: Option<Work>,
    /// The request that the last command has carried only in part.
    remainder: Option<Box<Steps>>,
    held: HeldNotes,
}

enum Event {
    Completed(Completed),
    Leadership(Result<(), ()>),
    Work(Option<Work>),
    Timer,
}

impl Pipeline {
    fn new(mut options: PipelineOptions, work: mpsc::Receiver<Work>) -> Self {
        options.evaluator.set_step_bytes(rt::knobs().step_bytes.unwrap_or(STEP_BYTES));
        Pipeline {
            options,
            work: Queue::new(work),
            state: State::Following,
            incarnation: Incarnation(0),
            in_flight: FuturesOrdered::new(),
            in_flight_bytes: 0,
            responses: Responses::default(),
            settled: watch::Sender::new(Settled::default()),
            begin_at: rt::now(),
            unpark_at: rt::now(),
            unparked: None,
            batching: BatchingDelay::default(),
            first: None,
            remainder: None,
            held: HeldNotes::default(),
        }
    }

    async fn run(mut self) {
        let mut leadership = self.options.group.watch();
        loop {
            self.follow_leadership().await;
            self.report_parked();
            let accepts_work = match self.state {
                State::Following => true,
                State::Beginning { .. } => false,
                State::Leading { .. } => self.has_room(),
            };
            if let Some(remainder) = self.remainder.take_if(|_| accepts_work) {
                // The replica's other tasks, such as its heartbeats, share this thread.
                rt::yield_now().await;
                self.evaluate_step(*remainder);
                self.seal().await;
                continue;
            }
            let delay_until =
                self.first.as_ref().and_then(|_| self.batching.delay_until(rt::now()));
            if let Some(first) = self.first.take_if(|_| accepts_work && delay_until.is_none()) {
                self.drain(first).await;
                continue;
            }
            self.options.group.expect_proposal(self.first.as_ref().is_some_and(Work::may_write));
            let is_blocked = !accepts_work && matches!(self.state, State::Leading { .. });
            let expire_at = is_blocked.then(|| self.work.expire_at());
            let timer = self.timer().into_iter().chain(delay_until).chain(expire_at).min();
            let event = tokio::select! {
                biased;
                Some(completed) = self.in_flight.next() => Event::Completed(completed),
                changed = leadership.changed() => Event::Leadership(changed),
                work = self.work.recv(), if accepts_work && self.first.is_none() => Event::Work(work),
                () = rt::sleep_until(timer.unwrap_or_else(rt::now)), if timer.is_some() => Event::Timer,
            };
            match event {
                Event::Completed(completed) => self.on_completed(completed),
                Event::Leadership(Ok(())) => {}
                Event::Leadership(Err(())) | Event::Work(None) => return self.stop().await,
                Event::Work(Some(Work::Sleep(reply))) => {
                    let is_idle = self.in_flight.is_empty()
                        && !self.has_parked()
                        && !self.options.pacing.holds_notes();
                    let was_delivered = reply.send(is_idle).is_ok();
                    if is_idle && was_delivered {
                        return self.stop().await;
                    }
                }
                Event::Work(first) => {
                    self.first = first;
                    self.gather_index_batches();
                }
                Event::Timer => {
                    if expire_at.is_some_and(|at| rt::now() >= at) {
                        self.work.expire(&mut self.first);
                    }
                    if rt::now() >= self.unpark_at {
                        self.unpark().await;
                    }
                    if self.are_notes_due() {
                        self.evaluate_notes();
                        self.seal().await;
                    }
                }
            }
        }
    }

    /// Whether another command may be proposed.
    fn has_room(&self) -> bool {
        let is_wide_area = self.options.group.spans_regions();
        let commands_max = if is_wide_area { IN_FLIGHT_MAX_WIDE_AREA } else { IN_FLIGHT_MAX };
        self.in_flight.len() < commands_max && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
    }

    /// Responds to all waiting work after the replica has stopped.
    async fn stop(mut self) {
        self.work.close();
        self.refuse_notes();
        self.refuse_remainder();
        if let Some(first) = self.first.take() {
            first.refuse(Refused::NotLeader { hint: None });
        }
        while let Some(work) = self.work.recv().await {
            work.refuse(Refused::NotLeader { hint: None });
        }
        while let Some(completed) = self.in_flight.next().await {
            self.on_completed(completed);
        }
    }

    /// Begins or ends an incarnation when the replica gains or loses the leadership.
    async fn follow_leadership(&mut self) {
        let leading = self.options.group.leader_term();
        match (&self.state, leading) {
            (State::Following, None) => {}
            (State::Beginning { term } | State::Leading { term }, Some(now)) if *term == now => {}
            (State::Following, Some(_)) if !self.options.clock.is_verified() => {
                self.begin_at = rt::now() + BEGIN_BACKOFF;
            }
            (State::Following, Some(term)) if rt::now() >= self.begin_at => self.begin(term).await,
            (State::Following, Some(_)) => {}
            (State::Beginning { .. } | State::Leading { .. }, _) => self.end_incarnation(),
        }
    }

    /// When the pipeline must wake if no event arrives.
    fn timer(&self) -> Option<rt::Instant> {
        match self.state {
            State::Following => self.options.group.leader_term().map(|_| self.begin_at),
            State::Beginning { .. } => None,
            State::Leading { .. } => {
                let unpark_at = self.has_parked().then_some(self.unpark_at);
                unpark_at.into_iter().chain(self.notes_due_at()).min()
            }
        }
    }

    fn end_incarnation(&mut self) {
        self.state = State::Following;
        self.refuse_notes();
        self.refuse_remainder();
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
                return self.end_incarnation();
            }
        };
        self.incarnation = Incarnation(self.incarnation.0.max(header.incarnation.0) + 1);
        let promised = self.options.clock.now_ms() + CLOCK_SKEW_MS_MAX;
        let floor = header.last.max(Hlc::from_ms(promised));
        let incarnation = self.incarnation;
        let region = self.options.region;
        let command = Command::Begin { incarnation, floor, region }.encode();
        match self.options.group.propose_in_term(term, Bytes::from(command)).await {
            Ok(proposal) => {
                self.state = State::Beginning { term };
                self.in_flight.push_back(Box::pin(async move {
                    Completed::Begin { term, incarnation, floor, result: proposal.wait().await }
                }));
            }
            Err(_) => self.end_incarnation(),
        }
    }

    fn on_completed(&mut self, completed: Completed) {
        if self.in_flight.is_empty() {
            self.batching.record_completion(rt::now(), self.first.is_some());
        }
        match completed {
            Completed::Begin { term, incarnation, floor, result } => {
                let is_current = matches!(self.state, State::Beginning { term: t } if t == term)
                    && incarnation == self.incarnation;
                if is_current {
                    self.on_begin_completed(term, floor, &result);
                }
            }
            Completed::Batch { incarnation, sequence, bytes, responses, result } => {
                self.in_flight_bytes -= bytes;
                let refused = refusal_of(&result);
                match refused {
                    None if incarnation == self.incarnation => {
                        let last = *self.settled.borrow();
                        debug_assert!(
                            last.incarnation != incarnation || last.sequence < sequence,
                            "the batches of an incarnation were accepted out of order"
                        );
                        self.options.evaluator.record_applied(sequence);
                        self.settled.send_replace(Settled { incarnation, sequence });
                    }
                    None => {}
                    Some(_) => self.on_rejected_batch(incarnation),
                }
                responses.send(refused);
            }
        }
    }

    fn on_begin_completed(
        &mut self,
        term: u64,
        floor: Hlc,
        result: &Result<Proposed, ProposeError>,
    ) {
        if refusal_of(result).is_some() {
            return self.end_incarnation();
        }
        match self.options.evaluator.reset(self.incarnation, floor) {
            Ok(()) => {
                self.state = State::Leading { term };
                self.options.rpo_gate.begin_grace_period();
                let sequence = Sequence(self.options.evaluator.open_sequence().0 - 1);
                self.settled.send_replace(Settled { incarnation: self.incarnation, sequence });
            }
            Err(PartitionError::Incarnation { .. }) => self.end_incarnation(),
            Err(error) => {
                tracing::error!(%error, "cannot start a partition's pipeline");
                self.end_incarnation();
            }
        }
    }

    /// Ends an incarnation of which a command was not accepted. Decisions that depend on that command must not be
    /// reported, and the next command needs a new incarnation.
    fn on_rejected_batch(&mut self, incarnation: Incarnation) {
        if incarnation == self.incarnation {
            self.end_incarnation();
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
        let mut next = Some(first);
        let mut taken = 0;
        let mut writes = 0;
        let mut full = false;
        while let Some(work) = next.take() {
            if !work.is_abandoned() {
                writes += work.writes();
                self.evaluate(work);
            }
            taken += 1;
            full = taken >= DRAIN_REQUESTS_MAX
                || self.options.evaluator.is_full()
                || self.remainder.is_some();
            if !full {
                next = self.work.try_recv();
            }
        }
        if writes > 0 {
            self.options.pacing.record_writes(writes);
        }
        let in_flight = self.in_flight.len();
        self.seal().await;
        if self.in_flight.len() > in_flight {
            self.batching.record_proposal(rt::now(), taken, full);
        }
    }

    fn configure(&mut self, settings: TableSettings) {
        settings.apply_to(&mut self.options.evaluator, &self.options.rpo_gate);
    }

    fn commit_deferral(&self) -> Deferral {
        // The children of a split have no quorum until the followers have applied the seal.
        let is_sealed = self.options.evaluator.marks().seal.is_some();
        if is_sealed { Deferral::None } else { Deferral::Heartbeat }
    }

    async fn seal(&mut self) {
        let State::Leading { term } = self.state else { return };
        if self.options.evaluator.last_unapplied_batch()
            == Some(self.options.evaluator.open_sequence())
        {
            self.evaluate_notes();
        }
        let bytes = self.options.evaluator.open_bytes();
        let Some(sealed) = self.options.evaluator.seal(self.options.clock.now_ms()) else { return };
        self.in_flight_bytes += bytes;
        let responses = std::mem::take(&mut self.responses);
        let incarnation = self.incarnation;
        let sequence = sealed.sequence;
        self.options.group.defer_commit_notices(self.commit_deferral());
        let proposed = self.options.group.propose_in_term(term, Bytes::from(sealed.command)).await;
        self.in_flight.push_back(Box::pin(async move {
            let result = match proposed {
                Ok(proposal) => Proposal::wait(proposal).await,
                Err(error) => Err(error),
            };
            Completed::Batch { incarnation, sequence, bytes, responses, result }
        }));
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
                return self.responses.add(reply, outcome);
            }
            Ok(Evaluated::ReadOnly { outcome, after }) => (outcome, after),
            Ok(Evaluated::Frozen(freeze)) => return drop(reply.send(Err(Refused::Frozen(freeze)))),
            Ok(Evaluated::WrongPartition) => return drop(reply.send(Err(Refused::WrongPartition))),
            Ok(Evaluated::Busy) => return drop(reply.send(Err(Refused::Retry))),
            Ok(Evaluated::OverLimit) => return drop(reply.send(Err(Refused::RpoLimit))),
            Err(error) => {
                tracing::error!(%error, "a request cannot be evaluated");
                return drop(reply.send(Err(Refused::Broken(error.to_string()))));
            }
        };
        rt::planted!(AnswersAtOnce, return drop(reply.send(Ok(outcome))));
        // The open batch commits in this term and after this request arrived, so its commit confirms the leadership.
        if after == Some(self.options.evaluator.open_sequence()) {
            return self.responses.add(reply, outcome);
        }
        let State::Leading { term } = self.state else {
            return drop(reply.send(Err(Refused::Retry)));
        };
        let after = after.map(|sequence| Settled { incarnation: self.incarnation, sequence });
        let barrier = self.options.barrier.clone();
        let settled = self.settled.subscribe();
        rt::spawn(settle_later(barrier, term, urgency, settled, after, outcome, reply));
    }
}
