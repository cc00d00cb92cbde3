//! The node's part in recording outages: it commits the routers' observations, and lists the records.
//!
//! Tested by `cluster_tests/regions/outages.rs`.

pub(crate) mod recorder;

use crate::node::Node;
use crate::router_heartbeats::check_texts;
use meridian_admin::backend::AdminError;
use meridian_admin::outages::messages::{OBSERVED_TABLES_MAX, PostedObservation};
use meridian_admin::outages::records;
use meridian_admin::types::OutageRecords;
use meridian_control::global::{Command, OutageCommand};
use meridian_replica::context::NodeContext;
use meridian_replica::errors::admin_result;

const LOST_ROUTERS_MAX: usize = 4_096;

/// Without a majority of the global group, this lists what the node knows.
pub(super) async fn list(node: &Node) -> OutageRecords {
    node.replication.confirm_global().await;
    records(node.context.control.global_state().outages())
}

/// Succeeds once the global group has the observation. Repeating it only confirms that an outage lasts.
pub(super) async fn observe(
    node: &NodeContext,
    posted: PostedObservation,
) -> Result<(), AdminError> {
    let PostedObservation { now_ms, mut observation } = posted;
    let global = node.control.global_state();
    if !global.is_supported() {
        let text = "this node has not caught up with the global group yet";
        return Err(AdminError::Unavailable(text.to_owned()));
    }
    let reasons = observation.departure.iter().chain(&observation.incomplete_reason);
    let ids = observation.lost_routers.iter().chain([&observation.id]);
    check_texts(reasons.chain(ids).chain(observation.tables.keys()))?;
    if observation.lost_routers.len() > LOST_ROUTERS_MAX {
        let text = format!("an observation may name at most {LOST_ROUTERS_MAX} stopped routers");
        return Err(AdminError::Invalid(text));
    }
    if observation.tables.len() > OBSERVED_TABLES_MAX {
        let text = format!("an observation may have at most {OBSERVED_TABLES_MAX} tables");
        return Err(AdminError::Invalid(text));
    }
    if !global.regions().contains_key(&observation.region) {
        return Err(AdminError::Invalid("`region` is not a region of this cluster".to_owned()));
    }
    let at_ms = node.options.clock.now_ms();
    observation.convert_times(now_ms, at_ms);
    if !global.records_outages() || global.lacks_observation(&observation) {
        propose(node, OutageCommand::Observe(observation.clone())).await?;
    }
    let confirmation = node.control.global_state().outage_confirmation(&observation, at_ms);
    match confirmation {
        Some(command) => propose(node, command).await,
        None => Ok(()),
    }
}

async fn propose(node: &NodeContext, command: OutageCommand) -> Result<(), AdminError> {
    admin_result(node.control.global(&Command::Outage(Box::new(command))).await).map(drop)
}
