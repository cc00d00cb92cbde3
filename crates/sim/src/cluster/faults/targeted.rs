//! Faults at single points of the nodes' code (`rt::Point`). A proposal, a planner's step or a chunk of work is held and
//! then continues, a node fails between two steps, a control replica stops applying its log, or a handler is dropped.
//!
//! During a hold the rest of the node keeps running, so that no failure detector reacts, and decisions are made or
//! executed on stale state.

use super::{hosts, links};
use crate::cluster::hosts::host::Host;
use crate::cluster::hosts::interruption;
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use crate::environment::lifeline::node_of;
use crate::random::Random;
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

/// The probability that a pending fault holds the next proposal or step. Each passes two points: at its sender and at
/// the leader.
const CONTROL_PERMILLE: u64 = 250;
const STALL_MS_MAX: u64 = 12_000;
const PROGRESS_HOLD_MS_MAX: u64 = 8_000;
/// The longest delay of each chunk of background work under `SlowProgress`.
const SLOW_CHUNK_MS_MAX: u64 = 400;
/// How long a held task may take to have its effect.
const DELIVERY_TIME: Duration = Duration::from_secs(2);
/// How long [`TargetedFaults::hold_next`] waits for a task.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How much of a command the timeline shows.
const COMMAND_BYTES_SHOWN: usize = 160;
const AT_PROGRESS: [Event; 3] = [Event::HeldAtPoint, Event::KilledAtPoint, Event::IsolatedAtPoint];

/// A task that is stopped at a point until this is dropped.
struct StoppedTask {
    node: u64,
    location: String,
    _release: oneshot::Sender<()>,
}

struct State {
    random: Random,
    /// The faults that wait for a task to reach one of their points.
    waiting: Vec<(Event, oneshot::Sender<StoppedTask>)>,
    /// The point at which the next task is to be stopped.
    awaited: Option<(&'static str, oneshot::Sender<StoppedTask>)>,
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
            random: world.random("targeted faults"),
            waiting: Vec::new(),
            awaited: None,
            passed: BTreeMap::new(),
            stalls: BTreeMap::new(),
        })));
        // The interceptor outlives the runtime, so it must not keep the nodes alive.
        let shared = faults.clone();
        let world = Arc::downgrade(world);
        rt::set_interceptor(Box::new(move |point| shared.state().reach(&*world.upgrade()?, point)));
        faults
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Injects a fault at a later point, and returns when it has ended, or if no task reaches one in time.
    pub async fn inject(&self, world: &Arc<World>, fault: Event, random: &mut Random) {
        if fault == Event::ControlReplicaStalled {
            return self.stall(world, random).await;
        }
        let (stop, stopped) = oneshot::channel();
        self.state().waiting.push((fault, stop));
        let mut has_ended = world.end_load.subscribe();
        let stopped = tokio::select! {
            biased;
            Ok(stopped) = stopped => stopped,
            _ = has_ended.wait_for(|ended| *ended) => return,
        };
        let Ok(fault_guard) = world.fault_lock.try_read() else { return };
        let Some(host) = world.hosts_where(|it| it.id.0 == stopped.node).pop() else { return };
        let is_at_progress = AT_PROGRESS.contains(&fault);
        if is_at_progress {
            world.journal.count_pair(fault, format!("point {}", stopped.location));
        }
        let place = format!("node {} at {}", host.id, stopped.location);
        if fault == Event::KilledAtPoint {
            world.journal.event(fault, place);
            let crash = if random.chance(500) { Event::Kill } else { Event::PowerLoss };
            return hosts::inject(world, crash, &host, random).await;
        }
        if fault == Event::IsolatedAtPoint {
            world.journal.event(fault, place);
            // The stopped task continues only after the fault has cut the links.
            drop(stopped);
            return links::inject(world, Event::NodeIsolated, &host, random).await;
        }
        drop((fault_guard, host));
        let ms_max = if is_at_progress { PROGRESS_HOLD_MS_MAX } else { world.plan.hold_ms_max };
        let duration = random.millis(100, ms_max);
        world.journal.event(fault, format_args!("{duration:?}, {place}"));
        if duration > Duration::from_secs(30) {
            world.journal.count(Event::HeldOverHalfAMinute);
        }
        rt::sleep(duration).await;
        drop(stopped);
        rt::sleep(DELIVERY_TIME).await;
    }

    /// Holds the next task that passes a point of progress. Returns when the hold begins, or if no task arrives in time.
    pub async fn hold_next(&self, world: &World, point: &'static str, random: &mut Random) {
        let (stop, stopped) = oneshot::channel();
        self.state().awaited = Some((point, stop));
        let Ok(Ok(stopped)) = rt::timeout(ARRIVAL_TIMEOUT, stopped).await else { return };
        let Ok(_fault_guard) = world.fault_lock.try_read() else { return };
        let duration = random.millis(PROGRESS_HOLD_MS_MAX / 2, PROGRESS_HOLD_MS_MAX);
        world.journal.event(
            Event::HeldAtPoint,
            format_args!("{duration:?}, node {} at {point}", stopped.node),
        );
        rt::spawn(async move {
            rt::sleep(duration).await;
            drop(stopped);
        });
    }

    async fn stall(&self, world: &World, random: &mut Random) {
        let Ok(_fault_guard) = world.fault_lock.try_read() else { return };
        let Some(host) = random.pick(&world.hosts()) else { return };
        if let Some(duration) = self.begin_stall(world, &host, random) {
            rt::sleep(duration).await;
        }
    }

    /// Stops one of a node's control replicas from applying its log, and returns for how long.
    pub fn begin_stall(&self, world: &World, host: &Host, random: &mut Random) -> Option<Duration> {
        let lifeline = host.lifeline()?;
        let node = host.node()?;
        let group = if random.chance(600) {
            node.context.identity_file.global_group().id()
        } else {
            GroupId::Region
        };
        let duration = random.millis(500, STALL_MS_MAX);
        world.journal.event(
            Event::ControlReplicaStalled,
            format_args!("{group} on node {}, {duration:?}", host.id),
        );
        self.state().stalls.insert((lifeline.process(), group), rt::now() + duration);
        Some(duration)
    }

    /// Stalls both control replicas of a node for the longest time, so that it misses a change of either state.
    pub fn begin_full_stall(&self, world: &World, host: &Host) {
        let Some(lifeline) = host.lifeline() else { return };
        let Some(node) = host.node() else { return };
        let end = rt::now() + Duration::from_millis(STALL_MS_MAX);
        for group in [node.context.identity_file.global_group().id(), GroupId::Region] {
            let detail = format!("{group} on node {}, {STALL_MS_MAX} ms", host.id);
            world.journal.event(Event::ControlReplicaStalled, detail);
            self.state().stalls.insert((lifeline.process(), group), end);
        }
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
            _ if !world.is_fault_phase.load(Relaxed) => None,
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
        if let Some((_, stop)) = self.awaited.take_if(|(point, _)| *point == name) {
            return hand_over(stop, name.to_owned());
        }
        // Otherwise nearly all faults would occur at the most frequently passed points.
        let passed = *self.passed.entry(name).and_modify(|count| *count += 1).or_default();
        let location = || name.trim_start_matches("crates/").to_owned();
        self.stop(&AT_PROGRESS, 3_000 / (4 + passed), location).or_else(|| {
            let is_chunk = name.ends_with(".rs");
            (is_chunk && world.plan.enables(Event::SlowProgress)).then(|| {
                world.journal.count(Event::SlowProgress);
                rt::sleep(self.random.millis(0, SLOW_CHUNK_MS_MAX)).boxed()
            })
        })
    }

    /// With the given chance, hands the current task to the first of `faults` that waits.
    fn stop(&mut self, faults: &[Event], permille: u64, location: impl FnOnce() -> String) -> Hold {
        let position = self.waiting.iter().position(|(fault, _)| faults.contains(fault))?;
        if !self.random.chance(permille) {
            return None;
        }
        hand_over(self.waiting.remove(position).1, location())
    }
}

/// Stops the current task until the receiver drops it.
fn hand_over(stop: oneshot::Sender<StoppedTask>, location: String) -> Hold {
    let (release, released) = oneshot::channel();
    let stopped = StoppedTask { node: node_of(rt::current_process()), location, _release: release };
    stop.send(stopped).ok()?;
    Some(released.map(drop).boxed())
}
