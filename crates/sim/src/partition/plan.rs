//! The parameters that a seed chooses in advance: network quality, client load and duration.

use crate::partition::bug::Bug;
use crate::partition::cluster::NODES;
use crate::random::Dice;
use meridian_base::NodeId;
use std::time::Duration;

/// How messages travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NetworkPlan {
    /// Shortest time on the way, ms.
    pub delay_ms_min: u64,
    /// Longest time on the way, ms.
    pub delay_ms_max: u64,
    /// Messages that are late by up to [`NetworkPlan::LATE_MS_MAX`], per mille.
    pub late: u64,
    /// Messages that are lost, per mille.
    pub lost: u64,
    /// Messages that arrive twice, per mille.
    pub doubled: u64,
}

impl NetworkPlan {
    /// How late a late message is at most, ms.
    pub const LATE_MS_MAX: u64 = 1200;

    /// A network without faults.
    pub const FAULTLESS: NetworkPlan =
        NetworkPlan { delay_ms_min: 0, delay_ms_max: 2, late: 0, lost: 0, doubled: 0 };
}

/// The plan of a seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Plan {
    /// How messages travel while faults run.
    pub network: NetworkPlan,
    /// How long a sync takes at most, ms.
    pub sync_ms_max: u64,
    pub clients: u32,
    /// Keys that they share.
    pub keys: u32,
    /// Maximum delay between two calls of a client, in ms.
    pub pause_ms_max: u64,
    /// How long a client waits for an answer, ms.
    pub timeout_ms: u64,
    /// How long faults run.
    pub faults: Duration,
    /// Longest time between two faults, ms.
    pub between_faults_ms_max: u64,
    /// How far a clock is off at most, ms, either way.
    pub clock_off_ms_max: u64,
    /// Whether heartbeats are batched, which read leases need. Control groups run without.
    pub has_batches: bool,
    pub without_read_leases: Option<NodeId>,
}

impl Plan {
    /// Clocks within this of the true time are within the 250 ms of each other that a region allows.
    pub const CLOCK_OFF_MS_FAIR: u64 = 125;

    /// The plan of a seed.
    pub fn of(seed: u64, bug: Option<Bug>) -> Plan {
        let mut dice = Dice::new(seed, 1);
        let lapsing =
            NetworkPlan { delay_ms_min: 20, delay_ms_max: 250, late: 150, lost: 50, doubled: 0 };
        let kinds = [
            lapsing,
            NetworkPlan::FAULTLESS,
            NetworkPlan { delay_ms_min: 0, delay_ms_max: 5, late: 5, lost: 5, doubled: 5 },
            NetworkPlan { delay_ms_min: 1, delay_ms_max: 40, late: 20, lost: 20, doubled: 10 },
            NetworkPlan { delay_ms_min: 0, delay_ms_max: 150, late: 60, lost: 80, doubled: 40 },
        ];
        let plan = Plan {
            network: dice.pick(&kinds).unwrap_or(NetworkPlan::FAULTLESS),
            sync_ms_max: dice.pick(&[0, 2, 2, 10, 40]).unwrap_or(2),
            clients: u32::try_from(dice.between(3, 8)).unwrap_or(3),
            keys: u32::try_from(dice.between(2, 6)).unwrap_or(2),
            pause_ms_max: dice.pick(&[0, 20, 60, 200]).unwrap_or(60),
            timeout_ms: dice.between(500, 2500),
            faults: Duration::from_millis(dice.between(4_000, 12_000)),
            between_faults_ms_max: dice.between(200, 2_000),
            clock_off_ms_max: dice
                .pick(&[0, Plan::CLOCK_OFF_MS_FAIR, Plan::CLOCK_OFF_MS_FAIR, 10_000])
                .unwrap_or(0),
            has_batches: dice.chance(700),
            without_read_leases: dice.pick(&NODES).filter(|_| dice.chance(300)),
        };
        match bug {
            // Decisions are dropped when a leader's lease lapses for a moment while it is busy.
            Some(Bug::FenceByTerm) => Plan {
                network: lapsing,
                clients: 12,
                pause_ms_max: 5,
                timeout_ms: 2500,
                between_faults_ms_max: 4_000,
                ..plan
            },
            // A stale read needs clients at the old leader and at the new one.
            Some(Bug::LeaseWithoutQuorum | Bug::LeaseSurvivesTransfer | Bug::LeaseIgnoresPause) => {
                Plan {
                    has_batches: true,
                    without_read_leases: None,
                    clients: 8,
                    keys: 2,
                    timeout_ms: 500,
                    ..plan
                }
            }
            Some(_) | None => plan,
        }
    }
}
