//! `meridian recover`: applies an operator's declaration to the data directory of a stopped node.
//!
//! # Invariants
//!
//! - The directory of a running node is refused before anything is written.
//! - No data is deleted, and an interrupted command can be repeated.
//!
//! Tested by `cluster_tests/recovery/offline.rs`.

use crate::encryption::data_keys::NodeKeys;
use crate::startup::legacy::check_upgrade;
use crate::startup::options::NodeOptions;
use crate::startup::stores;
use meridian_membership::recovery::start_counter::StartCounter;
use meridian_replica::identity::IdentityFile;
use meridian_replica::options::{DataDir, Options};
use meridian_replica::volume::Directory;
use meridian_storage::{RealDisk, Store};

/// The data directory of a stopped cluster member. The errors of its methods are messages for the operator.
pub struct StoppedNode {
    pub(super) options: Options,
    pub(super) identity: IdentityFile,
    pub(super) starts: StartCounter,
    pub(super) volume: Directory,
    /// Keeps the node from starting. The log takes the same lock when it is opened.
    pub(super) lock: RealDisk,
}

impl StoppedNode {
    pub fn open(options: NodeOptions) -> Result<StoppedNode, String> {
        let NodeOptions { mut options, master_key, named_keys, upgrade_without_rollback, .. } =
            options;
        let DataDir::Path(dir) = options.data.clone() else {
            return Err("the node stores its data in memory, so there is nothing to recover".into());
        };
        let no_member =
            || format!("{} holds no member of a cluster: check `data_dir`", dir.display());
        if !IdentityFile::exists(&dir).map_err(|e| e.to_string())? {
            return Err(no_member());
        }
        check_upgrade(&dir, options.node, &options.region, upgrade_without_rollback)
            .map_err(|e| e.to_string())?;
        let lock = RealDisk::open(&Store::Log.dir(&dir));
        let lock =
            lock.map_err(|e| format!("{e}; stop the node, and run this command as its user"))?;
        stores::check_access(&options).map_err(|e| e.to_string())?;
        let identity = IdentityFile::open(&options.data, options.node, &options.region);
        let identity = identity.map_err(|e| e.to_string())?;
        identity.bootstrap_record().ok_or_else(no_member)?;
        let keys = NodeKeys::check(&options.data, options.engine, master_key, named_keys);
        options.cipher =
            keys.and_then(|mut keys| keys.open(&identity)).map_err(|e| e.to_string())?;
        let starts = StartCounter::open(&options.data)?;
        Ok(StoppedNode { options, identity, starts, volume: Directory(dir), lock })
    }

    /// Records the log as lost. The next start quarantines the data, and the node rejoins as a learner.
    pub fn declare_lost_log(self) -> Result<(), String> {
        if !stores::has_region_peers(&self.options, &self.identity) {
            return Err(format!(
                "node {} knows no other node in its region, so nothing could replace its data; see \
                 docs/operations/damaged-data.md",
                self.options.node
            ));
        }
        self.identity
            .record_new_log_loss(self.options.clock.now_ms())
            .map_err(|error| error.to_string())
    }

    /// Lets a node vote although its directory was rolled back. Returns the evidence that is discarded.
    pub fn accept_rollback(self) -> Result<String, String> {
        let evidence = self.starts.rollback_evidence();
        let evidence = evidence
            .ok_or("no rollback of this data directory has been detected: start the node")?;
        self.starts.start_new_history(self.options.clock.now_ms()).map(|()| evidence)
    }
}
