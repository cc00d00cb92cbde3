//! The file `members.json`: the cluster's members as this node last knew them.
//!
//! A node needs them when it has no control state: before its groups are open, and after it lost its log or its
//! engine. The file is separate from `node.json`, which is refused if it has an unknown field.
//!
//! # Invariants
//!
//! - It is a cache of the control groups' state. Content that cannot be parsed is ignored, and a failed write is
//!   retried with the next update.
//!
//! Tested below, and by `cluster_tests/membership/replaced_founders.rs` of `meridian-node`.

use super::{BootstrapNode, IdentityFile};
use crate::volume::Volume;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

pub(super) const FILE: &str = "members.json";
const FORMAT: u32 = 1;

/// The nodes of a cluster that were not removed, by id.
pub type Members = BTreeMap<u64, BootstrapNode>;

/// The content of `members.json`.
#[derive(Serialize, Deserialize)]
pub(super) struct MemberList {
    format: u32,
    cluster: u64,
    members: Members,
    /// See [`IdentityFile::removal_revision`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    removal_revision: Option<u64>,
    /// True while the file lacks the last change.
    #[serde(skip)]
    is_unsaved: bool,
}

impl MemberList {
    /// None if the file is missing or cannot be parsed.
    pub(super) fn read(volume: &dyn Volume) -> io::Result<Option<Self>> {
        let bytes = match volume.read(FILE) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let list = serde_json::from_slice::<Self>(&bytes).ok().filter(|list| list.format == FORMAT);
        if list.is_none() {
            let file = volume.path().join(FILE);
            tracing::warn!(file = %file.display(), "the member list cannot be parsed and is ignored");
        }
        Ok(list)
    }
}

impl IdentityFile {
    /// The cluster's members as last known, this node included; empty without a cluster.
    pub fn members(&self) -> Members {
        self.with_list(|list| list.members.clone()).unwrap_or_default()
    }

    /// The ids of the members of a region that the bootstrap record names too.
    pub fn initial_members(&self, region: &str) -> Vec<u64> {
        let ids = self.with_list(|list| {
            let of_region = list.members.iter().filter(|(_, member)| member.region == region);
            of_region.map(|(id, _)| *id).collect()
        });
        let mut ids: Vec<u64> = ids.unwrap_or_default();
        let stored = self.stored.lock().expect("the lock is not poisoned");
        ids.retain(|id| stored.founding.as_ref().is_some_and(|it| it.nodes.contains_key(id)));
        ids
    }

    /// Changes the member list, and returns it.
    pub fn update_members(&self, change: impl FnOnce(&mut Members)) -> Members {
        let updated = self.with_list(|list| {
            let before = list.members.clone();
            change(&mut list.members);
            if list.members == before {
                return before;
            }
            self.save(list);
            list.members.clone()
        });
        updated.unwrap_or_default()
    }

    /// The revision of the global state by which another region has reported that this node was removed.
    pub fn removal_revision(&self) -> Option<u64> {
        self.with_list(|list| list.removal_revision)?
    }

    pub fn set_removal_revision(&self, revision: Option<u64>) {
        self.with_list(|list| {
            if list.removal_revision != revision {
                list.removal_revision = revision;
                self.save(list);
            }
        });
    }

    /// Opens the member list, which begins as the nodes of the bootstrap record. `None` without a cluster.
    fn with_list<T>(&self, access: impl FnOnce(&mut MemberList) -> T) -> Option<T> {
        let cluster = self.cluster()?;
        let mut list = self.members.lock().expect("the lock is not poisoned");
        if list.as_ref().is_none_or(|list| list.cluster != cluster) {
            let members = self.bootstrap_record()?.nodes;
            *list = Some(MemberList {
                format: FORMAT,
                cluster,
                members,
                removal_revision: None,
                is_unsaved: false,
            });
        }
        let list = list.as_mut()?;
        if list.is_unsaved {
            self.save(list);
        }
        Some(access(list))
    }

    fn save(&self, list: &mut MemberList) {
        let Some(volume) = &self.volume else { return };
        let written = volume.replace_json(FILE, list);
        if let Some(error) = written.as_ref().err().filter(|_| !list.is_unsaved) {
            tracing::warn!(%error, "the member list was not saved; the write is retried");
        }
        list.is_unsaved = written.is_err();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::DataDir;
    use meridian_base::NodeId;

    const MEMBER: &str =
        r#"{"region":"r","zone":"z","addresses":{"peer":"p:1","client":"c:1","admin":"a:1"}}"#;

    #[test]
    fn the_list_survives_a_restart_and_a_failed_write_and_is_ignored_when_unusable() {
        let dir = tempfile::tempdir().unwrap();
        let open =
            || IdentityFile::open(&DataDir::Path(dir.path().into()), NodeId(1), "r").unwrap();
        let ids = || open().members().into_keys().collect::<Vec<_>>();
        let founding = format!(
            r#"{{"cluster":7,"regions":["r"],"nodes":{{"1":{MEMBER}}},"global_voters":[1],
                "region_voters":{{"r":[1]}},"at_ms":1,"joined":false}}"#
        );
        let identity = open();
        identity.store_bootstrap(&serde_json::from_str(&founding).unwrap()).unwrap();

        let obstacle = dir.path().join("members.json.new");
        std::fs::create_dir(&obstacle).unwrap();
        identity.update_members(|all| drop(all.insert(2, serde_json::from_str(MEMBER).unwrap())));
        assert_eq!(ids(), [1]);
        std::fs::remove_dir(&obstacle).unwrap();
        assert_eq!(identity.members().len(), 2);
        assert_eq!(ids(), [1, 2]);
        assert_eq!(["r", "s"].map(|it| identity.initial_members(it)), [vec![1], vec![]]);

        let sample = format!(r#"{{"format":1,"cluster":7,"members":{{"5":{MEMBER}}}}}"#);
        let of_another_cluster = sample.replace(":7,", ":8,");
        for (content, id) in [(sample.as_str(), 5), (&of_another_cluster, 1), ("{", 1)] {
            std::fs::write(dir.path().join(FILE), content).unwrap();
            assert_eq!(ids(), [id], "{content}");
        }
    }
}
