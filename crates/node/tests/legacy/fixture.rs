//! Unpacks a fixture and runs its nodes in this process.
//!
//! # Invariants
//!
//! - The clocks begin shortly after the fixture's nodes were killed, so retention and expiry do not depend on the day
//!   of the test.
//! - The nodes listen on new ports, and find each other through their seeds. The stored peer addresses are loopback
//!   addresses that only the fixture's generator uses.

use crate::cluster_tests::harness::testing::{answered, listen, options};
use flate2::read::GzDecoder;
use futures_util::future::join_all;
use meridian_archive::MasterKey;
use meridian_backup::archive::{ArchiveOptions, Vault};
use meridian_backup::buckets::open_folder;
use meridian_base::Clock;
use meridian_control::feature_level::FeatureLevel;
use meridian_node::{Node, NodeOptions};
use meridian_replica::options::DataDir;
use meridian_runtime as rt;
use meridian_storage::EngineKind;
use meridian_transport::Secret;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub const VAULT: &str = "offsite";
/// How long the nodes seem to have been down.
const DOWNTIME_MS: u64 = 60_000;

struct ResumedClock {
    start_ms: u64,
    started: rt::Instant,
}

impl Clock for ResumedClock {
    fn now_ms(&self) -> u64 {
        self.start_ms + u64::try_from(self.started.elapsed().as_millis()).unwrap()
    }
}

pub struct Fixture {
    /// What the nodes must have. `tests/legacy/make_fixtures.py` writes it.
    pub manifest: Value,
    pub nodes: BTreeMap<u64, Arc<Node>>,
    seeds: Vec<String>,
    clock: Arc<dyn Clock>,
    folder: tempfile::TempDir,
}

/// The elements of a JSON array, which must exist.
pub fn list(array: &Value) -> &[Value] {
    array.as_array().unwrap_or_else(|| panic!("{array} is not an array"))
}

impl Fixture {
    pub fn unpack(name: &str) -> Fixture {
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/legacy");
        let packed = File::open(fixtures.join(format!("{name}.tar.gz"))).unwrap();
        let folder = tempfile::tempdir().unwrap();
        tar::Archive::new(GzDecoder::new(packed)).unpack(folder.path()).unwrap();
        let manifest = std::fs::read(folder.path().join("manifest.json")).unwrap();
        let manifest: Value = serde_json::from_slice(&manifest).unwrap();
        let start_ms = manifest["killed_ms"].as_u64().unwrap() + DOWNTIME_MS;
        let clock = Arc::new(ResumedClock { start_ms, started: rt::now() });
        Fixture { manifest, nodes: BTreeMap::new(), seeds: Vec::new(), clock, folder }
    }

    /// The level at which the cluster was killed.
    pub fn stored_level(&self) -> FeatureLevel {
        FeatureLevel(u32::try_from(self.manifest["feature_level"].as_u64().unwrap()).unwrap())
    }

    pub fn needs_consent(&self) -> bool {
        self.stored_level() < FeatureLevel::FLOOR
    }

    /// Every file with its contents, and every directory.
    pub fn files(&self) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
        let mut files = BTreeMap::new();
        let mut folders = vec![self.folder.path().to_owned()];
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    folders.push(path.clone());
                    files.insert(path, None);
                } else {
                    let contents = std::fs::read(&path).unwrap();
                    files.insert(path, Some(contents));
                }
            }
        }
        files
    }

    pub fn ids(&self) -> Vec<u64> {
        list(&self.manifest["nodes"]).iter().map(|node| node["id"].as_u64().unwrap()).collect()
    }

    /// The node that took the requests when the fixture was made. Its region has all tables and backups.
    pub fn home(&self) -> &Node {
        &self.nodes[&1]
    }

    /// One running node of each region.
    pub fn regions(&self) -> Vec<&Node> {
        let mut regions: Vec<&Node> = self.nodes.values().map(Arc::as_ref).collect();
        regions.dedup_by_key(|node| node.context.options.region.clone());
        regions
    }

    pub fn data(&self, id: u64) -> PathBuf {
        self.folder.path().join(format!("data-{id}"))
    }

    /// The settings with which the node ran, as far as they concern its data, and the consent if it needs that.
    pub fn options(&self, id: u64, peer: String) -> NodeOptions {
        let folder = self.folder.path();
        let is_dev = self.manifest["is_dev"] == true;
        let listed = list(&self.manifest["nodes"]).iter().find(|node| node["id"] == id).unwrap();
        let mut node = options(id, peer);
        node.upgrade_without_rollback = self.needs_consent();
        node.options.region = listed["region"].as_str().unwrap().to_owned();
        node.options.zone = if is_dev { "a".to_owned() } else { format!("z{id}") };
        node.options.alone = is_dev;
        node.options.seeds = self.seeds.clone();
        node.options.clock = Arc::clone(&self.clock);
        node.options.data = DataDir::Path(self.data(id));
        node.options.engine =
            if self.manifest["engine"] == "sled" { EngineKind::Sled } else { EngineKind::Lsm };
        node.options.secret = read_optional(&folder.join("cluster.secret")).map(Secret::new);
        node.master_key = read_key(&folder.join("master.key"));
        if let Some(key) = read_key(&folder.join("orders.key")) {
            node.named_keys.insert("orders".to_owned(), key);
        }
        let archive_parent = if is_dev { self.data(id) } else { folder.to_owned() };
        let archive = open_folder(&archive_parent.join("archive"));
        let archive_key = read_key(&archive_parent.join("archive.key")).unwrap();
        node.archive = Some(ArchiveOptions::new(archive, archive_key));
        if let Some(key) = read_key(&folder.join("vault.key")) {
            let store = open_folder(&folder.join("vault"));
            let vault = Vault { store, key: Arc::new(key.into()), storage_class: None };
            node.vaults.insert(VAULT.to_owned(), vault);
        }
        node
    }

    /// Starts these nodes together, and waits until all running nodes are ready.
    pub async fn start(&mut self, ids: &[u64]) {
        let mut listeners = Vec::new();
        for id in ids {
            let (listener, peer) = listen().await;
            self.seeds.push(peer.clone());
            listeners.push((*id, listener, peer));
        }
        let mut starting = Vec::new();
        for (id, listener, peer) in listeners {
            starting.push(Node::start(self.options(id, peer), listener));
        }
        for (id, started) in ids.iter().zip(join_all(starting).await) {
            self.nodes.insert(*id, started.unwrap());
        }
        for node in self.nodes.values() {
            answered(async || node.ready()).await;
        }
    }

    pub async fn stop(self) {
        join_all(self.nodes.values().map(|node| node.stop())).await;
    }
}

/// `None` if the release that made the fixture had no use for the file.
fn read_optional(file: &Path) -> Option<String> {
    file.exists().then(|| std::fs::read_to_string(file).unwrap())
}

fn read_key(file: &Path) -> Option<MasterKey> {
    read_optional(file).map(|text| MasterKey::parse(text.trim()).unwrap())
}
