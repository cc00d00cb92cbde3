//! The file `members.json`: the cluster's members as this node last knew them.
//!
//! A node needs them when it has no control state: before its groups are open, and after it lost its log or its
//! engine. The file is separate from `node.json`, in which older versions refuse unknown fields.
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
        self.update_members(|_| ())
    }

    /// Changes the member list, which begins as the nodes of the bootstrap record, and returns it.
    pub fn update_members(&self, change: impl FnOnce(&mut Members)) -> Members {
        let Some(founding) = self.founding() else { return Members::new() };
        let cluster = founding.cluster;
        let mut list = self.members.lock().expect("no holder panics");
        list.take_if(|list| list.cluster != cluster);
        let first =
            MemberList { format: FORMAT, cluster, members: founding.nodes, is_unsaved: false };
        let list = list.get_or_insert(first);
        let before = list.members.clone();
        change(&mut list.members);
        if let Some(volume) =
            self.volume.as_ref().filter(|_| list.is_unsaved || list.members != before)
        {
            let written = volume.replace_json(FILE, list);
            if let Some(error) = written.as_ref().err().filter(|_| !list.is_unsaved) {
                tracing::warn!(%error, "the member list was not saved; the write is retried");
            }
            list.is_unsaved = written.is_err();
        }
        list.members.clone()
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
        identity.found(&serde_json::from_str(&founding).unwrap()).unwrap();

        let obstacle = dir.path().join("members.json.new");
        std::fs::create_dir(&obstacle).unwrap();
        identity.update_members(|all| drop(all.insert(2, serde_json::from_str(MEMBER).unwrap())));
        assert_eq!(ids(), [1]);
        std::fs::remove_dir(&obstacle).unwrap();
        assert_eq!(identity.members().len(), 2);
        assert_eq!(ids(), [1, 2]);

        let sample = format!(r#"{{"format":1,"cluster":7,"members":{{"5":{MEMBER}}}}}"#);
        let of_another_cluster = sample.replace(":7,", ":8,");
        for (content, id) in [(sample.as_str(), 5), (&of_another_cluster, 1), ("{", 1)] {
            std::fs::write(dir.path().join(FILE), content).unwrap();
            assert_eq!(ids(), [id], "{content}");
        }
    }
}
