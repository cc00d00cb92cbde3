//! Requests between nodes about regions.

use meridian_base::{PartitionId, Position, TableId};
use meridian_control::global::GlobalState;
use meridian_control::health::Currency;
use meridian_control::region::{PartitionMap, StrongBegin};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A request about the state of a region or its replication.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegionsRequest {
    /// Requests the names of these tables of the receiver's region.
    TableNames { tables: Vec<u64> },
    /// Asks the leader of the global group for the revision of the cluster's state.
    GlobalIndex,
    /// Asks the leader of the region group for its last applied log index.
    RegionIndex,
    /// Requests the receiver's current time.
    Clock,
    /// Requests the progress of the partitions that the receiver leads, and what it has received from other regions.
    #[serde(rename = "Standing")]
    ReplicationStatus,
    /// As `ReplicationStatus`, for a range of table ids.
    ReplicationStatusOf { first: u64, last: u64 },
    /// Requests the receiver's sleeping replicas that need liveness rounds. `known` is the edition (version) of the
    /// list that the sender already has.
    Sleepers { known: Option<u64> },
    /// Reports sleeping partitions of the sender's region, all of whose changes the receiver's region has.
    Roster { node: u64, region: u32, update: RosterUpdate },
    /// Asks the leader of a partition to record the announcement of an origin partition.
    Received {
        /// The partition that records the announcement.
        partition: u64,
        received: Vec<u8>,
        /// Whether the leader may hold it until the partition's next entry.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        may_wait: bool,
    },
    /// Requests conflict, stranded-write or missed-write records from the receiver's replica of a partition.
    Findings { partition: u64, which: Findings, from: u64 },
    /// Requests the table of this name in the receiver's region.
    Table { name: String },
    /// Requests the contents of the receiver's replica of a partition.
    Contents { partition: u64 },
    /// Asks whether the receiver knows that a node was removed from the cluster.
    WasRemoved {
        node: u64,
        /// The `RegionId` of the node's region, for a receiver that does not know the node.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        region: Option<u32>,
        /// Whether the sender understands [`RegionsResponse::RemovedAt`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        wants_revision: bool,
    },
    /// Requests the marks of a sealed replica.
    SealedMarks { partition: u64 },
    /// Asks the leader of a strong partition whether a majority confirms that all members are in the leader's region.
    IsRegional { partition: u64 },
    /// Requests the partitions of a strong table from the receiver's confirmed catalog.
    PartitionMap { table: u64 },
    /// Begins a split in the receiver's catalog. The response is `NotHere` unless the catalog confirms it.
    BeginSplit(StrongBegin),
    /// Fences a handover epoch of a region, and requests the status of the leaders that have stopped the fenced
    /// traffic.
    Fence { region: String, epoch: u64 },
    /// Requests the status of the leaders of these tables that have stopped writing for the move that began at `epoch`.
    FenceTables { tables: Vec<u64>, epoch: u64, target: String },
    /// Requests the status of the leaders that have no parked changes.
    Merged,
    /// Requests the progress of the receiver's execution of an operation.
    Execution { tag: u64 },
    /// Adds replicas in `region` for these tables of the receiver's region, or for all of them.
    Fill { region: String, tables: Option<Vec<String>> },
    /// As `FenceTables`, with an epoch for each table.
    FenceEpochs { epochs: BTreeMap<u64, u64>, target: String },
    /// Requests the currency of the receiver's region, for a node of `region`.
    Currency { region: String },
}

/// A sleeping replica: its partition, its term and its last log index.
pub type Sleeper = (u64, u64, u64);

/// A change to the list of sleeping partitions whose closed timestamp a node publishes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterUpdate {
    /// A chain begins with an empty list; when an update fails, the sender begins another.
    pub chain: u64,
    /// The number in the chain, from 0.
    pub number: u64,
    /// The closed timestamp of all partitions that are on the list after this update.
    pub closed_ms: u64,
    pub added: Vec<RosterEntry>,
    /// Tables and partitions.
    pub removed: Vec<(u64, u64)>,
}

/// A sleeping partition, with its range of encoded keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterEntry {
    pub table: u64,
    pub partition: u64,
    pub start: Vec<u8>,
    pub end: Option<Vec<u8>>,
}

/// The kind of records that a `Findings` request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Findings {
    Conflicts,
    Stranded,
    Missed,
}

/// The response to a [`RegionsRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegionsResponse {
    /// To `TableNames`, in the same order.
    TableNames(Vec<String>),
    /// To `GlobalIndex`.
    Index(u64),
    /// To `Clock`: ms since the Unix epoch.
    Clock(u64),
    #[serde(rename = "Standing")]
    ReplicationStatus(Box<ReplicationStatus>),
    /// To `Roster`: its timestamp counts towards RPO limits, except those of the paused tables.
    /// `Done` accepts the update without renewing any limit.
    RosterAcknowledged {
        paused: Vec<u64>,
    },
    /// The request was executed, or required no action.
    Done,
    /// To `Findings`: the encoded records, each with its number.
    Findings {
        records: Vec<(u64, Vec<u8>)>,
        /// The number at which to continue; none at the end.
        next: Option<u64>,
    },
    /// To `Table`; none if the region has no such table.
    Table(Option<RemoteTable>),
    /// To `Contents`.
    Contents(Contents),
    /// To `Sleepers`: the sorted list, in which the flag means that all members were seen asleep at that entry. It is
    /// omitted if the caller has this edition.
    Sleepers {
        edition: u64,
        sleepers: Option<Vec<(Sleeper, bool)>>,
    },
    /// To `SealedMarks`, in their stored form.
    Marks(Vec<u8>),
    /// To `PartitionMap`; none if the region does not have the table as a strong one.
    PartitionMap(Option<Box<PartitionMap>>),
    /// To `Execution`.
    Progress(String),
    Fill(meridian_admin::types::Fill),
    Currency(CurrencyReport),
    /// To `WasRemoved`.
    Removed(bool),
    /// To `WasRemoved`: the node is removed in the global state with this revision.
    RemovedAt {
        revision: u64,
    },
    /// The node does not lead the group, or does not hold the partition.
    NotHere,
}

/// What a node knows about the currency of its region.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CurrencyReport {
    pub currency: Currency,
    /// Whether the node hears a majority of its region.
    pub has_majority: bool,
    pub takes_traffic: bool,
    /// Whether the region is waiting for another region's writes that it knows to exist, or whose origin is reachable.
    pub is_awaiting: bool,
    pub has_kept_serving: bool,
    /// By the name of the region whose writes it may lack.
    pub gaps: BTreeMap<String, GapReport>,
    /// For each region whose writes the node saw or assumes while the caller's region was away, the age of the last one.
    pub missed_age_ms: BTreeMap<String, u64>,
    /// For each absent region, the regions that can have written meanwhile, and the age of the last contact with each.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub possibly_missed_age_ms: BTreeMap<String, BTreeMap<String, u64>>,
}

impl CurrencyReport {
    /// Whether the region could serve the clients of another.
    pub fn is_serving(&self) -> bool {
        self.currency.serves() && self.takes_traffic
    }
}

/// A period in which a region may have missed the writes of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GapReport {
    /// The age of the last request that the region served in that period.
    pub request_age_ms: Option<u64>,
    /// Whether the region does not serve until it has those writes.
    pub is_required: bool,
    /// Whether the node reaches the other region.
    pub is_reachable: bool,
    /// Whether the node has confirmed that the other region is Lost, and no longer waits for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_confirmed_lost: bool,
}

/// A table of another region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteTable {
    pub table: u64,
    /// Whether the table is protected against deletion.
    pub is_protected: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
}

/// The size and index progress of a replica of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// The number and bytes of the items, followed by those of the entries of each local index.
    pub sizes: Vec<(u64, u64)>,
    /// The position up to which each global index, by its id, has processed the change log.
    pub indexed: BTreeMap<u64, u64>,
}

/// A node's report about the replication of its region.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReplicationStatus {
    /// The last log index of the region group that the node has applied.
    pub applied: u64,
    /// The partitions of the region's catalog, with their tables.
    pub partitions: Vec<(u64, u64)>,
    /// The retired parents, with their tables. They are not among `partitions`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<(u64, u64)>,
    /// The partitions that the node leads.
    pub led: Vec<LeaderStatus>,
    /// The announcements of other regions that this node has received.
    pub heard: Vec<ReceivedStatus>,
    /// The node's replicas of strong partitions, which appear in no other field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub strong: Vec<StrongStatus>,
    /// The revision of the global state that the catalog has followed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub followed: Option<u64>,
    /// The tables that the catalog is deleting.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleting: Vec<u64>,
    /// The changes that the node cannot merge yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parked: Vec<ParkedStatus>,
}

/// Changes of another region whose versions are ahead of the receiver's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParkedStatus {
    pub table: u64,
    /// The number of the region that sends the changes.
    pub origin: u16,
    /// The time from their first arrival until they are due.
    pub delay_ms: u64,
    /// The part of that time that has not passed yet.
    pub remaining_ms: u64,
}

/// A replica of a strong partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrongStatus {
    pub table: u64,
    pub partition: u64,
    pub is_leader: bool,
    /// The last log index that the replica has applied.
    pub applied: u64,
    /// The version of the table's global record whose time to live the replica has applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_version: Option<u64>,
    /// Whether the replica knows no voters, or so many of them were removed that the rest are no majority.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unelectable: bool,
}

/// A leader's report about its partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderStatus {
    pub table: u64,
    pub partition: u64,
    pub term: u64,
    pub node: u64,
    /// The first encoded key of the partition's range.
    pub start: Vec<u8>,
    /// The first encoded key after the range.
    pub end: Option<Vec<u8>>,
    /// The end of the change log.
    pub position: u64,
    /// The last position before the partition's freeze, with the freeze's epoch.
    pub frozen_at: Option<(u64, u64)>,
    /// What each region has acknowledged, by region number. It omits the regions that are still being backfilled.
    pub acked: BTreeMap<u16, u64>,
    /// Pairs of region numbers: a lost region, and a region to which all of its changes in this partition have been
    /// relayed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub relayed: Vec<(u16, u16)>,
    /// A sealed partition proves nothing about its keys, which its children may have written since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sealed: bool,
    /// The generations of the replicas to which `acked` refers; 0 for those that are absent.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub generations: BTreeMap<u16, u64>,
    /// The writes that clients have sent to this replica since it was opened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_writes: Option<u64>,
}

/// The latest announcement of an origin partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedStatus {
    pub table: u64,
    /// The encoded announcement that is in effect.
    pub received: Vec<u8>,
    /// The time since the announcement was received, in ms.
    pub silent_ms: u64,
}

impl LeaderStatus {
    pub fn table(&self) -> TableId {
        TableId(self.table)
    }

    pub fn partition(&self) -> PartitionId {
        PartitionId(self.partition)
    }

    /// Discards the acknowledgements of table replicas whose generation differs from that in `global`.
    pub fn discard_other_generations(&mut self, global: &GlobalState) {
        let Some(table) = global.table_by_id(self.table()) else { return };
        let is_current = |region: &u16| {
            self.generations.get(region).unwrap_or(&0)
                == table.generations.get(region).unwrap_or(&0)
        };
        self.acked.retain(|region, _| is_current(region));
        self.relayed.retain(|(_, region)| is_current(region));
    }

    /// The positions that regions have acknowledged.
    pub fn cursors(&self) -> BTreeMap<u16, Position> {
        self.acked.iter().map(|(region, position)| (*region, Position(*position))).collect()
    }
}
