//! Faults at single points of the nodes' code (`rt::Point`). A proposal, a planner's step or a chunk of work is held and
//! then continues, a node fails between two steps, a control replica stops applying its log, or a handler is dropped.
//!
//! During a hold the rest of the node keeps running, so that no failure detector reacts, and decisions are made or
//! executed on stale state.

use super::{hosts, links};
use crate::cluster::hosts::interruption;
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use crate::environment::lifeline::node_of;
use crate::random::Dice;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use meridian_base::GroupId;
use meridian_runtime as rt;
use meridian_runtime::{Point, Process};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::oneshot;

/// The chance that a waiting fault takes the next proposal or step. Each passes two points: at its sender and at the leader.
const CONTROL_PERMILLE: u64 = 250;
const STALL_MS_MAX: u64 = 12_000;
const PROGRESS_HOLD_MS_MAX: u64 = 8_000;
/// The longest delay of each chunk of background work under `SlowProgress`.
const SLOW_CHUNK_MS_MAX: u64 = 400;
/// How long a held task may take to have its effect.
const DELIVERY_TIME: Duration = Duration::from_secs(2);
/// How much of a command the timeline shows.
const COMMAND_BYTES_SHOWN: usize = 160;
const AT_PROGRESS: [Event; 3] = [Event::HeldAtPoint, Event::KilledAtPoint, Event::IsolatedAtPoint];

/// A task that is stopped at a point until this is dropped.
struct Stopped {
    node: u64,
    at: String,
    _release: oneshot::Sender<()>,
}

struct State {
    dice: Dice,
    /// The faults that wait for a task to reach one of their points.
    waiting: Vec<(Event, oneshot::Sender<Stopped>)>,
    /// How often each point of progress has been passed.
    passed: BTreeMap<&'static str, u64>,
    /// The replicas that apply nothing, and until when.
    stalls: BTreeMap<(Process, GroupId), rt::Instant>,
}

#[derive(Clone)]
pub struct TargetedFaults(Arc<Mutex<State>>);

impl TargetedFaults {
    pub fn install(world: &Arc<World>) -> TargetedFaults {
        let faults = TargetedFaults(Arc::new(Mutex::new(State {
            dice: world.dice("targeted faults"),
            waiting: Vec::new(),
            passed: BTreeMap::new(),
            stalls: BTreeMap::new(),
        })));
        // The interceptor outlives the runtime, which the nodes must not.
        let (shared, world) = (faults.clone(), Arc::downgrade(world));
        rt::set_interceptor(Box::new(move |point| shared.state().reach(&*world.upgrade()?, point)));
        faults
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }

    /// Injects a fault at a later point, and returns when it has ended, or if no task reaches one in time.
    pub async fn inject(&self, world: &Arc<World>, fault: Event, dice: &mut Dice) {
        if fault == Event::ControlReplicaStalled {
            return self.stall(world, dice).await;
        }
        let (stop, stopped) = oneshot::channel();
        self.state().waiting.push((fault, stop));
        let mut has_ended = world.end_load.subscribe();
        let stopped = tokio::select! {
            biased;
            Ok(stopped) = stopped => stopped,
            _ = has_ended.wait_for(|ended| *ended) => return,
        };
        let Ok(not_calm) = world.calm.try_read() else { return };
        let Some(host) = world.hosts_where(|it| it.id.0 == stopped.node).pop() else { return };
        let is_at_progress = AT_PROGRESS.contains(&fault);
        if is_at_progress {
            world.journal.count_pair(fault, format!("point {}", stopped.at));
        }
        let place = format!("node {} at {}", host.id, stopped.at);
        if fault == Event::KilledAtPoint {
            world.journal.event(fault, place);
            let crash = if dice.chance(500) { Event::Kill } else { Event::PowerLoss };
            return hosts::inject(world, crash, &host, dice).await;
        }
        if fault == Event::IsolatedAtPoint {
            world.journal.event(fault, place);
            // The task continues only after this one has cut the links.
            drop(stopped);
            return links::inject(world, Event::NodeIsolated, &host, dice).await;
        }
        drop((not_calm, host));
        let ms_max = if is_at_progress { PROGRESS_HOLD_MS_MAX } else { world.plan.hold_ms_max };
        let duration = dice.millis(100, ms_max);
        world.journal.event(fault, format_args!("{duration:?}, {place}"));
        if duration > Duration::from_secs(30) {
            world.journal.count(Event::HeldOverHalfAMinute);
        }
        rt::sleep(duration).await;
        drop(stopped);
        rt::sleep(DELIVERY_TIME).await;
    }

    async fn stall(&self, world: &World, dice: &mut Dice) {
        let Ok(_not_calm) = world.calm.try_read() else { return };
        let Some(host) = dice.pick(&world.hosts()) else { return };
        let (Some(life), Some(node)) = (host.life(), host.node()) else { return };
        let group =
            if dice.chance(600) { node.identity_file.global_group().id() } else { GroupId::Region };
        drop(node);
        let duration = dice.millis(500, STALL_MS_MAX);
        world.journal.event(
            Event::ControlReplicaStalled,
            format_args!("{group} on node {}, {duration:?}", host.id),
        );
        self.state().stalls.insert((life.process(), group), rt::now() + duration);
        rt::sleep(duration).await;
    }
}

type Hold = Option<BoxFuture<'static, ()>>;

impl State {
    /// Returns what the current task must wait for.
    fn reach(&mut self, world: &World, point: Point<'_>) -> Hold {
        match point {
            Point::Proposed => {
                interruption::is_last_proposal().then(|| std::future::pending().boxed())
            }
            Point::Apply(group) => {
                let end = self.stalls.get(&(rt::current_process(), group));
                end.filter(|end| **end > rt::now()).map(|end| rt::sleep_until(*end).boxed())
            }
            _ if !world.is_turbulent.load(Relaxed) => None,
            Point::Proposal(command) => self.stop(&[Event::ProposalHeld], CONTROL_PERMILLE, || {
                let json = &command[1..command.len().min(COMMAND_BYTES_SHOWN)];
                String::from_utf8_lossy(json).into_owned()
            }),
            Point::Step(step) => {
                self.stop(&[Event::StepHeld], CONTROL_PERMILLE, || format!("{step:?}"))
            }
            Point::BulkPutConfirmed => {
                world.bulk_put_confirmed.notify_waiters();
                // The notified task must run first.
                self.progress(world, "bulk put confirmed")
                    .or_else(|| Some(rt::sleep(Duration::from_millis(1)).boxed()))
            }
            Point::Progress(name) => self.progress(world, name),
        }
    }

    fn progress(&mut self, world: &World, name: &'static str) -> Hold {
        // Frequent points would otherwise get all faults.
        let passed = *self.passed.entry(name).and_modify(|count| *count += 1).or_default();
        let at = || name.trim_start_matches("crates/").to_owned();
        self.stop(&AT_PROGRESS, 3_000 / (4 + passed), at).or_else(|| {
            let is_chunk = name.ends_with(".rs");
            (is_chunk && world.plan.enables(Event::SlowProgress)).then(|| {
                world.journal.count(Event::SlowProgress);
                rt::sleep(self.dice.millis(0, SLOW_CHUNK_MS_MAX)).boxed()
            })
        })
    }

    /// With the given chance, hands the current task to the first of `faults` that waits.
    fn stop(&mut self, faults: &[Event], permille: u64, at: impl FnOnce() -> String) -> Hold {
        let position = self.waiting.iter().position(|(fault, _)| faults.contains(fault))?;
        if !self.dice.chance(permille) {
            return None;
        }
        let (release, released) = oneshot::channel();
        let stopped = Stopped { node: node_of(rt::current_process()), at: at(), _release: release };
        self.waiting.remove(position).1.send(stopped).ok()?;
        Some(released.map(drop).boxed())
    }
}
