//! A node's identity: the file `node.json` in its data directory.
//!
//! # Invariants
//!
//! - An empty directory never bootstraps a cluster by itself. `cluster` is written when a cluster
//!   is bootstrapped or joined, and never changes afterwards.
//! - A directory belongs to one node: another id or region is refused.
//! - A node enters a global group only if that group replaces its current one.
//! - The loss of the log is recorded before the damaged log is quarantined, and cleared only when
//!   this node is no longer a member of any group. In between, the node participates in no group.
//! - A later incarnation is stored in one write with the cluster and the loss of the log.

pub mod incarnations;
mod members;

pub use members::Members;

use crate::options::{DataDir, Options};
use crate::volume::Volume;
use members::MemberList;
use meridian_base::{GroupId, NodeId};
use meridian_control::feature_level::FeatureLevel;
use meridian_control::global::Claim;
use meridian_storage::StorageError;
use meridian_transport::IncarnationTable;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FORMAT: u32 = 1;
const FILE: &str = "node.json";
/// The key of `Stored::feature_level`.
const FEATURE_LEVEL_KEY: &str =
    "older versions of Meridian cannot run a node at this feature level";

fn is_default_level(level: &FeatureLevel) -> bool {
    *level == FeatureLevel::default()
}

/// A node as listed in the cluster's bootstrap record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapNode {
    pub region: String,
    pub zone: String,
    pub addresses: meridian_control::NodeAddresses,
}

impl BootstrapNode {
    /// The node that is started with `options`.
    pub fn of(options: &Options) -> Self {
        BootstrapNode {
            region: options.region.clone(),
            zone: options.zone.clone(),
            addresses: options.addresses.clone(),
        }
    }
}

/// The cluster's bootstrap record, identical on every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bootstrap {
    pub cluster: u64,
    /// The cluster's regions, in the order of their numbers.
    pub regions: Vec<String>,
    /// The initial members, or the nodes known when this node joined. The current members are
    /// [`IdentityFile::members`].
    pub nodes: BTreeMap<u64, BootstrapNode>,
    /// The first voters of the global group.
    pub global_voters: Vec<u64>,
    /// The first voters of each region's group.
    pub region_voters: BTreeMap<String, Vec<u64>>,
    /// The time of the bootstrap, in ms since the Unix epoch.
    pub at_ms: u64,
    /// True for a node that joined later: it waits to be added to its groups.
    pub joined: bool,
    /// True for the first node of a region that joined later. That node bootstraps its region's
    /// group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub founds_region: bool,
    /// The cluster's feature level at bootstrap, or when this node joined.
    #[serde(default, skip_serializing_if = "is_default_level")]
    pub feature_level: FeatureLevel,
    /// The id of each initial member's data directory. A stored record may lack it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub directories: BTreeMap<u64, u64>,
}

/// How much later than a group its successor counts as created. It covers the revisions that `Refound` skips in both.
const REPLACEMENT_INTERVAL_MS_MIN: u64 = 2_000;

/// Which global group a node belongs to; the same on every node of that group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GlobalGroup {
    /// The encoded [`GroupId`].
    id: u64,
    /// The encoded ids of the groups that this group replaces.
    replaces: BTreeSet<u64>,
    /// The node that bootstraps the group. It is 0 for the first group, which the cluster's initial
    /// members bootstrap, and when the node may no longer do so.
    founder: u64,
    /// When the group was created to replace others, if that was recorded. The group's revisions start from this
    /// time, so they stay below those of its successor even if its founder bootstraps it after the successor has begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    created_ms: Option<u64>,
}

impl GlobalGroup {
    /// A group that replaces other groups, and all groups that those had replaced.
    pub fn replacing(id: GroupId, replaced: &[GlobalGroup], founder: NodeId, now_ms: u64) -> Self {
        let ids = replaced.iter().map(|group| group.id);
        let before = replaced.iter().flat_map(|group| group.replaces.iter().copied());
        // The replaced groups may have been created by nodes whose clocks are ahead.
        let later = replaced
            .iter()
            .filter_map(|group| group.created_ms)
            .map(|ms| ms.saturating_add(REPLACEMENT_INTERVAL_MS_MIN));
        GlobalGroup {
            id: id.to_u64(),
            replaces: ids.chain(before).collect(),
            founder: founder.0,
            created_ms: Some(later.fold(now_ms, u64::max)),
        }
    }

    pub fn created_ms(&self) -> Option<u64> {
        self.created_ms
    }

    pub fn id(&self) -> GroupId {
        GroupId::from_u64(self.id)
    }

    /// Whether this group was created when the cluster was bootstrapped.
    pub fn is_first(&self) -> bool {
        self.replaces.is_empty()
    }

    /// The record for a node that joins the group after it has been bootstrapped.
    pub fn for_joining_node(&self, node: NodeId) -> Self {
        let founder = if self.is_founded_by(node) { 0 } else { self.founder };
        GlobalGroup { founder, ..self.clone() }
    }

    pub fn is_founded_by(&self, node: NodeId) -> bool {
        self.founder == node.0
    }

    /// Whether this group has replaced `other`.
    pub fn replaces(&self, other: GroupId) -> bool {
        self.replaces.contains(&other.to_u64())
    }

    /// The groups that this group replaces.
    pub fn replaced(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.replaces.iter().copied().map(GroupId::from_u64)
    }
}

/// The content of `node.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    format: u32,
    node: u64,
    region: String,
    founding: Option<Bootstrap>,
    /// True once the log has been created. From then on, a missing log counts as lost.
    #[serde(default)]
    log_made: bool,
    /// Identifies the loss of the log from which the node has not recovered yet.
    #[serde(default)]
    loss: Option<u64>,
    /// True once the data is encrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    encrypted: bool,
    #[serde(default, skip_serializing_if = "GlobalGroup::is_first")]
    global_group: GlobalGroup,
    /// The feature level that a binary must support to run this node. The key is a sentence, because a
    /// binary that does not know it quotes it when it rejects the file.
    #[serde(rename = "older versions of Meridian cannot run a node at this feature level")]
    #[serde(default, skip_serializing_if = "is_default_level")]
    feature_level: FeatureLevel,
    /// The incarnation of the node that this directory belongs to, unless it is the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    incarnation: Option<u64>,
    /// Earlier incarnations of these nodes are refused.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    latest_incarnations: IncarnationTable,
    /// The floors of the control groups as of the last rejoin.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    floors: Floors,
}

/// The term and the log index of a committed entry, by group.
pub type Floors = BTreeMap<u64, (u64, u64)>;

impl Stored {
    /// The level is checked first, since a higher one may come with unknown fields.
    fn decode(bytes: &[u8]) -> Result<Stored, InvalidIdentity> {
        let value: serde_json::Value = serde_json::from_slice(bytes)?;
        let supported = FeatureLevel::LATEST;
        match value[FEATURE_LEVEL_KEY].as_u64() {
            Some(level) if level > u64::from(supported.0) => {
                Err(InvalidIdentity::UnsupportedLevel { level, supported })
            }
            _ => Ok(serde_json::from_value(value)?),
        }
    }
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The directory belongs to another node.
    #[error(
        "{} belongs to node {found_node} of region {found_region}, not to node {node} of region {region}",
        dir.display()
    )]
    OtherNode {
        dir: PathBuf,
        /// The node to which the directory belongs.
        found_node: u64,
        found_region: String,
        /// The node that was started.
        node: u64,
        region: String,
    },
    /// The file cannot be read or written.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The content of the file is invalid.
    #[error("{}: {error}", file.display())]
    File { file: PathBuf, error: InvalidIdentity },
}

/// Why `node.json` was not changed.
#[derive(Debug, thiserror::Error)]
pub enum IdentityUpdateError {
    #[error("node {node} belongs to cluster {cluster:016x}")]
    OtherCluster { node: u64, cluster: u64 },
    #[error("node {node} has joined a cluster in the meantime")]
    AlreadyJoined { node: u64 },
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Why the content of `node.json` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum InvalidIdentity {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("unknown format {0}")]
    UnknownFormat(u32),
    #[error(
        "the cluster is at feature level {level}, and this version supports levels up to {supported}: \
         start a newer version"
    )]
    UnsupportedLevel { level: u64, supported: FeatureLevel },
}

/// The identity of a node, and where it is stored.
pub struct IdentityFile {
    volume: Option<Arc<dyn Volume>>,
    stored: std::sync::Mutex<Stored>,
    members: std::sync::Mutex<Option<MemberList>>,
}

impl IdentityFile {
    /// Whether a node has ever run in a directory.
    pub fn exists(dir: &Path) -> Result<bool, StorageError> {
        meridian_storage::exists(&dir.join(FILE))
    }

    /// Reads the identity of a data directory, or writes it if the directory has none.
    pub fn open(data: &DataDir, node: NodeId, region: &str) -> Result<Self, IdentityError> {
        let fresh = Stored {
            format: FORMAT,
            node: node.0,
            region: region.to_owned(),
            founding: None,
            log_made: false,
            loss: None,
            encrypted: false,
            global_group: GlobalGroup::default(),
            feature_level: FeatureLevel::default(),
            incarnation: None,
            latest_incarnations: IncarnationTable::new(),
            floors: Floors::new(),
        };
        let Some(volume) = data.volume() else {
            return Ok(IdentityFile { volume: None, stored: fresh.into(), members: None.into() });
        };
        let dir = volume.path();
        let file = dir.join(FILE);
        let failed = |error| IdentityError::File { file: file.clone(), error };
        if let DataDir::Path(dir) = data {
            meridian_storage::ensure_dir(dir)?;
        }
        let stored = match volume.read(FILE) {
            Ok(bytes) => Stored::decode(&bytes).map_err(failed)?,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
                volume
                    .replace_json(FILE, &fresh)
                    .map_err(|e| StorageError::io("write", &file, e))?;
                fresh
            }
            Err(e) => return Err(StorageError::io("read", &file, e).into()),
        };
        if stored.format != FORMAT {
            return Err(failed(InvalidIdentity::UnknownFormat(stored.format)));
        }
        if (stored.node, stored.region.as_str()) != (node.0, region) {
            return Err(IdentityError::OtherNode {
                dir: dir.to_owned(),
                found_node: stored.node,
                found_region: stored.region,
                node: node.0,
                region: region.to_owned(),
            });
        }
        let file = dir.join(members::FILE);
        let members = MemberList::read(volume.as_ref())
            .map_err(|error| StorageError::io("read", &file, error))?;
        Ok(IdentityFile { volume: Some(volume), stored: stored.into(), members: members.into() })
    }

    /// The cluster's bootstrap record; `None` before bootstrap.
    pub fn bootstrap_record(&self) -> Option<Bootstrap> {
        self.stored.lock().expect("the lock is not poisoned").founding.clone()
    }

    /// The cluster's id, without a copy of the bootstrap record.
    pub fn cluster(&self) -> Option<u64> {
        Some(self.stored.lock().expect("the lock is not poisoned").founding.as_ref()?.cluster)
    }

    /// Stores the bootstrap record. Storing it again for the same cluster has no effect.
    ///
    /// # Errors
    ///
    /// The node belongs to another cluster, or the file cannot be written.
    pub fn store_bootstrap(&self, founding: &Bootstrap) -> Result<(), IdentityUpdateError> {
        let mut stored = self.stored.lock().expect("the lock is not poisoned");
        if let Some(known) = &stored.founding {
            return if known.cluster == founding.cluster {
                Ok(())
            } else {
                Err(IdentityUpdateError::OtherCluster { node: stored.node, cluster: known.cluster })
            };
        }
        let feature_level = stored.feature_level.max(founding.feature_level);
        let next = Stored { founding: Some(founding.clone()), feature_level, ..stored.clone() };
        self.store(&mut stored, next)
    }

    /// Makes an empty directory a later incarnation of its node, which has lost its log.
    ///
    /// # Errors
    ///
    /// The node belongs to a cluster, or the file cannot be written.
    pub fn rejoin(&self, invitation: &Bootstrap, claim: Claim) -> Result<(), IdentityUpdateError> {
        let mut stored = self.stored.lock().expect("the lock is not poisoned");
        if stored.founding.is_some() {
            return Err(IdentityUpdateError::AlreadyJoined { node: stored.node });
        }
        let next = Stored {
            founding: Some(Bootstrap { joined: true, founds_region: false, ..invitation.clone() }),
            loss: Some(claim.process),
            feature_level: stored.feature_level.max(invitation.feature_level),
            incarnation: Some(claim.incarnation),
            latest_incarnations: [(stored.node, claim.incarnation)].into(),
            ..stored.clone()
        };
        self.store(&mut stored, next)
    }

    /// The incarnation of this directory, and the latest known ones of all nodes.
    pub fn incarnations(&self) -> (u64, IncarnationTable) {
        let stored = self.stored.lock().expect("the lock is not poisoned");
        (stored.incarnation.unwrap_or(0), stored.latest_incarnations.clone())
    }

    pub fn store_incarnations(&self, latest: &IncarnationTable) -> Result<(), IdentityUpdateError> {
        self.change(|stored| stored.latest_incarnations.clone_from(latest))
    }

    /// Also makes this directory the latest incarnation of its node in `latest`.
    pub fn reclaim_incarnation(
        &self,
        latest: &IncarnationTable,
    ) -> Result<(), IdentityUpdateError> {
        self.change(|stored| {
            stored.incarnation = latest.get(&stored.node).copied();
            stored.latest_incarnations.clone_from(latest);
        })
    }

    fn store(&self, stored: &mut Stored, next: Stored) -> Result<(), IdentityUpdateError> {
        let cluster_of = |stored: &Stored| stored.founding.as_ref().map(|it| it.cluster);
        debug_assert!(
            stored.founding.is_none() || cluster_of(stored) == cluster_of(&next),
            "a data directory changed its cluster"
        );
        debug_assert!(next.feature_level >= stored.feature_level, "the feature level was lowered");
        if let Some(volume) = &self.volume {
            let failed = |e| StorageError::io("write", &volume.path().join(FILE), e);
            volume.replace_json(FILE, &next).map_err(failed)?;
        }
        *stored = next;
        Ok(())
    }

    fn change(&self, change: impl FnOnce(&mut Stored)) -> Result<(), IdentityUpdateError> {
        let mut stored = self.stored.lock().expect("the lock is not poisoned");
        let mut next = stored.clone();
        change(&mut next);
        if next == *stored { Ok(()) } else { self.store(&mut stored, next) }
    }

    /// Whether the log has been created.
    pub fn is_log_created(&self) -> bool {
        self.stored.lock().expect("the lock is not poisoned").log_made
    }

    /// Records that the log has been created.
    pub fn record_log_created(&self) -> Result<(), IdentityUpdateError> {
        self.change(|stored| stored.log_made = true)
    }

    /// The feature level that a binary must support to run this node.
    pub fn feature_level(&self) -> FeatureLevel {
        self.stored.lock().expect("the lock is not poisoned").feature_level
    }

    pub fn raise_feature_level(&self, level: FeatureLevel) -> Result<(), IdentityUpdateError> {
        self.change(|stored| stored.feature_level = stored.feature_level.max(level))
    }

    /// True once the data is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.stored.lock().expect("the lock is not poisoned").encrypted
    }

    /// Records that the data is encrypted.
    pub fn record_encrypted(&self) -> Result<(), IdentityUpdateError> {
        self.change(|stored| stored.encrypted = true)
    }

    /// Identifies the loss of the log from which the node has not recovered yet.
    pub fn log_loss_id(&self) -> Option<u64> {
        self.stored.lock().expect("the lock is not poisoned").loss
    }

    /// Records that the log is lost, which makes this a joining node. An already recorded loss is
    /// kept unchanged. The file still states that a log was created, so a process that exits before
    /// everything is quarantined detects the loss again.
    pub fn record_log_loss(&self, loss: u64) -> Result<(), IdentityUpdateError> {
        self.record_new_log_loss(self.log_loss_id().unwrap_or(loss))
    }

    /// As [`IdentityFile::record_log_loss`], but replaces a recorded loss. A restored directory may record a loss from which
    /// the node recovered long ago.
    pub fn record_new_log_loss(&self, loss: u64) -> Result<(), IdentityUpdateError> {
        self.change(|stored| {
            stored.loss = Some(loss);
            if let Some(founding) = &mut stored.founding {
                founding.joined = true;
                founding.founds_region = false;
            }
            stored.global_group.founder = 0;
        })
    }

    /// The global group that the node belongs to.
    pub fn global_group(&self) -> GlobalGroup {
        self.stored.lock().expect("the lock is not poisoned").global_group.clone()
    }

    /// Enters a global group that replaces the previous one, or their common predecessor.
    pub fn enter_global_group(&self, next: &GlobalGroup) -> Result<(), IdentityUpdateError> {
        self.change(|stored| stored.global_group = next.clone())
    }

    /// Clears the loss of the log, once every group has removed this node.
    pub fn clear_log_loss(&self, floors: &Floors) -> Result<(), IdentityUpdateError> {
        self.change(|stored| {
            stored.loss = None;
            stored.floors.clone_from(floors);
        })
    }

    /// The term and log index of an entry that a control group had committed before this node's last rejoin.
    pub fn floor(&self, group: u64) -> (u64, u64) {
        self.stored
            .lock()
            .expect("the lock is not poisoned")
            .floors
            .get(&group)
            .copied()
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_feature_level_is_stored_only_when_raised_and_a_higher_one_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let open = || IdentityFile::open(&DataDir::Path(dir.path().into()), NodeId(1), "r");
        let stored = || std::fs::read_to_string(dir.path().join(FILE)).unwrap();
        open().unwrap().record_log_created().unwrap();
        assert!(!stored().contains("incarnation"), "{}", stored());
        assert!(!stored().contains("level"), "{}", stored());

        open().unwrap().raise_feature_level(FeatureLevel::LATEST).unwrap();
        open().unwrap().raise_feature_level(FeatureLevel::FLOOR).unwrap();
        assert_eq!(open().unwrap().feature_level(), FeatureLevel::LATEST);

        let latest = format!("{FEATURE_LEVEL_KEY}\": {}", FeatureLevel::LATEST);
        let newer = stored().replace(&latest, &format!("{FEATURE_LEVEL_KEY}\": 99, \"new\": 1"));
        std::fs::write(dir.path().join(FILE), newer).unwrap();
        let refusal = open().err().unwrap().to_string();
        assert!(refusal.contains("feature level 99"), "{refusal}");
    }
}
