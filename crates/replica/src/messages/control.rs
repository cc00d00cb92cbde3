//! Control requests between nodes, about the cluster itself. They are encoded as a format byte
//! followed by JSON.

use crate::identity::{Bootstrap, BootstrapNode, GlobalGroup};
use crate::messages::comparison::{ComparisonRequest, ComparisonResponse};
use crate::messages::regions::{RegionsRequest, RegionsResponse};
use meridian_base::codec::DecodeError;
use meridian_control::feature_level::FeatureLevel;
use meridian_control::global::Claim;
use meridian_control::health::{NodeReport, RegionHealth};
use meridian_control::region::SplitOutcome;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const FORMAT: u8 = 1;

/// A request from one node to another about the cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ControlRequest {
    /// Asks the leader to split this partition.
    Split {
        partition: u64,
    },
    /// Asks the leader of a strong partition for the outcome of its splits so far.
    SplitOutcome {
        partition: u64,
    },
    /// Asks a seed for its identity, and states the sender's. `founder` is the sender's region, zone and addresses.
    Hello {
        node: u64,
        founder: BootstrapNode,
        /// The id of the sender's cluster, once it has one.
        #[serde(default)]
        cluster: Option<u64>,
    },
    /// Makes the receiver a member of the cluster with this bootstrap record.
    Found(Box<Bootstrap>),
    /// Asks the leader of a control group to propose a command.
    Propose {
        /// The encoded group id.
        group: u64,
        command: Vec<u8>,
    },
    /// Requests a report about the receiver and the groups that it leads.
    Observe,
    /// As `Observe`, for the groups with these encoded ids.
    ObserveSome {
        groups: Vec<u64>,
    },
    /// As `Observe`, for the groups that are awake.
    ObserveAwake,
    /// As `ObserveAwake`, for the groups that have the sender as a member, and for the region group.
    ObserveShared,
    /// Requests the progress of triggers and Kinesis destinations.
    Deliveries,
    /// Requests the marks of the partitions that the receiver leads or publishes.
    DeliveryMarks,
    /// Requests the progress of a table's Kinesis destination, which has this id, from the replicas that are proven to
    /// be current.
    KinesisProgress {
        table: u64,
        destination: u64,
    },
    /// Asks the leader of a group to change its members or its leader.
    Step(GroupStep),
    Regions(RegionsRequest),
    Comparison(ComparisonRequest),
    /// Requests a snapshot of a group, from which the sender rebuilds its replica.
    SendSnapshot {
        /// The encoded group id.
        group: u64,
    },
    /// Requests the last entry of a group that the receiver has applied.
    LastApplied {
        group: u64,
    },
    /// Asks whether the receiver leads this group with these voters. The response is `Done` if a majority confirms that.
    ConfirmVoters {
        group: u64,
        voters: BTreeSet<u64>,
    },
    /// Asks a learner in another region to confirm its record before it is promoted.
    ConfirmLearner {
        partition: u64,
    },
    /// Reports the sender's start counter, and requests what the receiver has recorded about the sender.
    Started {
        node: u64,
        start: u64,
        /// The start that produced the value.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
        /// Distinguishes this report from every other.
        tag: u64,
    },
    /// Asks which process responds to the receiver's calls to this node.
    FindProcess {
        node: u64,
    },
    /// Asks whether the sender, which has lost its log, may rejoin its groups. `loss` is the id of that loss.
    Return {
        node: u64,
        loss: u64,
    },
    /// Asks the receiver to put its replicas of these groups, which the sender leads, to sleep.
    Sleep {
        groups: Vec<SleepPoint>,
    },
    /// Asks the receiver to wake its replicas of these groups, which need a leader.
    Wake {
        groups: Vec<u64>,
    },
    /// Asks for the receiver's global group and the progress of its replica.
    GlobalGroup,
    /// Makes the receiver enter this global group, which replaces its current one.
    EnterGlobalGroup(GlobalGroup),
    /// The sender's report, for a node of its region.
    Health(Box<NodeReport>),
    /// Requests the health of the receiver's region.
    RegionHealth,
    /// Asks whether the receiver can decrypt the access keys.
    HasIdentityKey,
    /// Requests the node's version.
    Version,
    /// Makes the node refuse versions that do not support this level.
    StoreFeatureLevel(FeatureLevel),
    /// A process with `auto_join` and an empty data directory asks for its node id.
    Join {
        node: u64,
        founder: BootstrapNode,
        /// The claim's incarnation is 0 until the process has waited for the one that [`Admission::Vacant`] names.
        claim: Claim,
    },
    /// An order from the steward of a region to the leader of a strong partition.
    Steward {
        partition: u64,
        region: u16,
        order: StewardOrder,
    },
}

/// A request of a region's steward to the leader of a strong partition, called an order. Consumers are in their stored
/// form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StewardOrder {
    /// Only requests or renews the appointment as steward. The other orders do so implicitly.
    Claim,
    Start(Vec<u8>),
    Cursor(Vec<u8>, u64),
    Drop(Vec<u8>),
    CloseCommitTime,
    Checkpoint(Vec<u8>),
    /// Any replica may send this order, which does not appoint it as steward.
    LogCommitTime,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StewardResponse {
    /// The log index that the leader had applied afterwards.
    pub applied: u64,
    pub is_changed: bool,
    /// The closed commit time in ms, and its position.
    pub closed: Option<(u64, u64)>,
}

/// The progress of a trigger or a Kinesis destination, as one replica of a partition knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryProgress {
    pub table: String,
    pub name: String,
    pub partition: u64,
    /// The position of the checkpoint.
    pub position: u64,
    /// The number of changes after the checkpoint.
    pub backlog: u64,
    /// The age of the first change after the checkpoint.
    pub lag_ms: u64,
    pub discarded: u64,
    pub discarded_ms: u64,
    pub error: Option<String>,
}

/// How much of one partition a consumer has received.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryMark {
    pub table: u64,
    /// `None` for the Kinesis destination.
    pub trigger: Option<u64>,
    pub partition: u64,
    /// The change log up to `end` has the writes of all regions up to this time.
    pub complete_ms: Option<u64>,
    pub end: u64,
    /// The position of the checkpoint, once it has passed the partition's ancestors.
    pub position: Option<u64>,
    /// The number of changes after the checkpoint, if the consumer is paused or behind.
    pub backlog: u64,
    /// Set to the end of the backlog under a former name, once that is delivered.
    pub finished_ms: Option<u64>,
}

/// The response to `Join`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Admission {
    /// The id was new, and the node has been sent `Found`.
    Added,
    /// The id is known and no process responds under it. The next incarnation has this number.
    Vacant { incarnation: u64 },
    /// The claim to a later incarnation is committed.
    Granted { claim: Claim, invitation: Box<Bootstrap> },
}

/// A member of a cluster that connects to a process without a cluster, because it expects that process to be a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectingMember {
    pub node: u64,
    pub cluster: u64,
}

/// The release that a node runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeVersion {
    pub version: String,
    pub feature_level_max: FeatureLevel,
}

/// The state in which the leader of an idle group puts it to sleep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SleepPoint {
    /// The encoded group id.
    pub group: u64,
    pub term: u64,
    /// The last log index, which every member has applied.
    pub last: u64,
}

/// One change of a group's members or leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupStep {
    /// The encoded group id.
    pub group: u64,
    pub change: GroupChange,
    /// The voters in the planner's region from which a change of voters was derived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<BTreeSet<u64>>,
}

impl GroupStep {
    /// Fails if the step was derived from other voters, and might therefore drop one that was added since.
    pub fn check_voters(&self, current: &BTreeSet<meridian_base::NodeId>) -> Result<(), String> {
        let is_current = |before: &BTreeSet<u64>| current.iter().map(|it| &it.0).eq(before);
        match self.before.as_ref().is_none_or(is_current) {
            true => Ok(()),
            false => Err("the voters have changed since the step was planned".to_owned()),
        }
    }
}

/// The change that a [`GroupStep`] makes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupChange {
    /// Adds a learner.
    AddLearner(u64),
    /// Replaces the voters. In a control group, `true` retains the removed voters as learners.
    ChangeVoters(Vec<u64>, bool),
    /// Removes a learner.
    RemoveLearner(u64),
    /// Transfers the leadership to another voter.
    Transfer(u64),
}

/// A leader's report about its group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// The encoded group id.
    pub group: u64,
    pub term: u64,
    /// The sets of voters: two during a joint configuration, otherwise one.
    pub configs: Vec<Vec<u64>>,
    /// Members that do not vote.
    pub learners: Vec<u64>,
    /// Members close to the leader's log, the leader included.
    pub caught_up: Vec<u64>,
    /// The last applied log index.
    pub applied: u64,
    /// The progress of a partition's learners.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub progress: Vec<LearnerProgress>,
    /// The size of a partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The request rate of a partition, once this leader has measured it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_s: Option<u64>,
}

/// The replication progress of a learner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LearnerProgress {
    pub node: u64,
    /// The last log index that the learner has acknowledged.
    pub matched: Option<u64>,
    pub is_receiving_snapshot: bool,
}

/// A background task that keeps failing or panicking.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskFailure {
    pub task: String,
    pub error: String,
    pub is_panic: bool,
}

/// The response to a [`ControlRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ControlResponse {
    /// To `LastApplied`: the term and the log index.
    LastApplied(Option<(u64, u64)>),
    /// To `Split`.
    Split {
        children: [u64; 2],
    },
    /// To `SplitOutcome`; none if the partition will never be sealed for a split that began before the request.
    SplitOutcome(Option<SplitOutcome>),
    /// To `Hello`. `founder` is the node's region, zone and addresses. `expected_by` is a member that has contacted the
    /// node as if it belonged to that member's cluster.
    Hello {
        node: u64,
        founder: BootstrapNode,
        /// The bootstrap record of the node's cluster, once it has one.
        founding: Option<Box<Bootstrap>>,
        /// The nodes without a cluster that have contacted this node.
        #[serde(default)]
        callers: BTreeMap<u64, BootstrapNode>,
        /// The current peer addresses of the members whose recorded address is outdated.
        #[serde(default)]
        moved: BTreeMap<u64, String>,
        /// True if the release supports rebuilt regions, and therefore numbers the tables in such a
        /// region's group as the other nodes do.
        #[serde(default)]
        rebuilds: bool,
        /// The members of the node's cluster.
        #[serde(default)]
        members: BTreeMap<u64, BootstrapNode>,
        /// The id of the node's data directory.
        #[serde(default)]
        directory: Option<u64>,
        /// The tag of the process, if it has `auto_join` and no cluster.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        claimant: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expected_by: Option<ExpectingMember>,
    },
    Done,
    /// To `Propose`.
    Proposed {
        /// The log index of the command.
        index: u64,
        /// The encoded result of the state machine.
        answer: Vec<u8>,
    },
    /// To `Observe`: the groups that the node leads, and for how long each other node has been silent, in ms.
    Observed {
        groups: Vec<Observation>,
        silent_ms: BTreeMap<u64, u64>,
        /// True while the node is short of disk or has a wrong clock, and therefore should lead no group.
        #[serde(default)]
        short_of_room: bool,
        /// True while the node's clock is wrong.
        #[serde(default)]
        wrong_clock: bool,
        /// The free space above `disk_free_bytes_min`; none from nodes in memory.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        room_bytes: Option<u64>,
        /// The tables whose streams the node has recently trimmed for lack of disk space.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        trimmed_streams: Vec<u64>,
        /// True if the node's data directory belongs to no cluster yet.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        has_no_cluster: bool,
        /// Why the node cannot archive or back up. Reported only together with all groups.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        archive_failure: Option<String>,
        /// What is wrong with the node's data directory.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        disk_fault: Option<crate::health::disk_space::DiskFault>,
        /// True if the node's engine has no known fault and its replicas have caught up.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_intact: bool,
        /// Reported only together with all groups.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        task_failures: Vec<TaskFailure>,
        /// What the node's client listener has run out of.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        exhausted_resource: Option<String>,
    },
    Deliveries(Vec<DeliveryProgress>),
    DeliveryMarks(Vec<DeliveryMark>),
    /// The node does not lead the group. The hint is the leader, if the node knows it.
    NotLeader {
        hint: Option<u64>,
    },
    /// The request may have been executed.
    Unknown,
    /// To `Regions`.
    Regions(RegionsResponse),
    Comparison(ComparisonResponse),
    /// To `Started`.
    Started(PeerRecord),
    /// To `FindProcess`; none if no process responds.
    Process(Option<Process>),
    /// To `Sleep`: the requested groups whose replicas are now sleeping.
    Asleep {
        groups: Vec<u64>,
    },
    /// To `GlobalGroup`.
    GlobalGroup {
        group: GlobalGroup,
        /// The revision of the global state that the node has applied.
        revision: u64,
        /// Whether the node reaches a leader of the group that has a majority.
        works: bool,
        /// The regions that are not Lost in that state.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        regions: BTreeSet<String>,
    },
    /// To `RegionHealth`; none if the node cannot report on its region.
    RegionHealth(Option<Box<RegionHealth>>),
    HasIdentityKey(bool),
    /// To `Version`.
    Version(NodeVersion),
    /// To `Return`.
    Return {
        /// What the node must wait for; none when it may return.
        waits_for: Option<String>,
        /// The last entries of the control groups that the peer has applied.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        floors: crate::identity::Floors,
    },
    /// To `Join`.
    Join(Admission),
    /// To `Steward`; none if the sender is not the steward.
    Steward(Option<StewardResponse>),
}

/// A message in JSON. The methods are not generic, so that only this crate compiles the code that serde derives.
pub trait Message: Sized {
    fn write_json(&self, out: &mut Vec<u8>) -> serde_json::Result<()>;
    fn from_json(json: &[u8]) -> serde_json::Result<Self>;
}

macro_rules! messages {
    ($($name:ty),*) => {$(
        impl Message for $name {
            fn write_json(&self, out: &mut Vec<u8>) -> serde_json::Result<()> {
                serde_json::to_writer(out, self)
            }

            fn from_json(json: &[u8]) -> serde_json::Result<Self> {
                serde_json::from_slice(json)
            }
        }
    )*};
}

messages!(ControlRequest, ControlResponse);

pub fn encode<T: Message>(message: &T) -> Vec<u8> {
    let mut out = vec![FORMAT];
    message.write_json(&mut out).expect("control messages have text keys");
    out
}

pub fn decode<T: Message>(bytes: &[u8]) -> Result<T, DecodeError> {
    match bytes.split_first() {
        Some((&FORMAT, json)) => {
            T::from_json(json).map_err(|_| DecodeError::Unknown("control message"))
        }
        Some(_) => Err(DecodeError::Unknown("control message format")),
        None => Err(DecodeError::Short),
    }
}

/// A running process of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// The tag of the process's start; none if it does not report one.
    pub tag: Option<u64>,
    /// The peer address.
    pub address: String,
}

/// What a region peer has recorded about a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRecord {
    /// The highest start counter that the node had reported before.
    pub start: u64,
    /// For each group that the peer leads, the last log index that the node acknowledged.
    pub acked: BTreeMap<u64, u64>,
    /// Whether the peer leads the region group now, as confirmed by a majority.
    pub is_led: bool,
    /// Whether the node votes in a strong partition of which the peer has a replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_strong_voter: bool,
}
