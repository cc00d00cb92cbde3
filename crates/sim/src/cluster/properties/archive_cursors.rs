//! The property `archive-cursors`: a shared partition keeps the home region's archive cursor until it is sealed, whatever
//! the recovery settings of the other regions. Without the cursor, changes are trimmed before they are archived.

use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use meridian_base::PartitionId;
use meridian_partition::Consumer;
use std::collections::BTreeMap;

/// For each partition, a log index at which it had the cursor.
#[derive(Default)]
pub struct ArchiveCursors(BTreeMap<PartitionId, u64>);

impl ArchiveCursors {
    pub fn check(&mut self, world: &World) {
        // The home region may then lose its replicas, and its cursors with them.
        if world.plan.enables(Event::KeeperDrawn) {
            return;
        }
        let nodes = world.hosts_of(world.plan.home).into_iter().filter_map(|host| host.node());
        for hosted in nodes.flat_map(|node| node.context.hosting.partitions()) {
            let id = hosted.spec.partition;
            let (header, marks) = hosted.replica.state();
            let Some(index) = header.applied.map(|applied| applied.index.0) else { continue };
            if !id.is_cluster_wide() || marks.seal.is_some() {
                continue;
            }
            if marks.cursors.contains_key(&Consumer::Archive) {
                self.0.entry(id).or_insert(index);
            } else if let Some(earlier) = self.0.get(&id).filter(|earlier| **earlier < index) {
                let detail =
                    format!("partition {id} had the cursor at index {earlier}, but not at {index}");
                world.journal.violation("archive-cursors", detail);
            }
        }
    }
}
