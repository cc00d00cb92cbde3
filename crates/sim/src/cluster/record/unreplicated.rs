//! The writes that only their own region holds, which its loss would strand. They are observed at the engines, and
//! nothing here relies on a closed timestamp or an acknowledgement.

use crate::cluster::plan::Site;
use meridian_base::{PartitionId, TableId, Version};
use std::collections::BTreeMap;

/// The oldest and the newest unreplicated write of a partition, at one of its writes.
#[derive(Debug)]
pub struct Exposure {
    pub site: Site,
    pub table: TableId,
    pub oldest: (String, Version),
    pub newest: (String, Version),
}

impl Exposure {
    pub fn span_ms(&self) -> u64 {
        self.newest.1.hlc.ms().saturating_sub(self.oldest.1.hlc.ms())
    }
}

#[derive(Default)]
pub struct Unreplicated {
    /// The newest version of each key that each site has held. A parked change does not name its table.
    held: BTreeMap<(Option<TableId>, String), BTreeMap<Site, Version>>,
    /// The writes of each partition that no other site held at its last write.
    writes: BTreeMap<(Site, PartitionId), Vec<(String, Version)>>,
    exposures: Vec<Exposure>,
}

impl Unreplicated {
    /// A site has stored a version of an item as a change, a tombstone or a parked change.
    pub fn holds(&mut self, site: Site, table: Option<TableId>, key: String, version: Version) {
        let known = self.held.entry((table, key)).or_default().entry(site).or_default();
        *known = version.max(*known);
    }

    /// The sites that have held this version of an item, or a newer one.
    pub fn holders(
        &self,
        table: TableId,
        key: &str,
        version: Version,
    ) -> impl Iterator<Item = Site> {
        let held = [Some(table), None].map(|table| self.held.get(&(table, key.to_owned())));
        held.into_iter()
            .flatten()
            .flatten()
            .filter(move |(_, held)| **held >= version)
            .map(|(site, _)| *site)
    }

    /// A partition has committed a write of its own. `lineage` is that partition, followed by its ancestors.
    pub fn wrote(
        &mut self,
        site: Site,
        table: TableId,
        lineage: &[PartitionId],
        write: (String, Version),
    ) {
        // A write is safe as well if a newer version of its item has superseded it elsewhere.
        let (mut oldest, mut newest) = (write.clone(), write.clone());
        for partition in lineage {
            let mut writes = self.writes.remove(&(site, *partition)).unwrap_or_default();
            writes.retain(|(key, version)| self.holders(table, key, *version).all(|at| at == site));
            // The reserved version of a transaction can follow greater ones.
            for other in &writes {
                if other.1 < oldest.1 {
                    oldest = other.clone();
                } else if other.1 > newest.1 {
                    newest = other.clone();
                }
            }
            self.writes.insert((site, *partition), writes);
        }
        self.writes.entry((site, lineage[0])).or_default().push(write);
        self.exposures.extend((oldest != newest).then_some(Exposure {
            site,
            table,
            oldest,
            newest,
        }));
    }

    pub fn take_exposures(&mut self) -> Vec<Exposure> {
        std::mem::take(&mut self.exposures)
    }
}
