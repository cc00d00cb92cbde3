//! The parameters that a seed chooses in advance: network quality, client load and duration.

use crate::partition::bug::Bug;
use crate::partition::cluster::NODES;
use crate::random::Random;
use meridian_base::NodeId;
use std::time::Duration;

/// The delays and faults of the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NetworkPlan {
    /// The minimum delay of a message, in ms.
    pub delay_ms_min: u64,
    /// The maximum delay of a message that is not late, in ms.
    pub delay_ms_max: u64,
    /// Messages that are late by up to [`NetworkPlan::LATE_MS_MAX`], per mille.
    pub late: u64,
    /// Messages that are lost, per mille.
    pub lost: u64,
    /// Messages that arrive twice, per mille.
    pub doubled: u64,
}

impl NetworkPlan {
    /// The maximum additional delay of a late message, in ms.
    pub const LATE_MS_MAX: u64 = 1200;

    /// A network without faults.
    pub const FAULTLESS: NetworkPlan =
        NetworkPlan { delay_ms_min: 0, delay_ms_max: 2, late: 0, lost: 0, doubled: 0 };
}

/// The plan of a seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Plan {
    /// The behaviour of the network while faults are injected.
    pub network: NetworkPlan,
    /// How long a sync takes at most, ms.
    pub sync_ms_max: u64,
    pub clients: u32,
    /// The number of keys, which all clients share.
    pub keys: u32,
    /// Maximum delay between two calls of a client, in ms.
    pub pause_ms_max: u64,
    /// How long a client waits for a response, in ms.
    pub timeout_ms: u64,
    /// How long faults are injected.
    pub faults: Duration,
    /// Longest time between two faults, ms.
    pub between_faults_ms_max: u64,
    /// The maximum offset of a clock in either direction, in ms.
    pub clock_offset_ms_max: u64,
    /// Whether heartbeats are batched, which read leases require. Control groups do not batch them.
    pub batches_heartbeats: bool,
    pub without_read_leases: Option<NodeId>,
}

impl Plan {
    /// Clocks with at most this offset differ by no more than the 250 ms that a region allows.
    pub const CLOCK_OFFSET_MS_ALLOWED: u64 = 125;

    /// The plan of a seed.
    pub fn of(seed: u64, bug: Option<Bug>) -> Plan {
        let mut random = Random::new(seed, 1);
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
            network: random.pick(&kinds).unwrap_or(NetworkPlan::FAULTLESS),
            sync_ms_max: random.pick(&[0, 2, 2, 10, 40]).unwrap_or(2),
            clients: u32::try_from(random.between(3, 8)).unwrap_or(3),
            keys: u32::try_from(random.between(2, 6)).unwrap_or(2),
            pause_ms_max: random.pick(&[0, 20, 60, 200]).unwrap_or(60),
            timeout_ms: random.between(500, 2500),
            faults: Duration::from_millis(random.between(4_000, 12_000)),
            between_faults_ms_max: random.between(200, 2_000),
            clock_offset_ms_max: random
                .pick(&[0, Plan::CLOCK_OFFSET_MS_ALLOWED, Plan::CLOCK_OFFSET_MS_ALLOWED, 10_000])
                .unwrap_or(0),
            batches_heartbeats: random.chance(700),
            without_read_leases: random.pick(&NODES).filter(|_| random.chance(300)),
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
                    batches_heartbeats: true,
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
