//! Brings a cluster from below [`FeatureLevel::FLOOR`] up to it. All other code assumes the floor.
//!
//! A node of such a cluster waits at a [`Gate`]: it runs only its control groups, until they have raised the level.
//!
//! # Invariants
//!
//! - A data directory below the floor is not changed without the operator's consent, so its old release can still run it.
//! - An empty directory never stores a bootstrap record below the floor, so it never needs that consent.
//! - A node whose directory is below the floor accepts only peers that support level 6, and proposes that level only
//!   as the leader. So a majority that supports the level commits it. Level 5 would admit nodes of 0.6.0, which ignore
//!   the hold on old backups.
//! - A node serves no client while its global state is below the floor.
//!
//! Tested below, and with the data directories of old releases.

use crate::protocols::{LEVEL_6, refuse_older_peers};
use meridian_admin::backend::AdminError;
use meridian_control::feature_level::FeatureLevel;
use meridian_control::global::Command;
use meridian_replica::context::NodeContext;
use meridian_replica::errors::admin_result;
use meridian_replica::identity::{Bootstrap, IdentityFile};
use meridian_runtime as rt;
use meridian_transport::{Identity, PROTOCOL_OF_LEVEL_6};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long an operator's command waits for the raise.
const RAISE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between attempts to store the level.
const STORE_INTERVAL: Duration = Duration::from_secs(1);

/// A data directory is below the floor, and the operator has not agreed to raise it.
#[derive(Debug, thiserror::Error)]
#[error(
    "the data directory is at feature level {level}, and this release needs level {floor}. Nothing was changed. \
     There are two ways to continue. Either return this node to its previous release, upgrade the cluster to 0.6.0, \
     run `meridian admin upgrade finalize`, and then upgrade to this release node by node. Or stop every node of \
     every region, set `upgrade_without_rollback = true` on all of them, and start them with this release, which \
     cannot be undone",
    floor = FeatureLevel::FLOOR
)]
pub struct ConsentRequired {
    pub level: FeatureLevel,
}

fn is_below_floor(file: &IdentityFile) -> bool {
    file.cluster().is_some() && file.feature_level() < FeatureLevel::FLOOR
}

/// Call before anything in the data directory is written.
pub fn check_consent(file: &IdentityFile, has_consent: bool) -> Result<(), ConsentRequired> {
    if is_below_floor(file) && !has_consent {
        return Err(ConsentRequired { level: file.feature_level() });
    }
    Ok(())
}

/// Call before the node connects to any peer.
pub fn restrict_peers(identity: &Identity, file: &IdentityFile) {
    if is_below_floor(file) {
        identity.require_protocol(PROTOCOL_OF_LEVEL_6);
    }
}

/// Refuses to make an empty directory a member of a cluster below the floor.
pub(crate) fn check_bootstrap(file: &IdentityFile, bootstrap: &Bootstrap) -> Result<(), String> {
    let level = bootstrap.feature_level;
    if file.cluster().is_some() || level >= FeatureLevel::FLOOR {
        return Ok(());
    }
    Err(format!(
        "the cluster is at feature level {level}, and the release of the new node needs level {}: run 0.6.0 on that \
         node. Alternatively, remove it with `meridian admin node remove`, because the cluster may already count it \
         as a member, run `meridian admin upgrade finalize` with 0.6.0, and add it again under a new node_id",
        FeatureLevel::FLOOR
    ))
}

/// Names the members that are running, but with a release that cannot connect to this node, if there are any.
pub(crate) fn describe_outdated_members(node: &NodeContext) -> Option<String> {
    let state = node.control.global_state();
    let outdated = state.members().filter(|id| node.peers.is_outdated(*id));
    let names: Vec<String> = outdated.map(|id| id.to_string()).collect();
    (!names.is_empty()).then(|| format!("node {} still runs an older release", names.join(", ")))
}

/// Raises a confirmed global state that is below the floor, without waiting for absent members.
///
/// A node that has stored the floor or more proposes its stored level, which all members once confirmed. Its global
/// state is lower after an interrupted finalization, or in a global group that replaced a finalized one.
pub(crate) async fn raise(node: &NodeContext) -> Result<(), AdminError> {
    let state = node.control.global_state();
    if state.is_supported() {
        return Ok(());
    }
    let mut level = node.identity_file.feature_level();
    if level < FeatureLevel::FLOOR {
        if node.hosting.global().is_none_or(|group| group.leader_term().is_none()) {
            return Ok(());
        }
        level = LEVEL_6;
    }
    let command = Command::RaiseFeatureLevel { level, confirmed: state.members().collect() };
    admin_result(node.control.global(&command).await)?;
    tracing::info!(from = %state.feature_level(), %level, "raised the cluster's feature level");
    Ok(())
}

/// Holds back a node's partitions, client service and most of its tasks until its cluster has reached the floor.
pub struct Gate {
    node: Arc<NodeContext>,
    is_closed: AtomicBool,
}

impl Gate {
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        let is_closed = AtomicBool::new(is_below_floor(&node.identity_file));
        Gate { node, is_closed }
    }

    /// Closes the gate if the global state is below the floor although the directory is not, as after an interrupted
    /// finalization. Call when the control groups have replayed their logs, and before the tasks start.
    pub fn close_if_state_is_old(&self) {
        let state = self.node.control.global_state();
        // Every global state begins below the floor, but a new cluster leaves it before it registers a node.
        if !state.is_supported() && !state.nodes().is_empty() {
            self.is_closed.store(true, Ordering::Release);
        }
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// What the node waits for, if the feature level keeps it from serving. This can also apply after the gate has
    /// opened, while the node replays old entries or after its global group was replaced.
    pub fn waiting_reason(&self) -> Option<String> {
        let control = &self.node.control;
        let state = control.global_state();
        if !self.is_closed() && (state.is_supported() || !control.has_states()) {
            return None;
        }
        if state.is_supported() {
            return Some("the node is storing the cluster's new feature level".to_owned());
        }
        let advice = match describe_outdated_members(&self.node) {
            Some(outdated) => format!(
                "{outdated}: stop it, and start it with this one and `upgrade_without_rollback = true`"
            ),
            None => "stop every node that runs an older release, and start it with this one and \
                     `upgrade_without_rollback = true`. If the majority is permanently lost, run `meridian admin \
                     region fail REGION --without-majority` or `meridian recover --lost-peer`"
                .to_owned(),
        };
        Some(format!(
            "the node is waiting for the global group to raise the cluster from feature level {}, which needs a \
             majority of that group: {advice}",
            state.feature_level()
        ))
    }

    /// Waits until the node has applied the raise, stores the level, and opens the gate. Can be cancelled.
    pub async fn pass(&self) {
        let node = &self.node;
        tracing::info!("the node will serve once the cluster's feature level has been raised");
        loop {
            let state = node.control.global_state();
            if !state.is_supported() {
                rt::sleep(POLL_INTERVAL).await;
                continue;
            }
            let Err(error) = node.identity_file.raise_feature_level(state.feature_level()) else {
                break;
            };
            tracing::warn!(%error, "cannot store the cluster's feature level; retrying");
            rt::sleep(STORE_INTERVAL).await;
        }
        refuse_older_peers(node.peers.identity(), &node.identity_file);
        self.is_closed.store(false, Ordering::Release);
        let level = node.identity_file.feature_level();
        tracing::info!(%level, "the feature level is raised; starting the node's partitions");
    }

    /// Waits briefly for the raise, for an operator's command.
    pub async fn await_raise(&self) -> Result<(), AdminError> {
        let deadline = rt::now() + RAISE_TIMEOUT;
        while let Some(reason) = self.waiting_reason() {
            if rt::now() >= deadline {
                return Err(AdminError::Unavailable(reason));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::NodeId;
    use meridian_replica::options::DataDir;
    use std::collections::BTreeMap;

    fn empty_directory() -> IdentityFile {
        IdentityFile::open(&DataDir::Memory, NodeId(1), "eu").unwrap()
    }

    fn bootstrap_at(level: u32) -> Bootstrap {
        Bootstrap {
            cluster: 7,
            regions: vec!["eu".to_owned()],
            nodes: BTreeMap::new(),
            global_voters: vec![1],
            region_voters: BTreeMap::new(),
            at_ms: 1,
            joined: false,
            founds_region: false,
            feature_level: FeatureLevel(level),
            directories: BTreeMap::new(),
        }
    }

    #[test]
    fn only_a_member_below_the_floor_needs_consent() {
        let file = empty_directory();
        assert!(check_consent(&file, false).is_ok());
        file.store_bootstrap(&bootstrap_at(4)).unwrap();
        let text = check_consent(&file, false).unwrap_err().to_string();
        assert!(text.contains("finalize") && text.contains("upgrade_without_rollback"), "{text}");
        assert!(check_consent(&file, true).is_ok());
        file.raise_feature_level(FeatureLevel::FLOOR).unwrap();
        assert!(check_consent(&file, false).is_ok());
    }

    #[test]
    fn an_empty_directory_joins_no_cluster_below_the_floor() {
        let file = empty_directory();
        let text = check_bootstrap(&file, &bootstrap_at(4)).unwrap_err();
        assert!(text.contains("run 0.6.0") && text.contains("node remove"), "{text}");
        assert!(check_bootstrap(&file, &bootstrap_at(5)).is_ok());
        file.store_bootstrap(&bootstrap_at(4)).unwrap();
        assert!(check_bootstrap(&file, &bootstrap_at(4)).is_ok());
    }
}
