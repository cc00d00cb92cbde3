//! The plan, the journal and the simulated services that all hosts of a run share.

use crate::cluster::hosts::handlers::Handlers;
use crate::cluster::hosts::network::Network;
use crate::cluster::hosts::object_store::SimStore;
use crate::cluster::plan::Plan;
use crate::cluster::record::changes::Changes;
use crate::cluster::record::journal::Journal;
use meridian_runtime as rt;
use std::sync::Arc;

pub struct SharedEnvironment {
    pub plan: Plan,
    pub started: rt::Instant,
    pub journal: Arc<Journal>,
    pub changes: Changes,
    pub network: Arc<Network>,
    pub store: Arc<SimStore>,
    pub vault: Arc<SimStore>,
    /// The input and output of imports and bulk puts.
    pub bucket: Arc<SimStore>,
    pub handlers: Arc<Handlers>,
}

impl SharedEnvironment {
    pub fn new(plan: Plan, journal: Arc<Journal>) -> SharedEnvironment {
        SharedEnvironment {
            started: rt::now(),
            changes: Changes::new(Arc::clone(&journal)),
            network: Arc::new(Network::new(plan.inter_region_latency_ms)),
            store: Arc::default(),
            vault: Arc::default(),
            bucket: Arc::default(),
            handlers: Arc::new(Handlers::new(plan.seed, Arc::clone(&journal))),
            journal,
            plan,
        }
    }
}
