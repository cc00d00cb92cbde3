//! The scenario engine: performs the steps of one trial at their times, and then heals the cluster.
//!
//! # Invariants
//!
//! - The start time of a step, *T0*, is read before its first action and after all its preparations.
//! - Operator actions run one at a time, because the journal tracks one action for each region.
//!
//! Tested by `rehearsal.rs`, and on real processes by `tests/operations/drills`.

use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::try_join_all;
use meridian_admin::types::{EvacuateRequest, RegionState};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::cluster::admin::{self, StrandedWrite};
use crate::faults::inject::Injection;
use crate::faults::link;
use crate::measure::rpo_rto::{MS, RecoveryRule, SECOND, first_disturbance, worst_recovery};
use crate::safety::departures::Departure;
use crate::scenario::{Action, Operation, Routing, Step};
use crate::trials::context::TrialContext;
use crate::trials::recovery::Recovery;
use crate::workload::connection_pool::CALL_TIME_MAX;
use crate::workload::counters::Periods;
use crate::workload::load::retry;
use crate::workload::record::{Nanos, Record, nanos};

/// Longest time for which a fault that lasts until recovery is probed for its effect.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time for which an operator action of a scenario is retried.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest time for which the search for automatic failbacks delays a step.
const FAILBACK_SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Routers have followed a planned move this long after its command has returned.
const MOVE_SETTLE_TIME: Nanos = 2 * SECOND;

/// A step that has begun.
#[derive(Debug, Clone)]
pub struct Event {
    pub region: String,
    /// The start time of the step (T0).
    pub began: Nanos,
    /// When its last action had taken effect.
    pub done: Option<Nanos>,
    /// When the fault ended, or the failback of the region began.
    pub ended: Option<Nanos>,
    pub kind: EventKind,
    /// Whether clients must fail over from the region.
    pub is_outage: bool,
    pub cuts_replication: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    Fault,
    Operation(Operation),
    /// A change to the write region or the read share of the drill's table. It disrupts no region.
    Routing,
}

/// An evacuation, a failback or a table move, whether it is a step or part of the healing.
#[derive(Debug, Clone)]
pub struct PlannedMove {
    /// A table move counts as an evacuation.
    pub operation: Operation,
    pub region: String,
    pub began: Nanos,
}

/// What a failback listed.
#[derive(Debug)]
pub struct Failback {
    pub region: String,
    /// T0 of the first step that hit the region since its last failback, in milliseconds since the Unix epoch.
    pub left_ms: u64,
    pub stranded: Vec<StrandedWrite>,
}

/// What has happened in a trial so far.
#[derive(Debug, Default)]
pub struct TrialLog {
    /// In order of time.
    pub events: Vec<Event>,
    /// The labelled times that the report's timeline shows.
    pub marks: Vec<(Nanos, String)>,
    /// Descriptions of what went wrong. Any finding fails the trial.
    pub findings: Vec<String>,
    /// In order of time.
    pub moves: Vec<PlannedMove>,
    pub failbacks: Vec<Failback>,
    /// The longest failback.
    pub failback: Option<Nanos>,
    /// The longest time for which a table move held writes, as the cluster reports it.
    pub table_move_ms: Option<u64>,
    /// When healing began. `returned` is the time at which it was complete.
    pub healing_began: Nanos,
    pub returned: Nanos,
}

impl TrialLog {
    /// T0 of the first step.
    pub fn began(&self) -> Nanos {
        self.events.first().map_or(self.healing_began, |event| event.began)
    }

    /// The writes that the failbacks listed.
    pub fn stranded(&self) -> impl Iterator<Item = &StrandedWrite> {
        self.failbacks.iter().flat_map(|failback| &failback.stranded)
    }

    /// The worst RTO of the steps, from the calls that were due before `until`.
    pub fn rto(&self, records: &[Record], until: Nanos, rule: &RecoveryRule) -> Option<Nanos> {
        // Clients are served elsewhere while a region catches up, however long that takes.
        let t0 = |event: &Event| {
            let done =
                event.done.filter(|_| event.kind == EventKind::Operation(Operation::Failback));
            done.and_then(|done| first_disturbance(records, event.began..=done, rule))
                .unwrap_or(event.began)
        };
        let mut events: Vec<Nanos> = self.events.iter().map(t0).collect();
        events.sort_unstable();
        worst_recovery(records, &events, until, rule)
    }

    /// The marks for the report, in seconds after T0.
    pub fn marks(&self) -> Vec<(f64, String)> {
        let mut marks = self.marks.clone();
        marks.sort_by_key(|(time, _)| *time);
        marks
            .into_iter()
            .map(|(time, label)| ((time as f64 - self.began() as f64) / SECOND as f64, label))
            .collect()
    }
}

pub struct Timeline<'a> {
    context: &'a TrialContext,
    log: RefCell<TrialLog>,
    /// The faults that last until recovery, each with the index of its event.
    open_faults: RefCell<Vec<(Injection<'a>, usize)>>,
    operation_lock: tokio::sync::Mutex<()>,
    /// The periods of the counter load. One begins with each planned move, and another once the routers have followed
    /// it.
    pub periods: Periods,
    /// When the last failback of each region began.
    last_failback_at: RefCell<BTreeMap<String, Nanos>>,
    /// The other end of each link with a fault, by the fault's T0.
    peer_regions: RefCell<BTreeMap<Nanos, String>>,
    /// The indexes of the events that isolate a whole region.
    isolations: RefCell<Vec<usize>>,
}

impl<'a> Timeline<'a> {
    pub fn new(context: &'a TrialContext) -> Timeline<'a> {
        Timeline {
            context,
            log: RefCell::default(),
            open_faults: RefCell::default(),
            operation_lock: tokio::sync::Mutex::default(),
            periods: Periods::new(context.clock.now()),
            last_failback_at: RefCell::default(),
            peer_regions: RefCell::default(),
            isolations: RefCell::default(),
        }
    }

    pub fn log(&self) -> Ref<'_, TrialLog> {
        self.log.borrow()
    }

    /// The only region that an event separates from its own, if it is the fault of a link.
    pub fn peer_region(&self, event: &Event) -> Option<String> {
        self.peer_regions.borrow().get(&event.began).cloned()
    }

    pub fn mark(&self, time: Nanos, label: String) {
        self.context.progress.event(&label);
        self.log.borrow_mut().marks.push((time, label));
    }

    /// Performs the steps of a trial. See [`crate::scenario::Scope::targets`] for `turn`.
    pub async fn play(&self, trial: u32, turn: usize) -> anyhow::Result<()> {
        let variants = &self.context.scenario.variants;
        let steps = &variants[usize::try_from(trial)? % variants.len()];
        let faults = steps.iter().filter(|step| matches!(step.action, Action::Fault { .. }));
        let mut planned = BTreeSet::new();
        for step in faults {
            let (region, peer) = link::regions_of(self.context, step)?;
            planned.extend(peer.into_iter().chain([region]));
        }
        self.context.operator.begin_trial(planned).await?;
        let start = Instant::now();
        let perform = async |step: &Step| {
            sleep_until(start + step.at).await;
            if !matches!(step.action, Action::Operate(Operation::Failback)) {
                self.collect_automatic_failbacks().await?;
            }
            match &step.action {
                Action::Fault { duration, .. } => {
                    self.run_fault(Injection::plan(self.context, step, turn)?, *duration).await
                }
                Action::Operate(operation) => {
                    self.operate(&self.context.region_of(step)?, *operation).await
                }
                Action::Route(routing) => {
                    self.route(&self.context.region_of(step)?, *routing).await
                }
            }
        };
        tokio::select! {
            biased;
            played = try_join_all(steps.iter().map(perform)) => played.map(drop),
            failed = self.context.operator.watch_moves() => failed,
        }
    }

    /// Whether faults have cut regions off, and all of them have ended.
    fn is_between_outages(&self) -> bool {
        let log = self.log();
        let is_cut = |event: &&Event| {
            event.kind == EventKind::Fault && (event.is_outage || event.cuts_replication)
        };
        let cuts = Vec::from_iter(log.events.iter().filter(is_cut));
        !cuts.is_empty() && cuts.iter().all(|event| event.ended.is_some())
    }

    /// Collects the stranded writes of automatic failbacks, which the cluster lists only until the region next leaves
    /// service. This also renews the claim on the region, so that it covers another automatic failback.
    async fn collect_automatic_failbacks(&self) -> anyhow::Result<()> {
        // A step that is meant to coincide with an outage or an operation must not be delayed.
        if !self.is_between_outages() {
            return Ok(());
        }
        let Ok(_one_at_a_time) = self.operation_lock.try_lock() else { return Ok(()) };
        let operator = &self.context.operator;
        // If the search fails, a second failback fails the drill instead of hiding the writes of the first.
        let search = timeout(FAILBACK_SEARCH_TIMEOUT, operator.automatic_failbacks());
        let Ok(Ok(regions)) = search.await else { return Ok(()) };
        for region in regions {
            let began = self.context.clock.now();
            if let Some(stranded) = operator.restore_region(&region).await? {
                self.record_failback(&region, began, stranded);
            }
        }
        Ok(())
    }

    fn begin(&self, label: String, event: Event) -> usize {
        self.context.progress.status(&label);
        self.mark(event.began, label);
        let events = &mut self.log.borrow_mut().events;
        events.push(event);
        events.len() - 1
    }

    fn event(&self, region: &str) -> Event {
        let region = region.to_owned();
        let began = self.context.clock.now();
        Event {
            region,
            began,
            done: None,
            ended: None,
            kind: EventKind::Fault,
            is_outage: false,
            cuts_replication: false,
        }
    }

    async fn run_fault(
        &self,
        mut injection: Injection<'a>,
        duration: Option<Duration>,
    ) -> anyhow::Result<()> {
        let label = injection.label.clone();
        injection.prepare().await.with_context(|| format!("cannot prepare the {label}"))?;
        let Injection { is_outage, cuts_replication, .. } = injection;
        let began = Instant::now();
        let event = self.begin(
            label.clone(),
            Event { is_outage, cuts_replication, ..self.event(&injection.region) },
        );
        if let Some(peer) = injection.peer_region() {
            let t0 = self.log().events[event].began;
            self.peer_regions.borrow_mut().insert(t0, peer.to_owned());
        }
        match injection.inject().await {
            Ok(()) => {}
            // Nodes reject a clock fault while another fault prevents them from checking that it is safe.
            Err(error) if self.context.scenario.chaos.is_some() && injection.is_clock() => {
                self.record_refusal(&label, event, &error);
                return injection.end().await;
            }
            Err(error) => return Err(error.context(format!("cannot inject the {label}"))),
        }
        self.log.borrow_mut().events[event].done = Some(self.context.clock.now());
        if injection.isolates_region {
            self.isolations.borrow_mut().push(event);
        }
        // An injection command can take longer than the fault's duration, so that duration starts when it returns.
        let end = if injection.has_deadline() { began } else { Instant::now() }
            + duration.unwrap_or_default();
        let effect_timeout =
            duration.map_or(EFFECT_TIMEOUT, |_| end.saturating_duration_since(Instant::now()));
        let unaffected: Vec<String> =
            injection.unaffected_nodes(effect_timeout).await?.iter().map(u64::to_string).collect();
        if !unaffected.is_empty() {
            let finding =
                format!("the {label} did not take effect on node {}", unaffected.join(", "));
            self.log.borrow_mut().findings.push(finding);
        } else if is_outage {
            self.context.operator.record_outage(&injection.region)?;
        }
        if duration.is_none() {
            self.open_faults.borrow_mut().push((injection, event));
            return Ok(());
        }
        sleep_until(end).await;
        self.end(&injection, event).await
    }

    async fn end(&self, injection: &Injection<'_>, event: usize) -> anyhow::Result<()> {
        let now = self.context.clock.now();
        self.log.borrow_mut().events[event].ended = Some(now);
        self.mark(now, format!("end of the {}", injection.label));
        injection.end().await.with_context(|| format!("cannot end the {}", injection.label))
    }

    async fn operate(&self, region: &str, operation: Operation) -> anyhow::Result<()> {
        let is_chaos = self.context.scenario.chaos.is_some();
        let _one_at_a_time = self.operation_lock.lock().await;
        if is_chaos && !self.is_plausible(region, operation).await {
            return Ok(());
        }
        let is_outage = operation != Operation::Failback;
        let event =
            Event { kind: EventKind::Operation(operation), is_outage, ..self.event(region) };
        let began = event.began;
        let label = format!("{operation} of {region}");
        let event = self.begin(label.clone(), event);
        let keep_regional = self.context.args.keep_regional;
        let evacuation = EvacuateRequest { keep_regional, ..EvacuateRequest::default() };
        let attempt = async || self.context.operator.operate(region, operation, &evacuation).await;
        let attempts = retry(if is_chaos { Duration::ZERO } else { OPERATION_TIMEOUT }, attempt);
        let ended = match operation {
            Operation::Fail => attempts.await,
            _ => self.run_planned_move(operation, region, began, attempts).await,
        };
        match ended {
            Ok(stranded) => {
                self.log.borrow_mut().events[event].done = Some(self.context.clock.now());
                if operation == Operation::Failback {
                    self.record_failback(region, began, stranded);
                } else if operation == Operation::Fail {
                    self.record_failover(region)?;
                }
            }
            // The cluster refuses many actions while faults are active, as it should.
            Err(error) if is_chaos => self.record_refusal(&label, event, &error),
            Err(error) => return Err(error.context(format!("the {label} failed"))),
        }
        Ok(())
    }

    fn record_failover(&self, region: &str) -> anyhow::Result<()> {
        let log = self.log();
        let is_isolated = self.isolations.borrow().iter().any(|index| {
            let event = &log.events[*index];
            event.region == region && event.ended.is_none()
        });
        let departure = if is_isolated { Departure::Loss } else { Departure::Failover };
        self.context.operator.record_departure(region, departure)
    }

    async fn route(&self, region: &str, routing: Routing) -> anyhow::Result<()> {
        let TrialContext { operator, table, clock, .. } = self.context;
        let _one_at_a_time = self.operation_lock.lock().await;
        let event = Event { kind: EventKind::Routing, ..self.event(region) };
        let began = event.began;
        let label = routing.label(region);
        let event = self.begin(label.clone(), event);
        let change = operator.route(vec![table.clone()], region, routing);
        let held_ms = match routing {
            Routing::ShareReads { .. } => change.await,
            _ => self.run_planned_move(Operation::Evacuate, region, began, change).await,
        };
        let held_ms = held_ms.with_context(|| format!("the {label} failed"))?;
        let log = &mut *self.log.borrow_mut();
        log.table_move_ms = log.table_move_ms.max(held_ms);
        log.events[event].done = Some(clock.now());
        Ok(())
    }

    /// Performs a planned move in a period of its own.
    async fn run_planned_move<T>(
        &self,
        operation: Operation,
        region: &str,
        began: Nanos,
        perform: impl Future<Output = T>,
    ) -> T {
        self.log.borrow_mut().moves.push(PlannedMove {
            operation,
            region: region.to_owned(),
            began,
        });
        self.periods.begin(began);
        let ended = perform.await;
        self.periods.begin(self.context.clock.now() + MOVE_SETTLE_TIME);
        ended
    }

    fn record_refusal(&self, label: &str, event: usize, error: &anyhow::Error) {
        let now = self.context.clock.now();
        self.context.progress.println(&format!("the {label} was refused: {error:#}"));
        self.log.borrow_mut().events[event].ended = Some(now);
        self.mark(now, format!("{label} refused"));
    }

    /// Whether an operator would perform the operation now. An operator fails back only a region that is out of
    /// service, and takes at most one region out of service.
    async fn is_plausible(&self, region: &str, operation: Operation) -> bool {
        if operation == Operation::Failback {
            return self.context.operator.needs_failback(region).await.unwrap_or(false);
        }
        let Ok(cluster) = self.context.cluster() else { return false };
        admin::regions(&cluster)
            .await
            .is_ok_and(|all| all.regions.iter().all(|region| region.state == RegionState::Active))
    }

    fn record_failback(&self, region: &str, began: Nanos, stranded: Vec<StrandedWrite>) {
        let now = self.context.clock.now();
        self.mark(now, format!("{region} is back in service"));
        let log = &mut *self.log.borrow_mut();
        let previous = self.last_failback_at.borrow_mut().insert(region.to_owned(), began);
        let is_cause = |event: &&Event| {
            event.kind != EventKind::Routing
                && event.region == region
                && Some(event.began) > previous
        };
        let left = log.events.iter().find(is_cause).map_or(began, |event| event.began);
        let left_ms = self.context.clock.unix_ms(left);
        log.failbacks.push(Failback { region: region.to_owned(), left_ms, stranded });
        log.failback = log.failback.max(Some(now - began));
        for event in log
            .events
            .iter_mut()
            .filter(|event| event.region == region && matches!(event.kind, EventKind::Operation(_)))
        {
            event.ended.get_or_insert(began);
        }
    }

    /// Waits until the calls that `records` returns show a recovery, or `--recovery-timeout` has passed.
    pub async fn await_recovery(
        &self,
        records: impl Fn() -> Vec<Record>,
        rule: &RecoveryRule,
    ) -> Recovery {
        self.context.progress.step("waiting for recovery");
        let deadline = Instant::now() + self.context.args.recovery_timeout;
        loop {
            // Calls that were due before this time have all ended.
            let until = self.context.clock.now().saturating_sub(nanos(CALL_TIME_MAX) + 100 * MS);
            if self.log().rto(&records(), until, rule).is_some() {
                return Recovery::Observed;
            }
            if Instant::now() >= deadline {
                return Recovery::TimedOut;
            }
            sleep(RECOVERY_POLL_INTERVAL).await;
        }
    }

    /// Ends the remaining faults, waits for every node, fails back the regions that clients have left, and lets every
    /// region serve the drill's table again.
    pub async fn heal(self) -> anyhow::Result<TrialLog> {
        let TrialContext { operator, clock, progress, survey, scenario, table, home, .. } =
            self.context;
        progress.step("healing the cluster");
        self.log.borrow_mut().healing_began = clock.now();
        for (injection, event) in &self.open_faults.take() {
            self.end(injection, *event).await?;
        }
        for (region, _) in
            operator.journal.changes().regions.iter().filter(|(_, claim)| claim.disrupted)
        {
            // The failback repeats this check if it fails.
            if !operator.needs_failback(region).await.unwrap_or(true) {
                continue;
            }
            let began = clock.now();
            let restore = operator.restore_region(region);
            if let Some(stranded) =
                self.run_planned_move(Operation::Failback, region, began, restore).await?
            {
                self.mark(began, format!("failback of {region}"));
                self.record_failback(region, began, stranded);
            }
        }
        operator
            .await_ready(&survey.nodes.iter().map(|location| location.node).collect::<Vec<_>>())
            .await?;
        // With a write region, the comparison would read that region's items through every other one.
        if scenario.routes_table() {
            let began = clock.now();
            let clear = operator.clear_route(table);
            if self.run_planned_move(Operation::Evacuate, home, began, clear).await? {
                self.mark(began, "every region serves the table again".to_owned());
            }
        }
        Ok(TrialLog { returned: clock.now(), ..self.log.into_inner() })
    }
}
