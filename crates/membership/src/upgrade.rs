//! Raises the cluster's feature level, and keeps older versions out of a cluster whose level was raised.
//!
//! Finalizing has three steps: every node reports its version, every node stores the level in `node.json`, and the
//! global group records it. Repeating the command completes an interrupted attempt.
//!
//! # Invariants
//!
//! - No node stores the level unless all have reported that they support it.
//! - A node that has stored the level refuses older peers, and older versions refuse its data directory. So no
//!   older version ever applies the command that raises the level, or anything after it.
//!
//! Tested by `cluster_tests/membership/feature_level.rs`, and with an older release by
//! `tests/operations/cluster/test_rolling_upgrade.py`.

use crate::control_groups::open::ControlGroups;
use crate::legacy;
use crate::protocols::{LEVEL_6, refuse_older_peers};
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::types::UpgradeFinalized;
use meridian_base::NodeId;
use meridian_control::feature_level::FeatureLevel;
use meridian_control::global::{Command, GlobalState};
use meridian_replica::context::NodeContext;
use meridian_replica::control::control_client::ControlClient;
use meridian_replica::errors::admin_result;
use meridian_replica::identity::IdentityFile;
use meridian_replica::messages::control::{
    ControlRequest, ControlResponse, NodeVersion, decode, encode,
};
use meridian_replica::network::is_alive;
use meridian_runtime as rt;
use meridian_transport::{Kind, Peers};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Longest wait for a node's version. Short, because `admin status` waits for it.
const VERSION_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for a node to store a level.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
const RESUME_INTERVAL: Duration = Duration::from_secs(1);

/// The version of this binary.
pub fn own_version() -> NodeVersion {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    NodeVersion { version, feature_level_max: FeatureLevel::LATEST }
}

/// The command that raises the level, for a cluster whose nodes all support it.
pub fn raise_command(state: &GlobalState, level: FeatureLevel) -> Command {
    Command::RaiseFeatureLevel { level, confirmed: state.members().collect() }
}

/// For each node that prevents the cluster from having `level`, the reason.
fn obstacles(versions: &BTreeMap<NodeId, Option<NodeVersion>>, level: FeatureLevel) -> Vec<String> {
    let obstacle = |(node, version): (&NodeId, &Option<NodeVersion>)| match version {
        Some(known) if known.feature_level_max >= level => None,
        Some(known) => Some(format!("node {node} runs version {}: upgrade it", known.version)),
        None => Some(format!(
            "node {node} does not respond: start it, or run `meridian admin node remove {node}`"
        )),
    };
    versions.iter().filter_map(obstacle).collect()
}

/// Finalizes upgrades.
pub struct Upgrade {
    id: NodeId,
    control: ControlClient,
    peers: Peers,
    identity_file: Arc<IdentityFile>,
    groups: Arc<ControlGroups>,
}

/// Completes interrupted finalizations. Runs until the node stops.
pub async fn resume(upgrade: Arc<Upgrade>) {
    loop {
        rt::tick(RESUME_INTERVAL).await;
        upgrade.resume_finalization().await;
    }
}

impl Upgrade {
    pub fn new(groups: Arc<ControlGroups>) -> Self {
        let node = &groups.node;
        Upgrade {
            id: node.id(),
            control: node.control.clone(),
            peers: node.peers.clone(),
            identity_file: Arc::clone(&node.identity_file),
            groups,
        }
    }

    /// `admin upgrade finalize`.
    pub async fn finalize_upgrade(&self) -> Result<UpgradeFinalized, AdminError> {
        self.finalize_at(FeatureLevel::LATEST).await
    }

    /// Releases the hold on old backups and histories, which then expire. Does nothing if there is no hold.
    pub async fn release_old_backups(&self) -> Result<(), AdminError> {
        let state = self.groups.replication.confirmed_state().await?;
        if !state.keeps_old_backups() {
            return Ok(());
        }
        // A node of 0.6.0 cannot decode the command.
        if state.feature_level() < LEVEL_6 {
            return Err(AdminError::Refused(
                "nothing was released, because the upgrade is not finalized: run `meridian admin upgrade finalize`"
                    .into(),
            ));
        }
        admin_result(self.control.global(&Command::ReleaseOldBackups).await)?;
        tracing::info!("the hold on old backups is released");
        Ok(())
    }

    /// Raises the cluster's level to the one that this node has stored, and at least to the floor. The cluster's level
    /// is lower after an interrupted finalization, and in a global group that replaced a finalized one.
    async fn resume_finalization(&self) {
        let stored = self.identity_file.feature_level();
        // An outdated list of members could omit a node that runs an older version.
        if self.control.global_state().feature_level() >= stored.max(FeatureLevel::FLOOR)
            || self.identity_file.cluster().is_none()
            || !self.groups.replication.confirm_global().await
        {
            return;
        }
        let state = self.control.global_state();
        // The registrar gives a new cluster its level, before it registers the first node.
        if state.is_predecessor() || state.nodes().is_empty() {
            return;
        }
        let raised = if !state.is_supported() {
            // A removed node takes part, because it may still lead the global group.
            legacy::raise(&self.groups.node).await
        } else if state.members().any(|member| member == self.id) {
            self.finalize_at(stored).await.map(drop)
        } else {
            return;
        };
        if let Err(error) = raised {
            tracing::debug!(%error, level = %stored, "the finalization will be retried");
        }
    }

    async fn finalize_at(&self, level: FeatureLevel) -> Result<UpgradeFinalized, AdminError> {
        let state = self.control.global_state();
        let result =
            UpgradeFinalized { feature_level: level.0, raised: state.feature_level() < level };
        if state.feature_level() >= level {
            return Ok(result);
        }
        if state.cluster().is_none() {
            return Err(AdminError::Refused("this node belongs to no cluster".into()));
        }
        let obstacles = obstacles(&self.versions(&state).await, level);
        if !obstacles.is_empty() {
            let obstacles = obstacles.join("; ");
            return Err(AdminError::Refused(format!("nothing was changed: {obstacles}")));
        }
        // Without a quorum, the last step would fail after the nodes have stored the level and can no longer be
        // downgraded.
        if self.groups.await_confirmed_global().await.is_err() {
            let text =
                "nothing was changed: the global group has no quorum; see `meridian admin status`";
            return Err(AdminError::Unavailable(text.into()));
        }
        let raised = async {
            let stored = state.members().map(|node| self.store_feature_level_at(node, level));
            join_all(stored).await.into_iter().collect::<Result<(), String>>()?;
            let done = self.control.global(&raise_command(&state, level)).await;
            admin_result(done).map_err(|error| error.to_string())
        };
        raised.await.map_err(|reason| {
            AdminError::Unavailable(format!(
                "{reason}; some nodes can no longer be rolled back, and complete the finalization once all nodes respond; \
                 run `meridian admin upgrade finalize` again to confirm it"
            ))
        })?;
        tracing::info!(%level, "the upgrade is finalized");
        Ok(result)
    }

    /// The version of every member, or `None` for a member that does not respond.
    pub async fn versions(&self, state: &GlobalState) -> BTreeMap<NodeId, Option<NodeVersion>> {
        let members: Vec<NodeId> = state.members().collect();
        let versions = join_all(members.iter().map(|node| self.version_of(*node))).await;
        members.into_iter().zip(versions).collect()
    }

    async fn version_of(&self, node: NodeId) -> Option<NodeVersion> {
        if node == self.id {
            return Some(own_version());
        }
        if !is_alive(&self.peers, node) {
            return None;
        }
        let request = Bytes::from(encode(&ControlRequest::Version));
        let response = self.peers.call(node, Kind::Control, request, VERSION_TIMEOUT).await.ok()?;
        match decode(&response) {
            Ok(ControlResponse::Version(version)) => Some(version),
            Ok(_) | Err(_) => None,
        }
    }

    async fn store_feature_level_at(
        &self,
        node: NodeId,
        level: FeatureLevel,
    ) -> Result<(), String> {
        let stored = if node == self.id {
            store_feature_level(&self.groups.node, level)
        } else {
            let request = Bytes::from(encode(&ControlRequest::StoreFeatureLevel(level)));
            let response = self.peers.call(node, Kind::Control, request, STORE_TIMEOUT).await;
            response.map(drop).map_err(|error| error.to_string())
        };
        stored
            .map_err(|reason| format!("node {node} did not store feature level {level}: {reason}"))
    }
}

/// Stores `level`, so that only versions which support it can run as this node or connect to it, also after a restart.
pub fn store_feature_level(node: &NodeContext, level: FeatureLevel) -> Result<(), String> {
    if level > FeatureLevel::LATEST {
        return Err(format!("version {} does not support it", own_version().version));
    }
    node.identity_file.raise_feature_level(level).map_err(|error| error.to_string())?;
    refuse_older_peers(node.peers.identity(), &node.identity_file);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_unreachable_nodes_prevent_finalizing() {
        let old = NodeVersion { version: "0.6.0".into(), feature_level_max: FeatureLevel::FLOOR };
        let versions = [(1, Some(own_version())), (2, Some(old)), (3, None)];
        let versions = versions.map(|(node, version)| (NodeId(node), version)).into();
        let [old, down] = &obstacles(&versions, FeatureLevel::LATEST)[..] else { panic!("two") };
        assert_eq!(old, "node 2 runs version 0.6.0: upgrade it");
        assert!(down.contains("node remove 3"), "{down}");
    }
}
