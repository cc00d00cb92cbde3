//! Nodes that encrypt their data, or begin to, and what a wrong key does to them.

use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{eventually, get, put};
use meridian_archive::MasterKey;
use meridian_node::Node;
use meridian_node::StartError;
use meridian_storage::EngineKind;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// All files below a folder.
pub fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), std::fs::read(path).unwrap());
        }
    }
    found
}

/// Whether a text is in any file below a folder.
pub fn holds(dir: &Path, text: &str) -> bool {
    files(dir).values().any(|bytes| bytes.windows(text.len()).any(|part| part == text.as_bytes()))
}

pub fn plain_bytes(node: &Node) -> u64 {
    node.context.log.usage().plain_bytes + node.context.engine.plain_bytes()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_begins_to_encrypt_node_by_node() {
    let mut region = Region::start(EngineKind::Lsm).await;
    put(region.node(1), "old-key", "written-before-the-key").await;
    region.is_whole().await;
    let key = MasterKey::new([1; 32]);
    region.master_key = Some(key.clone());
    for id in 1..=3 {
        region.stop_node(id).await;
        assert!(holds(&region.data(id), "written-before-the-key"));
        // As a killed process leaves it.
        std::fs::write(region.data(id).join("snapshot-7.part"), "written-before-the-key").unwrap();
        region.start_node(id).await;
        region.is_ready().await;
        let node = region.node(id);
        eventually("nothing is left to encrypt", async || plain_bytes(node) == 0).await;
    }
    put(region.node(1), "after", "written-with-the-key").await;
    region.is_whole().await;
    region.stop_nodes().await;
    for id in 1..=3 {
        for text in ["written-before-the-key", "written-with-the-key", "old-key"] {
            assert!(!holds(&region.data(id), text), "node {id} holds {text}");
        }
    }

    // With a wrong key, or none, a node that has peers to be rebuilt from discards nothing all the same.
    let wrong = MasterKey::new([2; 32]);
    for given in [Some(wrong.clone()), None] {
        region.master_key = given.clone();
        let before = files(&region.data(2));
        let refused = region.try_start_node(2).await.unwrap_err();
        assert!(matches!(refused, StartError::Keys(_)), "{refused}");
        let ids = std::iter::once(&key).chain(&given).map(|key| key.id().to_string());
        assert!(ids.into_iter().all(|id| refused.to_string().contains(&id)), "{refused}");
        assert!(files(&region.data(2)) == before, "something was changed");
    }

    // Another master key takes over, and the data is there.
    region.master_key = Some(wrong.with_previous_keys(vec![key]));
    for id in 1..=3 {
        region.start_node(id).await;
    }
    region.is_ready().await;
    region.is_whole().await;
    let found = get(region.node(2), "old-key").await;
    assert_eq!(found.as_deref(), Some("written-before-the-key"));
    region.stop().await;
}
