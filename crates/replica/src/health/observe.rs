//! Collects the status that the nodes of a region report about themselves and the groups that they
//! lead.

use crate::context::NodeContext;
use crate::health::disk_space::DiskFault;
use crate::health::failing_tasks::{self, TaskFindings};
use crate::messages::control::{
    ControlRequest, ControlResponse, LearnerProgress, Observation, TaskFailure, decode, encode,
};
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_base::PartitionId;
use meridian_base::{GroupId, LogIndex, NodeId, TableId, boxed};
use meridian_control::planner::Span;
use meridian_control::planner::{Limits, Observed, Progress};
use meridian_raft::{Group, GroupStatus};
use meridian_transport::{Kind, LinkState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a node may take to report its groups.
const OBSERVE_TIMEOUT: Duration = Duration::from_millis(500);
/// Entries by which a member that is caught up may lag.
const CAUGHT_UP_ENTRIES: u64 = 256;

/// The planner's limits, with this node's settings.
pub fn planner_limits(node: &NodeContext) -> Limits {
    Limits { dead_ms_min: node.options.repair_delay_ms, ..Limits::default() }
}

/// For how long each known node has been unreachable, ms.
pub fn silent_ms(node: &NodeContext) -> BTreeMap<NodeId, u64> {
    let links = node.peers.links();
    let known = links.into_iter().filter_map(|(id, link)| Some((id, unreachable_ms(&link)?)));
    known.chain([(node.id(), 0)]).collect()
}

/// How long a node has been unreachable. If this process has never heard from the node, or the node refuses its
/// handshakes, that is the time without a session. Returns `None` while that time is too short to be conclusive, so
/// that such a node never counts as live.
fn unreachable_ms(link: &LinkState) -> Option<u64> {
    let ms = u64::try_from(link.silent.max(link.disconnected)?.as_millis()).unwrap_or(u64::MAX);
    (link.silent.is_some() || ms > Limits::default().live_ms_max).then_some(ms)
}

/// The members whose logs are close to the leader's.
pub fn caught_up_members(status: &GroupStatus) -> impl Iterator<Item = NodeId> {
    let last = status.last.map_or(0, |index| index.0);
    let is_close = move |index: &LogIndex| index.0.saturating_add(CAUGHT_UP_ENTRIES) >= last;
    status.matched.iter().filter(move |(_, index)| is_close(index)).map(|(node, _)| *node)
}

/// The report about a group that this node leads. Returns `None` while another leader could still undo a change of
/// members.
pub fn observe(group: GroupId, status: &GroupStatus) -> Option<Observation> {
    let term = status.leader_term.filter(|_| status.is_membership_applied)?;
    let moving = status.learners.iter().filter(|_| matches!(group, GroupId::Partition(_)));
    let progress = moving.map(|node| LearnerProgress {
        node: node.0,
        matched: status.matched.get(node).map(|index| index.0),
        is_receiving_snapshot: status.receiving_snapshot.contains(node),
    });
    Some(Observation {
        group: group.to_u64(),
        term,
        configs: status.configs.iter().map(|c| c.iter().map(|n| n.0).collect()).collect(),
        learners: status.learners.iter().map(|n| n.0).collect(),
        caught_up: caught_up_members(status).map(|node| node.0).collect(),
        applied: status.applied.map_or(0, |index| index.0),
        progress: progress.collect(),
        bytes: None,
        requests_per_s: None,
    })
}

/// The groups about which a node is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    All,
    /// The groups that are not sleeping.
    Awake,
    /// The awake partitions of which this node is a member, and the control groups.
    SharedWith(NodeId),
    Some(Vec<GroupId>),
}

/// This node's report about itself and the groups that it leads.
pub fn local_report(node: &NodeContext, scope: &Scope) -> ControlResponse {
    let known = match scope {
        Scope::All => node.hosting.led_groups(),
        Scope::Awake => node.hosting.led_awake_groups(),
        Scope::SharedWith(member) => {
            let is_shared = |group: &Group| {
                group.leader_term().is_some()
                    && (group.has_member(*member) || !matches!(group.id(), GroupId::Partition(_)))
            };
            node.hosting.map_groups(|group| is_shared(group).then(|| (group.id(), group.status())))
        }
        Scope::Some(groups) => {
            groups.iter().filter_map(|id| Some((*id, node.hosting.status(*id)?))).collect()
        }
    };
    let led = known.iter().filter_map(|(id, status)| {
        let mut observation = observe(*id, status)?;
        // Health checks need only the progress of the groups.
        if let GroupId::Partition(id) = *id
            && matches!(scope, Scope::All | Scope::Some(_))
        {
            let is_asleep = node.hosting.sleeping_partition(id).is_some();
            observation.bytes = node.hosting.contents(id).map(|contents| contents.bytes());
            observation.requests_per_s =
                if is_asleep { Some(0) } else { node.request_rates.of(id) };
        }
        Some(observation)
    });
    let silent = silent_ms(node).into_iter().map(|(id, ms)| (id.0, ms)).collect();
    let wrong_clock = node.clock.is_wrong();
    // This flag keeps replicas and leaderships off a node.
    let short_of_room = node.disk_space.is_short() || wrong_clock;
    let trimmed_streams = node.disk_space.early_trims().iter().map(|table| table.0).collect();
    let tasks =
        if *scope == Scope::All { failing_tasks::find(node) } else { TaskFindings::default() };
    let exhausted_resource = *node.exhausted_resource.borrow();
    ControlResponse::Observed {
        groups: led.collect(),
        silent_ms: silent,
        short_of_room,
        wrong_clock,
        room_bytes: node.disk_space.spare_bytes(),
        trimmed_streams,
        has_no_cluster: node.identity_file.cluster().is_none(),
        archive_failure: tasks.archive_failure,
        task_failures: tasks.failures,
        exhausted_resource: exhausted_resource.map(str::to_owned),
        disk_fault: node.disk_space.fault(),
        is_intact: is_intact(node),
    }
}

/// Whether another node can rely on this node's replicas.
fn is_intact(node: &NodeContext) -> bool {
    node.engine.read_failure().is_none()
        && node.engine.damage().is_none()
        && node.disk_space.fault() != Some(DiskFault::Lost)
        && node.replica_health.has_caught_up()
        && node.replica_health.lagging_replica_count() == 0
}

pub fn to_observed(leader: NodeId, report: Observation) -> Observed {
    let mut caught_up: BTreeSet<NodeId> = report.caught_up.into_iter().map(NodeId).collect();
    caught_up.insert(leader);
    let progress = report.progress.into_iter().map(|learner| {
        let LearnerProgress { node, matched, is_receiving_snapshot } = learner;
        (NodeId(node), Progress { matched: matched.map(LogIndex), is_receiving_snapshot })
    });
    Observed {
        leader,
        configs: report.configs.into_iter().map(|c| c.into_iter().map(NodeId).collect()).collect(),
        learners: report.learners.into_iter().map(NodeId).collect(),
        caught_up,
        progress: progress.collect(),
        bytes: report.bytes,
        requests_per_s: report.requests_per_s,
        span: None,
    }
}

/// The combined reports of the nodes of a region.
#[derive(Debug, Default)]
pub struct RegionObservation {
    /// For each group, the leader's term and report.
    pub groups: BTreeMap<GroupId, (u64, Observed)>,
    /// Nodes that are short of disk, or whose clock is wrong.
    pub held_back: BTreeSet<NodeId>,
    /// Nodes whose clock is wrong.
    pub wrong_clocks: BTreeSet<NodeId>,
    /// Nodes whose addition is not complete, or whose data directory was emptied.
    pub without_cluster: BTreeSet<NodeId>,
    /// The nodes that responded, with their free space above `disk_free_bytes_min` if they report it.
    pub spare_bytes: BTreeMap<NodeId, Option<u64>>,
    /// Tables whose streams were recently trimmed for lack of disk space.
    pub trimmed_streams: BTreeSet<TableId>,
    /// Why nodes cannot archive or back up.
    pub archive_failures: BTreeMap<NodeId, String>,
    pub disk_faults: BTreeMap<NodeId, DiskFault>,
    pub task_failures: Vec<(NodeId, TaskFailure)>,
    /// What the client listeners of nodes have run out of.
    pub exhausted_resources: BTreeMap<NodeId, String>,
}

/// The report of each node of the region. Nodes that do not respond are omitted.
#[boxed]
pub async fn request_region_reports(
    node: &NodeContext,
    scope: &Scope,
) -> Vec<(NodeId, ControlResponse)> {
    let state = node.control.region_state();
    let members = state.nodes().iter().filter(|(_, known)| !known.state.is_removed());
    let asked =
        members.map(|(id, _)| async move { Some((*id, request_report(node, *id, scope).await?)) });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Collects and combines the reports of the leaders of the groups in `scope`.
#[boxed]
pub async fn observe_region(node: &NodeContext, scope: &Scope) -> RegionObservation {
    let mut seen = RegionObservation::default();
    let (local_reports, remote_reports) =
        futures_util::join!(request_region_reports(node, scope), ask_other_regions(node, scope));
    for (leader, groups) in remote_reports {
        seen.note(leader, groups);
    }
    for (leader, response) in local_reports {
        let ControlResponse::Observed {
            groups,
            short_of_room,
            wrong_clock,
            room_bytes,
            trimmed_streams,
            has_no_cluster,
            archive_failure,
            disk_fault,
            task_failures,
            exhausted_resource,
            ..
        } = response
        else {
            continue;
        };
        seen.spare_bytes.insert(leader, room_bytes);
        seen.trimmed_streams.extend(trimmed_streams.into_iter().map(TableId));
        seen.archive_failures.extend(archive_failure.map(|error| (leader, error)));
        seen.disk_faults.extend(disk_fault.map(|fault| (leader, fault)));
        seen.task_failures.extend(task_failures.into_iter().map(|failure| (leader, failure)));
        seen.exhausted_resources.extend(exhausted_resource.map(|resource| (leader, resource)));
        if short_of_room {
            seen.held_back.insert(leader);
        }
        if has_no_cluster {
            seen.without_cluster.insert(leader);
        }
        if wrong_clock {
            seen.wrong_clocks.insert(leader);
        }
        seen.note(leader, groups);
    }
    for (group, (_, observed)) in &mut seen.groups {
        if let GroupId::Partition(id) = group
            && node.control.region_state().is_strong(*id)
        {
            restrict_to_region(node, *id, observed);
        }
    }
    seen
}

impl RegionObservation {
    fn note(&mut self, leader: NodeId, groups: Vec<Observation>) {
        for observation in groups {
            let group = GroupId::from_u64(observation.group);
            let term = observation.term;
            // Two nodes may both believe that they lead. The later term wins.
            if self.groups.get(&group).is_none_or(|(known, _)| *known < term) {
                self.groups.insert(group, (term, to_observed(leader, observation)));
            }
        }
    }
}

/// Asks the live nodes of other regions which of this region's strong partitions they lead.
async fn ask_other_regions(node: &NodeContext, scope: &Scope) -> Vec<(NodeId, Vec<Observation>)> {
    let state = node.control.region_state();
    let global = node.control.global_state();
    let mut regions = BTreeSet::new();
    let mut groups = Vec::new();
    let mut round_trip_ms = 0;
    for table in state.tables().values() {
        let Some((strong, snapshot)) = table.strong().zip(table.global.as_ref()) else { continue };
        let ids = table.strong_partitions().map(GroupId::Partition);
        let is_asked = |id: &GroupId| match scope {
            Scope::All | Scope::Awake | Scope::SharedWith(_) => true,
            Scope::Some(groups) => groups.contains(id),
        };
        groups.extend(ids.filter(is_asked).map(GroupId::to_u64));
        regions.extend(snapshot.statuses().map(|(region, _)| region));
        round_trip_ms = round_trip_ms.max(strong.round_trip_ms);
    }
    if groups.is_empty() {
        return Vec::new();
    }
    regions.remove(state.name());
    let message = &Bytes::from(encode(&ControlRequest::ObserveSome { groups }));
    let timeout = OBSERVE_TIMEOUT + Duration::from_millis(round_trip_ms);
    let others = regions.into_iter().flat_map(|region| global.nodes_of(region)).map(|(id, _)| id);
    let others: Vec<NodeId> = others.filter(|id| node.is_alive(*id)).collect();
    let asked = others.into_iter().map(|other| async move {
        let response =
            node.peers.call(other, Kind::Control, message.clone(), timeout).await.ok()?;
        let ControlResponse::Observed { groups, .. } = decode(&response).ok()? else { return None };
        Some((other, groups))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Moves the members in other regions out of the report of a strong partition, so that the planner cannot touch them.
fn restrict_to_region(node: &NodeContext, id: PartitionId, observed: &mut Observed) {
    let state = node.control.region_state();
    let table = state.partitions().get(&id).and_then(|record| state.table_by_id(record.table));
    let Some((strong, snapshot)) = table.and_then(|it| it.strong().zip(it.global.as_ref())) else {
        return;
    };
    let is_local = |member: &NodeId| state.nodes().contains_key(member);
    let foreign_voters: BTreeSet<NodeId> =
        observed.voters().into_iter().filter(|voter| !is_local(voter)).collect();
    observed.configs.iter_mut().for_each(|voters| voters.retain(is_local));
    observed.learners.retain(is_local);
    let global = node.control.global_state();
    let own = observed.voters().len();
    let voters_wanted = match strong.admits(state.name()) {
        true => global.voters_wanted_beside(snapshot, state.name(), own, &foreign_voters),
        false => 0,
    };
    observed.span = Some(Span { foreign_voters, voters_wanted });
}

/// The report of one node; `None` if it does not respond in time.
#[boxed]
pub async fn request_report(
    node: &NodeContext,
    other: NodeId,
    scope: &Scope,
) -> Option<ControlResponse> {
    if other == node.id() {
        return Some(local_report(node, scope));
    }
    let request = match scope {
        Scope::All => ControlRequest::Observe,
        Scope::SharedWith(_) => ControlRequest::ObserveShared,
        Scope::Awake => ControlRequest::ObserveAwake,
        Scope::Some(groups) => {
            let groups = groups.iter().map(|group| group.to_u64()).collect();
            ControlRequest::ObserveSome { groups }
        }
    };
    let is_same_region = node
        .control
        .global_state()
        .nodes()
        .get(&other)
        .is_none_or(|it| it.region == node.options.region);
    let timeout = if is_same_region { OBSERVE_TIMEOUT } else { 3 * OBSERVE_TIMEOUT };
    let message = Bytes::from(encode(&request));
    let called = node.peers.call(other, Kind::Control, message, timeout).await;
    called.ok().and_then(|bytes| decode(&bytes).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_a_session_is_unreachable_whether_or_not_it_was_heard() {
        let unreachable = |silent: Option<u64>, disconnected: Option<u64>| {
            let [silent, disconnected] =
                [silent, disconnected].map(|ms| ms.map(Duration::from_millis));
            unreachable_ms(&LinkState { silent, disconnected, ..LinkState::default() })
        };
        assert_eq!(unreachable(Some(300), None), Some(300));
        assert_eq!(unreachable(None, Some(100)), None, "a new link proves nothing");
        assert_eq!(unreachable(None, Some(400_000)), Some(400_000), "never heard");
        assert_eq!(unreachable(Some(300), Some(400_000)), Some(400_000), "refuses handshakes");
    }
}
