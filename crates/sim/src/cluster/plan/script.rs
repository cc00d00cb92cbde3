//! The faults and operator actions of a run, as an explicit list from which any can be removed.
//!
//! A script has several episodes, each with its own selection of faults and actions, so that one cluster serves for
//! several combinations. Each step has its own random stream, and does not depend on which others there are.

use super::Plan;
use crate::cluster::record::event::{Event, Kind};
use crate::random::Dice;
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
    /// It changes how other steps or the nodes behave.
    Throughout,
    /// This long after the nodes were started.
    Setup(Duration),
    /// This long after the clients were started.
    Load(Duration),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// Its position in the complete script.
    pub number: usize,
    pub when: When,
    pub event: Event,
    stream: u64,
}

impl Step {
    /// The source of its details, such as the node and the duration.
    pub(crate) fn dice(&self) -> Dice {
        Dice::new(self.stream, 0)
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
    let mut dice = Dice::of(plan.seed, "script");
    let mut writer = Writer { plan, permille: dice.within(PERMILLE), steps: Vec::new() };
    for event in writer.select(Event::ALL.iter().copied().filter(|it| it.is_standing()), 0) {
        writer.add(When::Throughout, event, &mut dice);
    }
    if dice.chance(150) {
        let faults = writer.select(Event::of_kind(Kind::Fault), 0);
        writer.add_faults(&faults, 0..=dice.within(EPISODE_MS), When::Setup, &mut dice.fork(0));
    }
    let mut begin_ms = 0;
    for episode in 1..=dice.within(EPISODES) {
        let end_ms = begin_ms + dice.within(EPISODE_MS);
        writer.add_episode(episode, begin_ms..=end_ms);
        begin_ms = end_ms + dice.within(PAUSE_MS);
    }
    let mut steps = writer.steps;
    steps.sort_by_key(|step| step.when);
    (0..).zip(steps).map(|(number, step)| Step { number, ..step }).collect()
}

impl Writer<'_> {
    /// It draws by name, so that a new event does not change what else a seed enables.
    fn dice(&self, event: Event, episode: u64) -> Dice {
        Dice::of(self.plan.seed, event.name()).fork(episode)
    }

    fn select(&self, events: impl Iterator<Item = Event>, episode: u64) -> Vec<Event> {
        let chance = |event| self.plan.chance(event, self.permille);
        events.filter(|event| self.dice(*event, episode).chance(chance(*event))).collect()
    }

    fn add(&mut self, when: When, event: Event, dice: &mut Dice) {
        self.steps.push(Step { number: 0, when, event, stream: dice.any() });
    }

    fn add_episode(&mut self, episode: u64, span_ms: RangeInclusive<u64>) {
        let timed = |kinds: [Kind; 2]| {
            kinds.into_iter().flat_map(Event::of_kind).filter(|event| !event.is_standing())
        };
        let faults = self.select(timed([Kind::Fault, Kind::Targeted]), episode);
        let mut dice = Dice::of(self.plan.seed, "faults").fork(episode);
        self.add_faults(&faults, span_ms.clone(), When::Load, &mut dice);
        for action in self.select(timed([Kind::Loss, Kind::Action]), episode) {
            let mut dice = self.dice(action, episode).fork(1);
            for _ in 0..dice.between(1, action.repeats_max()) {
                let at = Duration::from_millis(dice.within(span_ms.clone()));
                self.add(When::Load(at), action, &mut dice);
            }
        }
    }

    fn add_faults(
        &mut self,
        faults: &[Event],
        span_ms: RangeInclusive<u64>,
        when: fn(Duration) -> When,
        dice: &mut Dice,
    ) {
        let interval_ms = dice.within(FAULT_INTERVAL_MS);
        let mut at_ms = span_ms.start() + dice.below(interval_ms);
        while let Some(fault) = dice.pick(faults).filter(|_| span_ms.contains(&at_ms)) {
            self.add(when(Duration::from_millis(at_ms)), fault, dice);
            at_ms += dice.below(interval_ms);
        }
    }
}
