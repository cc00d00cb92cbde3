//! Tracks which global group this node belongs to, and moves the node to a group that replaces it.
//!
//! # Invariants
//!
//! - A node belongs to one global group, and leaves it only for a group that replaces it.
//! - The old group's state remains readable until the new group has a state.
//!
//! Tested by `cluster_tests/regions/two_regions.rs` of `meridian-node`.

use crate::control_groups::open::ControlGroups;
use bytes::Bytes;
use meridian_base::{GroupId, NodeId};
use meridian_control::global::{GlobalState, RegionStatus};
use meridian_replica::control::control_machine::{ControlMachine, delete_state};
use meridian_replica::identity::GlobalGroup;
use meridian_replica::messages::control::{ControlRequest, ControlResponse, decode, encode};
use meridian_runtime as rt;
use meridian_transport::{CallError, Kind};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a node may take to report its global group.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the node waits for confirmation that the group works.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// The advice to an operator whose group has no majority.
pub(crate) const RECOVER: &str = "start the missing nodes with their data. Empty data directories cannot replace a majority; if \
                       the data is gone, see docs/operations/lost-node.md";

/// A node's report about its global group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GlobalGroupReport {
    pub group: GlobalGroup,
    /// The revision of the node's global state.
    pub revision: u64,
    /// Whether the group has a leader with a majority, which the node reaches.
    pub works: bool,
    /// The regions that are not Lost in the node's global state.
    pub regions: BTreeSet<String>,
}

impl ControlGroups {
    /// Enters a global group. On success, the node has permanently left its previous group.
    ///
    /// # Errors
    ///
    /// The group does not replace the node's own, or cannot be opened.
    pub async fn enter_global_group(&self, next: &GlobalGroup) -> Result<(), String> {
        let _entering = self.entering.lock().await;
        let own = self.node.identity_file.global_group();
        if own.id() == next.id() {
            return Ok(());
        }
        if !next.replaces(own.id()) && !self.is_in_unstarted_group(&own, next) {
            return Err("the new global group does not replace this node's global group".into());
        }
        if self.unopened.lock().expect("the lock is not poisoned").is_some() {
            return Err("this node has not opened its groups yet".into());
        }
        let state = self.node.control.global_state().for_successor();
        // A founder without a state has lost its disk, and may have bootstrapped the group before.
        let next = &if state.cluster().is_some() {
            next.clone()
        } else {
            next.for_joining_node(self.node.id())
        };
        let id = next.id();
        let engine = Arc::clone(&self.node.engine);
        let shown = Arc::clone(&self.global_state_sender);
        let machine = rt::blocking(move || ControlMachine::begin(id, engine, state, shown)).await;
        let machine = machine.map_err(|error| error.to_string())?;
        self.node.identity_file.enter_global_group(next).map_err(|error| error.to_string())?;
        if let Some(previous) = self.node.hosting.take_global() {
            previous.shutdown().await;
        }
        machine.publish_state();
        self.open_global_group(Box::new(machine)).await.map_err(|error| error.to_string())?;
        self.rivals.lock().expect("the lock is not poisoned").clear();
        self.forget_replaced_groups().await;
        tracing::warn!("the global group lost its majority and was replaced; joined its successor");
        Ok(())
    }

    /// Whether this node entered a group that never started, because the command to bootstrap it
    /// was interrupted, before `next` replaced their common predecessor.
    fn is_in_unstarted_group(&self, own: &GlobalGroup, next: &GlobalGroup) -> bool {
        !own.is_founded_by(self.node.id())
            && self.node.control.global_state().is_predecessor()
            && own.replaced().any(|before| next.replaces(before))
    }

    /// Deletes this node's state and log of the global groups that were replaced.
    pub(crate) async fn forget_replaced_groups(&self) {
        for id in self.node.identity_file.global_group().replaced() {
            if !self.node.log.has_group(id.to_u64()) {
                continue;
            }
            let deleted =
                delete_state(id, self.node.engine.as_ref()).map_err(|error| error.to_string());
            let forgotten = match deleted {
                Ok(()) => self.node.log.forget(id.to_u64()).await.map_err(|e| e.to_string()),
                failed => failed,
            };
            if let Err(error) = forgotten {
                tracing::warn!(
                    why = error,
                    "cannot delete a replaced global group; it will be deleted at the next start"
                );
            }
        }
    }

    /// Handles a message for a group that has no replica here. If that is another global group, returns the refusal for
    /// the sender. If the node should enter that group, it does so in the background, and the sender retries.
    pub fn handle_foreign_global_group(
        self: &Arc<Self>,
        from: NodeId,
        id: GroupId,
    ) -> Option<&'static str> {
        let own = self.node.identity_file.global_group();
        if !matches!(id, GroupId::Global(_)) || own.id() == id {
            return None;
        }
        if own.replaces(id) {
            return Some("this global group lost its majority, and was replaced");
        }
        let node = Arc::clone(self);
        rt::spawn(async move { node.consider_global_group(from, id).await });
        Some(
            "this node belongs to another global group, and is checking whether that group was \
             replaced",
        )
    }

    pub async fn consider_global_group(&self, from: NodeId, id: GroupId) {
        let Some(other_group) = self.find_global_group(from, id).await else { return };
        let own = self.node.identity_file.global_group();
        // Another message may have made this node enter that group, or its successor, meanwhile.
        if own.id() == id || own.replaces(id) {
            return;
        }
        let state = self.node.control.global_state();
        let is_region_peer =
            state.nodes().get(&from).is_some_and(|known| known.region == self.node.options.region);
        if other_group.replaces(own.id())
            || is_region_peer && self.is_in_unstarted_group(&own, &other_group)
        {
            // The group is running. A founder that has lost its disk must not bootstrap it a second time.
            if let Err(error) =
                self.enter_global_group(&other_group.for_joining_node(self.node.id())).await
            {
                tracing::warn!(
                    why = error,
                    "the global group was replaced, but this node cannot join its successor"
                );
            }
            return;
        }
        let Some(region) = state.nodes().get(&from).map(|known| known.region.clone()) else {
            return;
        };
        if self.rivals.lock().expect("the lock is not poisoned").insert(region.clone()) {
            tracing::error!(
                event = "rival_global_group",
                region,
                "this region and another have each created a global group without the other: run \
                 `region fail OTHER --without-majority` in the region whose record of tables and \
                 regions you want to keep"
            );
        }
    }

    /// Asks the sender of a message to describe the global group `id`, and then the other nodes until one does.
    async fn find_global_group(&self, from: NodeId, id: GroupId) -> Option<GlobalGroup> {
        let state = self.node.control.global_state();
        let others = state.nodes().keys().copied().filter(|other| *other != from);
        for node in std::iter::once(from).chain(others) {
            match self.ask_global_group(node).await {
                Ok(report) if report.group.id() == id => return Some(report.group),
                Ok(_) | Err(_) => {}
            }
        }
        None
    }

    /// This node's report about its global group.
    pub async fn global_group_report(&self) -> GlobalGroupReport {
        let works = rt::timeout(CONFIRM_TIMEOUT, self.replication.confirm_global()).await;
        let state = self.node.control.global_state();
        let works = works.unwrap_or(false) && !state.is_predecessor();
        let group = self.node.identity_file.global_group();
        let remaining = state.regions().iter().filter(|(_, it)| it.status != RegionStatus::Lost);
        let regions = remaining.map(|(name, _)| name.clone()).collect();
        GlobalGroupReport { group, revision: state.revision(), works, regions }
    }

    /// Asks a node about its global group.
    pub(crate) async fn ask_global_group(
        &self,
        node: NodeId,
    ) -> Result<GlobalGroupReport, CallError> {
        if node == self.node.id() {
            return Ok(self.global_group_report().await);
        }
        let message = Bytes::from(encode(&ControlRequest::GlobalGroup));
        let response = self.node.peers.call(node, Kind::Control, message, REQUEST_TIMEOUT).await?;
        match decode(&response) {
            Ok(ControlResponse::GlobalGroup { group, revision, works, regions }) => {
                Ok(GlobalGroupReport { group, revision, works, regions })
            }
            Ok(_) | Err(_) => Err(CallError::Unknown),
        }
    }

    pub(crate) async fn confirmed_global(&self) -> Result<Arc<GlobalState>, String> {
        if !self.global_group_report().await.works {
            return Err(format!("the global group has no quorum: {RECOVER}"));
        }
        Ok(self.node.control.global_state())
    }

    /// As [`Self::confirmed_global`], for an operator's command, which nothing retries.
    pub(crate) async fn await_confirmed_global(&self) -> Result<Arc<GlobalState>, String> {
        // After a timeout, the confirmation reports the error.
        let _ = self.replication.await_global_quorum().await;
        self.confirmed_global().await
    }
}
