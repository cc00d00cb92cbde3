//! Replaces a global group that lost its majority together with a region, using the remaining
//! nodes.
//!
//! # Invariants
//!
//! - No group is created while a node of the lost region responds, unless that region has created
//!   its own.
//! - No group is created while a member refuses the handshake for its version. It may be serving in the old group.
//! - The new group replaces every group that a node of this region has entered. A majority of the
//!   nodes is queried, and is notified before the node that bootstraps the group.
//!
//! Tested by `cluster_tests/regions/two_regions.rs` of `meridian-node`.

use crate::control_groups::global_group::GlobalGroupReport;
use crate::legacy;
use crate::regions::state::RegionOperations;
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_base::{GlobalGroupId, GroupId, NodeId};
use meridian_control::global::RegionStatus;
use meridian_replica::errors::unavailable_error;
use meridian_replica::identity::GlobalGroup;
use meridian_replica::messages::control::{ControlRequest, encode};
use meridian_replica::messages::regions::{RegionsRequest, RegionsResponse};
use meridian_replication::regions::record;
use meridian_runtime as rt;
use meridian_transport::{CallError, Kind};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long the old group may take to elect a leader, if it can.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the new group may take to elect its first leader.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node may take to enter the new group.
const ENTER_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The nodes' reports about their global groups.
struct Survey {
    reports: BTreeMap<NodeId, GlobalGroupReport>,
    /// Nodes that refuse the request because they are still starting.
    starting: Vec<NodeId>,
}

fn names(nodes: impl IntoIterator<Item = NodeId>) -> String {
    nodes.into_iter().map(|node| node.to_string()).collect::<Vec<_>>().join(", ")
}

impl RegionOperations {
    /// Ensures that a global group with a majority exists although `region` is lost.
    pub async fn refound(&self, region: &str, force: bool) -> Result<(), AdminError> {
        record(&self.node.control.global_state(), region)?;
        if region == self.node.options.region {
            let text = format!(
                "{region} is the region of this node: send the request to a node of a surviving region"
            );
            return Err(AdminError::Invalid(text));
        }
        let survey = self.survey().await;
        let own = self.node.identity_file.global_group();
        let reports = survey.reports.values();
        if let Some(later) = reports.clone().find(|other| other.group.replaces(own.id())) {
            // This node missed an earlier run of the command.
            self.groups.enter_global_group(&later.group).await.map_err(unavailable_error)?;
        }
        let own = self.node.identity_file.global_group();
        let is_rival = |report: &GlobalGroupReport| {
            let other = &report.group;
            own.id() != other.id() && !own.replaces(other.id()) && !other.replaces(own.id())
        };
        let has_rival = reports.clone().any(is_rival);
        if !has_rival
            && (self.may_elect() || self.has_global_leader(&survey).await)
            && self.has_global_majority(ELECTION_TIMEOUT).await
        {
            return Ok(());
        }
        if self.resume_bootstrap(&own, &survey).await {
            return Ok(());
        }
        self.check_refounding(region, &survey, is_rival, force)?;
        let stays = |(node, report): &(&NodeId, &GlobalGroupReport)| {
            self.region_of(**node).as_deref() != Some(region) && !is_rival(report)
        };
        let staying: BTreeMap<_, _> = survey.reports.iter().filter(stays).collect();
        let newest =
            staying.iter().max_by_key(|(node, one)| (one.revision, ***node == self.node.id()));
        let founder = newest.map_or(self.node.id(), |(node, _)| **node);
        let replaced: Vec<GlobalGroup> = reports.map(|one| one.group.clone()).collect();
        let id = GroupId::Global(GlobalGroupId::later(rt::random()));
        let group =
            GlobalGroup::replacing(id, &replaced, founder, self.node.options.clock.now_ms());
        tracing::warn!(region, %founder, "recreating the global group without a lost region");
        let others = staying.keys().filter(|node| ***node != founder);
        let entered = join_all(others.map(|node| self.request_enter(**node, &group))).await;
        let entered: BTreeSet<NodeId> = entered.into_iter().flatten().chain([founder]).collect();
        self.check_majority_here(&entered)?;
        if self.request_enter(founder, &group).await.is_none() {
            let text = format!("node {founder} did not bootstrap the new global group: try again");
            return Err(AdminError::Unavailable(text));
        }
        if self.has_global_majority(BEGIN_TIMEOUT).await {
            return Ok(());
        }
        let limit = BEGIN_TIMEOUT.as_secs();
        let text = format!("the new global group has no leader after {limit} s: try again");
        Err(AdminError::Unavailable(text))
    }

    /// What the operator must repeat after [`Self::refound`]. A repeated command warns too, because the response to the
    /// first may have been an error.
    pub fn refounding_warning(&self, region: &str) -> Option<String> {
        let is_recreated = !self.node.identity_file.global_group().is_first();
        is_recreated.then(|| {
            format!(
                "recreating the global group discards the administrative changes that {own} had not received from \
                 {region}, including all that were made while {own} was down or cut off. Repeat any such change to \
                 users, access keys, backup plans, triggers, region states, or the replicas and settings of global \
                 tables. An access key that was deleted during that time is valid again",
                own = self.node.options.region
            )
        })
    }

    /// If the command was interrupted before the node that bootstraps this node's group had entered
    /// it, makes that node enter it now.
    async fn resume_bootstrap(&self, own: &GlobalGroup, survey: &Survey) -> bool {
        let is_founder = |(node, other): &(&NodeId, &GlobalGroupReport)| {
            own.is_founded_by(**node) && own.replaces(other.group.id())
        };
        let Some((founder, _)) = survey.reports.iter().find(is_founder) else { return false };
        self.request_enter(*founder, own).await.is_some()
            && self.has_global_majority(BEGIN_TIMEOUT).await
    }

    /// Whether the voters of the global group that this node knows are enough to elect a leader.
    fn may_elect(&self) -> bool {
        self.node.hosting.global().is_some_and(|group| {
            !group.status().voters.is_empty() && self.node.check_majority_reachable(&group).is_ok()
        })
    }

    /// Whether one of the nodes leads a global group, which this node may not know yet.
    async fn has_global_leader(&self, survey: &Survey) -> bool {
        let asked = survey.reports.keys();
        let asked = asked.map(|id| self.replication.ask_regions(*id, &RegionsRequest::GlobalIndex));
        join_all(asked)
            .await
            .iter()
            .any(|response| matches!(response, Ok(RegionsResponse::Index(_))))
    }

    fn region_of(&self, node: NodeId) -> Option<String> {
        self.node.control.global_state().nodes().get(&node).map(|known| known.region.clone())
    }

    async fn survey(&self) -> Survey {
        let state = self.node.control.global_state();
        let staying = state.nodes().iter().filter(|(_, known)| !known.state.is_removed());
        let asked = staying.map(|(id, _)| async { (*id, self.groups.ask_global_group(*id).await) });
        let mut survey = Survey { reports: BTreeMap::new(), starting: Vec::new() };
        for (id, response) in join_all(asked).await {
            match response {
                Ok(report) => drop(survey.reports.insert(id, report)),
                Err(CallError::Refused(_)) => survey.starting.push(id),
                Err(CallError::NotSent | CallError::Unknown) => {}
            }
        }
        survey
    }

    /// Refuses a replacement that could leave two working global groups.
    fn check_refounding(
        &self,
        region: &str,
        survey: &Survey,
        is_rival: impl Fn(&GlobalGroupReport) -> bool,
        force: bool,
    ) -> Result<(), AdminError> {
        if let Some(outdated) = legacy::describe_outdated_members(&self.node) {
            return Err(AdminError::Refused(format!(
                "the global group cannot be recreated while {outdated}: stop it"
            )));
        }
        if !survey.starting.is_empty() {
            return Err(AdminError::Refused(format!(
                "the global group cannot be recreated while nodes are still starting: wait for node {}",
                names(survey.starting.iter().copied())
            )));
        }
        let working = survey.reports.iter().filter(|(id, one)| {
            one.works && !is_rival(one) && self.region_of(**id).as_deref() != Some(region)
        });
        let working: Vec<NodeId> = working.map(|(id, _)| *id).collect();
        // If a rival group also works, the new group replaces both.
        if !working.is_empty() && !survey.reports.values().any(&is_rival) {
            return Err(AdminError::Refused(format!(
                "the global group has its majority, which node {} reaches and this one does not: \
                 run the command there without --without-majority, or repair the network between \
                 them",
                names(working)
            )));
        }
        let state = self.node.control.global_state();
        let responding = state.nodes_of(region).map(|(id, _)| id);
        let responding: Vec<NodeId> =
            responding.filter(|id| survey.reports.contains_key(id)).collect();
        // A node that was down while its region created a rival group can have entered either group.
        if !responding.is_empty() && !responding.iter().any(|id| is_rival(&survey.reports[id])) {
            return Err(AdminError::Refused(format!(
                "{region} still responds through node {}: restart its other nodes, which restores \
                 the majority, or stop all of its nodes",
                names(responding)
            )));
        }
        self.check_regions_are_known(region, survey)?;
        let is_silent = |name: &str| {
            let mut nodes = state.nodes_of(name).peekable();
            nodes.peek().is_some() && nodes.all(|(id, _)| !survey.reports.contains_key(&id))
        };
        let others = state.regions().iter().filter(|(name, other)| {
            *name != region && other.status != RegionStatus::Lost && is_silent(name)
        });
        let silent: Vec<&str> = others.map(|(name, _)| name.as_str()).collect();
        if !silent.is_empty() && !force {
            let silent = silent.join(", ");
            return Err(AdminError::Refused(format!(
                "{silent} does not respond either, and may form a majority with {region}. If it \
                 is also lost, add --force, and then mark it Lost as well"
            )));
        }
        self.check_majority_here(&survey.reports.keys().copied().collect())
    }

    /// Refuses if this node has missed the addition or the failback of a region other than the lost one. It would
    /// overlook that region, which may form a majority with the lost one.
    fn check_regions_are_known(&self, lost: &str, survey: &Survey) -> Result<(), AdminError> {
        let Some(own) = survey.reports.get(&self.node.id()) else { return Ok(()) };
        for (node, other) in &survey.reports {
            let is_newer = other.group.id() == own.group.id() && other.revision > own.revision;
            let missed = other.regions.difference(&own.regions).find(|name| *name != lost);
            if is_newer && let Some(missed) = missed {
                return Err(AdminError::Refused(format!(
                    "this node has missed the addition or the failback of {missed}, which node {node} knows: send \
                     the command to node {node} with --endpoint"
                )));
            }
        }
        Ok(())
    }

    /// Any two majorities of this region share a node, which knows the groups that were created
    /// earlier.
    fn check_majority_here(&self, nodes: &BTreeSet<NodeId>) -> Result<(), AdminError> {
        let state = self.node.control.global_state();
        let own: Vec<NodeId> =
            state.nodes_of(&self.node.options.region).map(|(id, _)| id).collect();
        let missing: Vec<NodeId> = own.iter().copied().filter(|id| !nodes.contains(id)).collect();
        if missing.len() * 2 < own.len() {
            return Ok(());
        }
        Err(AdminError::Unavailable(format!(
            "a majority of the nodes of {} is required, and node {} did not respond: start them, \
             and try again",
            self.node.options.region,
            names(missing)
        )))
    }

    /// Makes a node enter a global group, and returns the node's id if it did.
    async fn request_enter(&self, node: NodeId, group: &GlobalGroup) -> Option<NodeId> {
        let entered = if node == self.node.id() {
            self.groups.enter_global_group(group).await
        } else {
            let message = Bytes::from(encode(&ControlRequest::EnterGlobalGroup(group.clone())));
            let response = self.node.peers.call(node, Kind::Control, message, ENTER_TIMEOUT).await;
            response.map(drop).map_err(|error| error.to_string())
        };
        if let Err(error) = &entered {
            tracing::warn!(%node, why = error, "a node did not join the new global group");
        }
        entered.ok().map(|()| node)
    }

    /// Whether the global group has a leader with a majority, or elects one within `timeout`.
    async fn has_global_majority(&self, timeout: Duration) -> bool {
        let deadline = rt::now() + timeout;
        loop {
            if self.replication.confirm_global().await
                && !self.node.control.global_state().is_predecessor()
            {
                return true;
            }
            if rt::now() >= deadline {
                return false;
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }
}
