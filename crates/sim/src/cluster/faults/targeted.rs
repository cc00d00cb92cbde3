//! Faults at single points of the control plane (`rt::Point`): a proposal or a planner's step is held and then
//! delivered, a control replica stops applying its log, or a handler is dropped.
//!
//! The rest of the node keeps running, so that no failure detector reacts, and decisions are made or executed on stale state.

use crate::cluster::hosts::interruption;
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use crate::environment::lifeline::node_of;
use crate::random::Dice;
use futures_util::FutureExt;
use meridian_base::GroupId;
use meridian_runtime as rt;
use meridian_runtime::{Point, Process};
use std::fmt::Display;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The chance of a hold at each point. A proposal or step passes two: at its sender and at the leader.
const HOLD_PERMILLE: u64 = 40;
const STALL_MS_MAX: u64 = 12_000;
/// How long a proposal or step may take to have its effect after a hold.
const DELIVERY_TIME: Duration = Duration::from_secs(2);
/// How much of a command the timeline shows.
const COMMAND_BYTES_SHOWN: usize = 160;
const HOLD_STREAM: u64 = 8_000_000;
const STALL_STREAM: u64 = 8_000_001;

struct State {
    dice: Dice,
    /// When everything that is held will have had its effect.
    delivered: rt::Instant,
    /// The replica that applies nothing, and until when.
    stall: Option<((Process, GroupId), rt::Instant)>,
}

#[derive(Clone)]
pub struct TargetedFaults(Arc<Mutex<State>>);

impl TargetedFaults {
    pub fn install(world: &Arc<World>) -> TargetedFaults {
        let dice = Dice::new(world.plan.seed, HOLD_STREAM);
        let faults =
            TargetedFaults(Arc::new(Mutex::new(State { dice, delivered: rt::now(), stall: None })));
        // The interceptor outlives the runtime, which the nodes must not.
        let (shared, world) = (faults.clone(), Arc::downgrade(world));
        rt::set_interceptor(Box::new(move |point| {
            let (mut state, world) = (shared.state(), world.upgrade()?);
            let end = match point {
                Point::Proposed => {
                    return interruption::is_last_proposal()
                        .then(|| std::future::pending().boxed());
                }
                Point::Proposal(command) => {
                    let json = &command[1..command.len().min(COMMAND_BYTES_SHOWN)];
                    state.hold(&world, Event::ProposalHeld, String::from_utf8_lossy(json))?
                }
                Point::Step(step) => {
                    state.hold(&world, Event::StepHeld, format_args!("{step:?}"))?
                }
                Point::Apply(group) => {
                    state.stall.filter(|(replica, _)| *replica == (rt::current_process(), group))?.1
                }
            };
            Some(rt::sleep_until(end).boxed())
        }));
        faults
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }

    /// Stalls control replicas until `end`, and returns when nothing is stalled or held any more.
    pub async fn run(&self, world: &World, end: rt::Instant) {
        let mut dice = Dice::new(world.plan.seed, STALL_STREAM);
        while rt::now() < end {
            rt::sleep_until(end.min(rt::now() + dice.millis(0, 5_000))).await;
            if rt::now() < end && world.plan.enables(Event::ControlReplicaStalled) {
                self.stall(world, &mut dice).await;
            }
        }
        let delivered = self.state().delivered;
        rt::sleep_until(delivered).await;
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
        self.state().stall = Some(((life.process(), group), rt::now() + duration));
        rt::sleep(duration).await;
        self.state().stall = None;
    }
}

impl State {
    /// Decides whether the current task is held, and until when.
    fn hold(&mut self, world: &World, fault: Event, what: impl Display) -> Option<rt::Instant> {
        let is_possible = world.plan.enables(fault)
            && world.is_turbulent.load(Relaxed)
            && world.calm.try_read().is_ok();
        if !is_possible || !self.dice.chance(HOLD_PERMILLE) {
            return None;
        }
        let (duration, node) =
            (self.dice.millis(100, world.plan.hold_ms_max), node_of(rt::current_process()));
        world.journal.event(fault, format_args!("node {node}, {duration:?}: {what}"));
        if duration > Duration::from_secs(30) {
            world.journal.count(Event::HeldOverHalfAMinute);
        }
        let end = rt::now() + duration;
        self.delivered = self.delivered.max(end + DELIVERY_TIME);
        Some(end)
    }
}
