//! Fault injection: faults start one at a time, chosen by the seed, and may overlap.

use crate::partition::cluster::{Cluster, Crash, NODES};
use crate::partition::node::ReplicaHost;
use crate::partition::plan::{NetworkPlan, Plan};
use crate::random::Random;
use meridian_base::NodeId;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// Injects faults into a cluster.
pub struct Faults {
    cluster: Arc<Cluster>,
    plan: Plan,
    random: Random,
    /// The only node whose engine may be damaged. Damage on two nodes could lose committed data.
    victim: NodeId,
}

impl Faults {
    pub fn new(cluster: Arc<Cluster>, plan: Plan, seed: u64) -> Faults {
        let mut random = Random::new(seed, 4);
        let victim = random.pick(&NODES).unwrap_or(NODES[0]);
        Faults { cluster, plan, random, victim }
    }

    /// Injects faults for the planned duration, and restarts stopped nodes at random.
    pub async fn run(&mut self) {
        let end = rt::now() + self.plan.faults;
        self.cluster.net.set_plan(self.plan.network);
        while rt::now() < end {
            let pause = self.random.below(self.plan.between_faults_ms_max);
            rt::sleep(Duration::from_millis(pause)).await;
            self.inject_one();
            for node in NODES {
                if self.random.chance(400) {
                    self.cluster.start(node);
                } else {
                    self.cluster.handle_exit(node);
                }
            }
        }
    }

    /// Ends every fault, and starts the stopped nodes.
    pub fn heal(&mut self) {
        self.cluster.net.set_plan(NetworkPlan::FAULTLESS);
        self.cluster.net.repair_links();
        for node in NODES {
            if let Some(lifeline) = self.cluster.lifeline(node) {
                rt::resume(lifeline.process());
                lifeline.cancel_crash();
            }
            for disk in self.cluster.disks(node) {
                disk.set_fail_syncs(false);
                disk.set_capacity(None);
            }
            self.cluster.start(node);
        }
    }

    fn target(&mut self) -> NodeId {
        let leader = self.cluster.leader().filter(|_| self.random.chance(600));
        leader.or_else(|| self.random.pick(&NODES)).unwrap_or(NODES[0])
    }

    fn inject_one(&mut self) {
        let target = self.target();
        match self.random.below(100) {
            0..14 => self.crash(target),
            14..20 => NODES.into_iter().for_each(|node| self.crash(node)),
            20..24 => NODES.into_iter().filter(|n| *n != target).for_each(|n| self.crash(n)),
            24..38 => self.isolate(target),
            38..46 => self.isolate_one_way(target),
            46..52 => self.cut_one(target),
            52..60 => self.cluster.net.repair_links(),
            60..64 => self.sleep_and_wake(target),
            64..72 => self.pause(target),
            72..80 => self.purge_log(target),
            80..86 => self.hand_over(target),
            86..90 => self.step_clock(target),
            90..93 => self.fail_syncs(target),
            93 => self.fill_disk(target),
            94..96 => self.schedule_crash(target),
            96..98 => self.cluster.damage_engine(self.victim),
            _ => self.elect(target),
        }
    }

    fn crash(&mut self, node: NodeId) {
        let crash_kind = if self.random.chance(300) { Crash::Kill } else { Crash::PowerLoss };
        self.cluster.crash(node, crash_kind);
    }

    fn others(node: NodeId) -> impl Iterator<Item = NodeId> {
        NODES.into_iter().filter(move |other| *other != node)
    }

    fn cut(&mut self, from: NodeId, to: NodeId) {
        self.cluster.net.cut(from, to);
        self.cluster.recorder.lock().counts.cuts += 1;
    }

    fn isolate(&mut self, node: NodeId) {
        for other in Faults::others(node) {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    fn isolate_one_way(&mut self, node: NodeId) {
        let outwards = self.random.chance(500);
        for other in Faults::others(node) {
            if outwards { self.cut(node, other) } else { self.cut(other, node) }
        }
    }

    fn cut_one(&mut self, node: NodeId) {
        let other: Vec<NodeId> = Faults::others(node).collect();
        let Some(other) = self.random.pick(&other) else { return };
        self.cut(node, other);
        if self.random.chance(500) {
            self.cut(other, node);
        }
    }

    /// Stops a process for a while, as SIGSTOP does.
    fn pause(&mut self, node: NodeId) {
        let Some(lifeline) = self.cluster.lifeline(node) else { return };
        let length = Duration::from_millis(self.random.between(50, 2500));
        self.cluster.recorder.lock().counts.pauses += 1;
        rt::pause(lifeline.process());
        rt::spawn(async move {
            rt::sleep(length).await;
            rt::resume(lifeline.process());
        });
    }

    /// Makes a replica's engine durable and purges its log, so that lagging replicas need a snapshot.
    fn purge_log(&mut self, node: NodeId) {
        let Some(endpoint) = self.cluster.net.endpoint(node) else { return };
        self.cluster.recorder.lock().counts.releases += 1;
        let group = endpoint.hosted.group.clone();
        rt::spawn_in(endpoint.lifeline.process(), async move {
            if let Some(upto) = group.status().applied {
                // The call fails if the replica stops meanwhile.
                let _ = group.purge_log(upto).await;
            }
        });
    }

    /// Puts a replica to sleep, and reopens it as an incoming message would.
    fn sleep_and_wake(&mut self, node: NodeId) {
        let Some(endpoint) = self.cluster.net.endpoint(node) else { return };
        let purges_log = self.random.chance(500);
        let cluster = Arc::clone(&self.cluster);
        rt::spawn_in(endpoint.lifeline.process(), async move {
            if let Some(opened) = ReplicaHost::sleep_and_wake(endpoint, purges_log).await {
                cluster.handle_open_result(node, opened);
            }
        });
    }

    fn hand_over(&mut self, node: NodeId) {
        let Some(endpoint) = self.cluster.net.endpoint(node) else { return };
        self.cluster.recorder.lock().counts.handovers += 1;
        let group = endpoint.hosted.group.clone();
        rt::spawn_in(endpoint.lifeline.process(), async move {
            group.step_down(Duration::from_secs(1)).await;
        });
    }

    fn elect(&mut self, node: NodeId) {
        let Some(endpoint) = self.cluster.net.endpoint(node) else { return };
        let group = endpoint.hosted.group.clone();
        rt::spawn_in(endpoint.lifeline.process(), async move {
            // The call fails if the replica stops meanwhile.
            let _ = group.elect().await;
        });
    }

    fn step_clock(&mut self, node: NodeId) {
        let offset = self.random.around_zero(self.plan.clock_offset_ms_max);
        if let Some(clock) = self.cluster.clock(node) {
            clock.set_offset_ms(offset);
        }
    }

    /// Makes the next or a later sync of the log or the engine fail. The process must then stop.
    fn fail_syncs(&mut self, node: NodeId) {
        let disk = self.random.pick(&[0, 1]).unwrap_or(0);
        let after = self.random.below(6);
        if self.cluster.lifeline(node).is_some()
            && let Some(disk) = self.cluster.disks(node).get(disk)
        {
            disk.fail_syncs_after(after);
            self.cluster.allow_failure(node);
        }
    }

    /// Leaves no free space for the engine's files for a while.
    fn fill_disk(&mut self, node: NodeId) {
        if let Some(disk) = self.cluster.disks(node).last() {
            disk.set_capacity(Some(0));
            self.cluster.allow_failure(node);
        }
    }

    /// Schedules a crash in the middle of an engine operation.
    fn schedule_crash(&mut self, node: NodeId) {
        if let Some(lifeline) = self.cluster.lifeline(node) {
            lifeline.crash_after(u32::try_from(self.random.below(40)).unwrap_or(0));
        }
    }
}
