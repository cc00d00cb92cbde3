//! The faults and operator actions of a run, as an explicit list from which any can be removed.
//!
//! A script has several episodes, each with its own selection of faults and actions, so that one cluster serves for
//! several combinations. Each step has its own random stream, and does not depend on which others there are.

use super::Plan;
use crate::cluster::record::event::{Event, Kind};
use crate::random::Random;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

const EPISODES: RangeInclusive<u64> = 2..=4;
const EPISODE_MS: RangeInclusive<u64> = 7_000..=12_000;
const PAUSE_MS: RangeInclusive<u64> = 1_000..=3_000;
/// The chance in a thousand of each fault and action in an episode. A seed draws one from this range.
const PERMILLE: RangeInclusive<u64> = 50..=500;
/// The longest time between two faults. An episode draws one from this range.
const FAULT_INTERVAL_MS: RangeInclusive<u64> = 1_000..=4_000;
/// For how long new actions are still started after the time of the last step, which can be delayed by earlier ones.
const GRACE: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum When {
    /// The step has no start time, and changes how other steps or the nodes behave.
    Throughout,
    /// This long after the nodes were started.
    Setup(Duration),
    /// This long after the clients were started.
    Load(Duration),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// The step's index in the complete script.
    pub number: usize,
    pub when: When,
    pub event: Event,
    stream: u64,
}

impl Step {
    /// The random stream that selects the step's details, such as the node and the duration.
    pub(crate) fn random(&self) -> Random {
        Random::new(self.stream, 0)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Step { number, event, .. } = self;
        match self.when {
            When::Throughout => write!(f, "step {number}: {event:?}, throughout"),
            When::Setup(at) => write!(f, "step {number}: {event:?} after {at:?} of the setup"),
            When::Load(at) => write!(f, "step {number}: {event:?} after {at:?} of load"),
        }
    }
}

impl Plan {
    /// For how long operator actions are started.
    pub fn duration(&self) -> Duration {
        match self.steps.last().map(|step| step.when) {
            Some(When::Load(last)) => last + GRACE,
            _ => 2 * GRACE,
        }
    }

    pub fn has_early_faults(&self) -> bool {
        self.steps.iter().any(|step| matches!(step.when, When::Setup(_)))
    }
}

struct Writer<'a> {
    plan: &'a Plan,
    permille: u64,
    steps: Vec<Step>,
}

pub(super) fn draw(plan: &Plan) -> Vec<Step> {
    let mut random = Random::of(plan.seed, "script");
    let mut writer = Writer { plan, permille: random.within(PERMILLE), steps: Vec::new() };
    for event in writer.select(Event::ALL.iter().copied().filter(|it| it.is_untimed()), 0) {
        writer.add(When::Throughout, event, &mut random);
    }
    if random.chance(150) {
        let faults = writer.select(Event::of_kind(Kind::Fault), 0);
        writer.add_faults(&faults, 0..=random.within(EPISODE_MS), When::Setup, &mut random.fork(0));
    }
    let mut begin_ms = 0;
    for episode in 1..=random.within(EPISODES) {
        let end_ms = begin_ms + random.within(EPISODE_MS);
        writer.add_episode(episode, begin_ms..=end_ms);
        begin_ms = end_ms + random.within(PAUSE_MS);
    }
    let mut steps = writer.steps;
    steps.sort_by_key(|step| step.when);
    (0..).zip(steps).map(|(number, step)| Step { number, ..step }).collect()
}

impl Writer<'_> {
    /// The stream depends on the event's name, so that a new event does not change what else a seed enables.
    fn random(&self, event: Event, episode: u64) -> Random {
        Random::of(self.plan.seed, event.name()).fork(episode)
    }

    fn select(&self, events: impl Iterator<Item = Event>, episode: u64) -> Vec<Event> {
        let chance = |event| self.plan.chance(event, self.permille);
        events.filter(|event| self.random(*event, episode).chance(chance(*event))).collect()
    }

    fn add(&mut self, when: When, event: Event, random: &mut Random) {
        self.steps.push(Step { number: 0, when, event, stream: random.any() });
    }

    fn add_episode(&mut self, episode: u64, span_ms: RangeInclusive<u64>) {
        let timed = |kinds: [Kind; 2]| {
            kinds.into_iter().flat_map(Event::of_kind).filter(|event| !event.is_untimed())
        };
        let faults = self.select(timed([Kind::Fault, Kind::Targeted]), episode);
        let mut random = Random::of(self.plan.seed, "faults").fork(episode);
        self.add_faults(&faults, span_ms.clone(), When::Load, &mut random);
        for action in self.select(timed([Kind::Loss, Kind::Action]), episode) {
            let mut random = self.random(action, episode).fork(1);
            for _ in 0..random.between(1, action.repeats_max()) {
                let at = Duration::from_millis(random.within(span_ms.clone()));
                self.add(When::Load(at), action, &mut random);
            }
        }
    }

    fn add_faults(
        &mut self,
        faults: &[Event],
        span_ms: RangeInclusive<u64>,
        when: fn(Duration) -> When,
        random: &mut Random,
    ) {
        let interval_ms = random.within(FAULT_INTERVAL_MS);
        let mut at_ms = span_ms.start() + random.below(interval_ms);
        while let Some(fault) = random.pick(faults).filter(|_| span_ms.contains(&at_ms)) {
            self.add(when(Duration::from_millis(at_ms)), fault, random);
            at_ms += random.below(interval_ms);
        }
    }
}
