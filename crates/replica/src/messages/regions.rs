//! Requests between nodes about regions.

use meridian_base::{PartitionId, Position, TableId};
use meridian_control::global::GlobalState;
use meridian_control::health::Currency;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A question or an order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegionsRequest {
    /// The names of these tables of your region. Older versions refuse it.
    TableNames { tables: Vec<u64> },
    /// Of which revision is the cluster's state, if you lead the global group?
    GlobalIndex,
    /// Up to where is the region group's log applied, if you lead it?
    RegionIndex,
    /// What time is it?
    Clock,
    /// Which partitions do you lead, how far did they get, and what did you hear of others?
    #[serde(rename = "Standing")]
    ReplicationStatus,
    /// The same of the tables from one id to another. From `LIVENESS_ROUNDS` on.
    ReplicationStatusOf { first: u64, last: u64 },
    /// Requests the receiver's sleeping replicas that need liveness rounds, and names the edition
    /// of the list that the sender has. Available from `LIVENESS_ROUNDS` on.
    Sleepers { known: Option<u64> },
    /// These partitions of my region sleep, and yours has all of their changes. From `LIVENESS_ROUNDS` on.
    Roster { node: u64, region: u32, update: RosterUpdate },
    /// Note what an origin partition announced, if you lead the partition.
    Received {
        /// The partition that notes it.
        partition: u64,
        received: Vec<u8>,
    },
    /// Give records of a partition that you hold.
    Findings { partition: u64, which: Findings, from: u64 },
    /// Which table of that name has your region?
    Table { name: String },
    /// What does your replica of a partition hold?
    Contents { partition: u64 },
    /// Was a node removed from the cluster, as far as you know?
    WasRemoved { node: u64 },
    /// Requests the marks of a sealed replica. Requires `Feature::Splits`.
    SealedMarks { partition: u64 },
    /// Do you lead this strong partition, and does a majority confirm that all its members are in your region?
    IsRegional { partition: u64 },
    /// Fences a handover epoch of a region, and requests the status of the leaders that have stopped the fenced
    /// traffic. Requires `Feature::Handovers`.
    Fence { region: String, epoch: u64 },
    /// Requests the status of the leaders of these tables that have stopped writing for the move that began at `epoch`.
    /// Requires `Feature::TableRoutes`.
    FenceTables { tables: Vec<u64>, epoch: u64, target: String },
    /// Requests the status of the leaders that have no parked changes. Requires `Feature::Handovers`.
    Merged,
    /// Requests the progress of the receiver's execution of an operation. Requires `Feature::Fencing`.
    Execution { tag: u64 },
    /// Gives a region replicas of these tables of the receiver's region, or of all. Requires `Feature::Fencing`.
    Fill { region: String, tables: Option<Vec<String>> },
    /// As `FenceTables`, with an epoch for each table. Requires `Feature::Takeovers`.
    FenceEpochs { epochs: BTreeMap<u64, u64>, target: String },
    /// Requests the currency of the receiver's region, for a node of `region`. From `CURRENCY_REPORTS` on.
    Currency { region: String },
}

/// A replica that sleeps: its partition, its term and its last log index.
pub type Sleeper = (u64, u64, u64);

/// A change of the list of sleeping partitions that a node speaks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterUpdate {
    /// A chain begins with an empty list; when an update fails, the sender begins another.
    pub chain: u64,
    /// The number in the chain, from 0.
    pub number: u64,
    /// The closed timestamp of all that is on the list afterwards.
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

/// Which records are asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Findings {
    Conflicts,
    Stranded,
    /// Requires `Feature::Rewind`.
    Missed,
}

/// An answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegionsAnswer {
    /// To `TableNames`, in the same order.
    TableNames(Vec<String>),
    /// To `GlobalIndex`.
    Index(u64),
    /// To `Clock`: ms since the Unix epoch.
    Clock(u64),
    #[serde(rename = "Standing")]
    ReplicationStatus(Box<ReplicationStatus>),
    /// To `Roster`: its timestamp counts towards RPO limits, except those of the paused tables. Sent from
    /// `HANDOVERS` on. `Done` accepts the update without renewing any limit.
    RosterAcknowledged {
        paused: Vec<u64>,
    },
    /// Done, or nothing to do.
    Done,
    /// To `Findings`: number and encoded record, and the next number; none at the end.
    Findings {
        records: Vec<(u64, Vec<u8>)>,
        /// Where to go on.
        next: Option<u64>,
    },
    /// To `Table`; none where there is none.
    Table(Option<TableThere>),
    /// To `Contents`.
    Contents(Contents),
    /// To `Sleepers`: in order, each with whether all members were seen asleep so; none where the caller has that edition.
    Sleepers {
        edition: u64,
        sleepers: Option<Vec<(Sleeper, bool)>>,
    },
    /// To `SealedMarks`, in their stored form.
    Marks(Vec<u8>),
    /// To `Execution`.
    Progress(String),
    Fill(meridian_admin::types::Fill),
    Currency(CurrencyReport),
    /// To `WasRemoved`.
    Removed(bool),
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
    /// Whether the region is waiting for writes that it knows of or can reach.
    pub is_awaiting: bool,
    pub has_kept_serving: bool,
    /// By the name of the region whose writes it may lack.
    pub gaps: BTreeMap<String, GapReport>,
    /// For each region whose writes the node saw while the caller's region was away, the age of the last one.
    pub missed_age_ms: BTreeMap<String, u64>,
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
}

/// A table of another region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableThere {
    pub table: u64,
    /// Whether it is protected against deletion.
    pub is_protected: bool,
    /// Absent before release 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
}

/// What a replica of a partition holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// Number and bytes of its items; behind them, of the entries of each local index.
    pub sizes: Vec<(u64, u64)>,
    /// Up to where each global index, by its id, has taken the changes.
    pub indexed: BTreeMap<u64, u64>,
}

/// What a node says of its region.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReplicationStatus {
    /// Up to where it has applied the region group's log.
    pub applied: u64,
    /// The partitions of the region's catalog, with their tables.
    pub partitions: Vec<(u64, u64)>,
    /// The same of retired parents, which are not among `partitions`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<(u64, u64)>,
    /// The partitions that it leads.
    pub led: Vec<LeaderStatus>,
    /// What came from other regions through it.
    pub heard: Vec<ReceivedStatus>,
    /// Its replicas of strong partitions, which appear in no other field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub strong: Vec<StrongStatus>,
    /// The revision of the global state that the catalog has followed. Requires `Feature::Fencing`, as does `deleting`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub followed: Option<u64>,
    /// The tables that the catalog is deleting.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleting: Vec<u64>,
    /// The changes that it cannot merge yet. Absent before release 0.6.0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parked: Vec<ParkedStatus>,
}

/// Changes of another region whose versions are ahead of the receiver's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParkedStatus {
    pub table: u64,
    /// The number of the region that sends them.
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
    /// The last log index that it has applied.
    pub applied: u64,
}

/// What a leader says of its partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderStatus {
    pub table: u64,
    pub partition: u64,
    pub term: u64,
    pub node: u64,
    /// First encoded key of its range.
    pub start: Vec<u8>,
    /// First encoded key after it.
    pub end: Option<Vec<u8>>,
    /// The end of its change log.
    pub position: u64,
    /// The last position before its freeze, with the freeze's epoch.
    pub frozen_at: Option<(u64, u64)>,
    /// What each region has acknowledged, by region number.
    pub acked: BTreeMap<u16, u64>,
    /// The numbers of the regions that it is still backfilling, which `acked` omits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backfilling: Vec<u16>,
    /// The lost regions of which other regions have all that came here, each pair by its numbers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub relayed: Vec<(u16, u16)>,
    /// A sealed partition proves nothing about its keys, which its children may have written since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sealed: bool,
    /// The generations of the replicas to which `acked` refers; 0 for those that are absent.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub generations: BTreeMap<u16, u64>,
    /// The writes that clients have sent to this replica since it was opened. Absent before release 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_writes: Option<u64>,
}

/// What came from an origin partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedStatus {
    pub table: u64,
    /// The encoded announcement that holds.
    pub received: Vec<u8>,
    /// How long ago it was heard, ms.
    pub silent_ms: u64,
}

impl LeaderStatus {
    pub fn table(&self) -> TableId {
        TableId(self.table)
    }

    pub fn partition(&self) -> PartitionId {
        PartitionId(self.partition)
    }

    /// Drops what was acknowledged by other replicas than those in `global`.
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
