//! What all hosts of a run share.

use crate::cluster::hosts::handlers::Handlers;
use crate::cluster::hosts::network::Network;
use crate::cluster::hosts::object_store::SimStore;
use crate::cluster::plan::Plan;
use crate::cluster::record::changes::Changes;
use crate::cluster::record::journal::Journal;
use meridian_runtime as rt;
use std::sync::Arc;

pub struct Surroundings {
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

impl Surroundings {
    pub fn new(plan: Plan, journal: Arc<Journal>) -> Surroundings {
        Surroundings {
            started: rt::now(),
            changes: Changes::new(Arc::clone(&journal)),
            network: Arc::new(Network::new(plan.far_ms)),
            store: Arc::default(),
            vault: Arc::default(),
            bucket: Arc::default(),
            handlers: Arc::new(Handlers::new(plan.seed, Arc::clone(&journal))),
            journal,
            plan,
        }
    }
}
