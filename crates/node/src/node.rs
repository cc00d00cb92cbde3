//! The components of a node. Each owns its state, and none refers back to the node.

use crate::auth::identities::Authentication;
use crate::faults::Faults;
use crate::item_access::ItemAccess;
use crate::router_heartbeats::RouterHeartbeats;
use crate::startup::options::ClientService;
use crate::startup::readiness::Readiness;
use meridian_backup::archive::Archive;
use meridian_backup::plans::state::Plans;
use meridian_backup::restore::restores::Restores;
use meridian_comparison::state::Comparator;
use meridian_delivery::destination::Delivery;
use meridian_derive::ThreadSafe;
use meridian_membership::nodes::membership::Membership;
use meridian_membership::regions::state::RegionOperations;
use meridian_membership::upgrade::Upgrade;
use meridian_monitors::diagnosis::requests::RecentRequests;
use meridian_placement::replicas::local::LocalReplicas;
use meridian_placement::splits::procedure::Splits;
use meridian_replica::context::NodeContext;
use meridian_replication::context::Replication;
use meridian_transport::PeerServer;
use std::sync::{Arc, Mutex};

#[derive(ThreadSafe)]
pub struct Node {
    pub context: Arc<NodeContext>,
    pub readiness: Arc<Readiness>,
    pub identities: Arc<Authentication>,
    pub(crate) clients: ClientService,
    pub item_access: ItemAccess,
    pub recent_requests: RecentRequests,
    pub replicas: Arc<LocalReplicas>,
    pub splits: Arc<Splits>,
    pub comparator: Arc<Comparator>,
    pub membership: Arc<Membership>,
    pub upgrade: Arc<Upgrade>,
    pub regions: Arc<RegionOperations>,
    pub replication: Arc<Replication>,
    pub archive: Arc<Archive>,
    pub restores: Arc<Restores>,
    pub plans: Arc<Plans>,
    pub delivery: Arc<Delivery>,
    pub faults: Faults,
    pub(crate) heartbeats: RouterHeartbeats,
    pub(crate) server: Mutex<Option<PeerServer>>,
}
