//! A disk whose syncs do not return.

use crate::cluster_tests::harness::testing::TIMEOUT;
use meridian_node::Node;
use meridian_replica::options::DataDir;
use meridian_storage::fault::{Slowdown, set_slow};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Blocks the syncs of a node until it is dropped.
pub struct HungDisk(PathBuf);

impl HungDisk {
    pub fn of(node: &Node) -> HungDisk {
        let DataDir::Path(dir) = &node.context.options.data else { panic!("the node has no disk") };
        HungDisk::at(dir)
    }

    /// Blocks only the syncs below a directory.
    pub fn at(dir: &Path) -> HungDisk {
        set_slow(dir, vec![Slowdown { delay: None, deadline: Instant::now() + 10 * TIMEOUT }]);
        HungDisk(dir.to_owned())
    }
}

impl Drop for HungDisk {
    fn drop(&mut self) {
        set_slow(&self.0, Vec::new());
    }
}
