//! The writes that only their own region holds, which its loss would strand. They are observed at the engines, and
//! nothing here relies on a closed timestamp or an acknowledgement.

use crate::cluster::plan::Site;
use meridian_base::{PartitionId, TableId, Version};
use std::collections::BTreeMap;

/// The generation of the site that stands for every replica that a table may get later.
pub const FUTURE_GENERATION: u32 = u32::MAX;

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
    /// The newest delete of each key whose tombstone a site has dropped.
    dropped: BTreeMap<(Site, TableId, String), Version>,
    /// The newest generation of each region that has held anything.
    generations: BTreeMap<usize, u32>,
}

impl Unreplicated {
    /// Records that a site has stored a version of an item as a change, a tombstone or a parked change.
    pub fn record_stored(
        &mut self,
        site: Site,
        table: Option<TableId>,
        key: String,
        version: Version,
    ) {
        let newest_version = self.held.entry((table, key)).or_default().entry(site).or_default();
        *newest_version = version.max(*newest_version);
        if site.generation != FUTURE_GENERATION {
            let newest = self.generations.entry(site.region).or_default();
            *newest = site.generation.max(*newest);
        }
    }

    /// Records that a site has dropped the tombstone of the newest version that it holds of an item.
    pub fn record_tombstone_dropped(&mut self, site: Site, table: TableId, key: String) {
        let held = self.held.get(&(Some(table), key.clone())).and_then(|sites| sites.get(&site));
        self.dropped.extend(held.map(|version| ((site, table, key), *version)));
    }

    /// Whether a rebuilt region implicitly holds a delete whose tombstone was dropped. Such a region never receives the
    /// item, so it reflects the delete and the writes that the delete superseded, but stores no version.
    fn is_implied(&self, site: Site, table: TableId, key: &str, version: Version) -> bool {
        let is_replaced =
            |holder: Site| self.generations.get(&holder.region) > Some(&holder.generation);
        self.dropped.get(&(site, table, key.to_owned())) >= Some(&version)
            && self.generations.iter().any(|(region, newest)| *region != site.region && *newest > 0)
            && self
                .holders(table, key, Version::default())
                .all(|holder| holder == site || is_replaced(holder))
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

    /// Records that a partition has committed a local write. `lineage` is that partition, followed by its ancestors.
    pub fn record_write(
        &mut self,
        site: Site,
        table: TableId,
        lineage: &[PartitionId],
        key: String,
        version: Version,
    ) {
        let write = (key, version);
        // A write is safe as well if a newer version of its item has superseded it elsewhere.
        let mut oldest = write.clone();
        let mut newest = write.clone();
        for partition in lineage {
            let mut writes = self.writes.remove(&(site, *partition)).unwrap_or_default();
            writes.retain(|(key, version)| {
                self.holders(table, key, *version).all(|holder| holder == site)
                    && !self.is_implied(site, table, key, *version)
            });
            // A transaction reserves its version in advance, so it can commit after writes with greater versions.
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

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::Hlc;

    #[test]
    fn a_dropped_delete_is_exposed_until_every_site_that_had_the_item_is_rebuilt() {
        let table = TableId(1);
        let own = Site { region: 0, generation: 0 };
        let other = |generation| Site { region: 1, generation };
        let at = |ms| Version { hlc: Hlc::from_ms(ms), ..Version::default() };
        let write = |record: &mut Unreplicated, key: &str, ms| {
            record.record_stored(own, Some(table), key.to_owned(), at(ms));
            record.record_write(own, table, &[PartitionId(1)], key.to_owned(), at(ms));
            record.take_exposures().pop().map(|exposure| exposure.span_ms())
        };
        for held_elsewhere in ["deleted", "another"] {
            let mut record = Unreplicated::default();
            record.record_stored(other(0), Some(table), held_elsewhere.to_owned(), at(1));
            write(&mut record, "deleted", 10);
            write(&mut record, "deleted", 20);
            record.record_tombstone_dropped(own, table, "deleted".to_owned());
            assert_eq!(write(&mut record, "next", 100), Some(90));
            record.record_stored(other(1), Some(table), "backfilled".to_owned(), at(1));
            assert_eq!(write(&mut record, "last", 150), Some(50));
        }
    }
}
