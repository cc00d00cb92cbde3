//! Decides from a vault's listing and descriptions which tables a lost cluster had, and which copy restores each.
//!
//! # Invariants
//!
//! - A table counts as deleted only if a description that is later than its copy lacks it.
//! - Copies of different regions belong to one table only if their ids or a description say so.
//!
//! Tested by `selection/tests.rs`.

#[cfg(test)]
pub(super) mod tests;

use meridian_admin::types::{
    Archived, ClusterDescription, DescribedGlobalTable, DescribedTable, RegionDescription,
};
use meridian_control::region::ArchiveOwner;
use std::collections::BTreeMap;

/// Copies that are complete up to times this close have the same writes of a region that had stopped sending.
const SAME_COMPLETENESS_MS: u64 = 5_000;
/// One copy is clearly later than another if their points in time differ by more than this.
pub(super) const CLEARLY_LATER_MS: u64 = 60_000;

/// The copy of a table with the newest data. Of a copy from below feature level 4, only its own point in time is known.
pub(in crate::admin::backup) fn newest<'a>(copies: &[&'a Archived]) -> Option<&'a Archived> {
    // A copy has everything that the earlier ones of its region have, whatever it can prove.
    let ranked = Vec::from_iter(copies.iter().map(|copy| {
        let earlier =
            copies.iter().filter(|it| it.region == copy.region && it.latest_ms <= copy.latest_ms);
        let complete_ms = earlier.filter_map(|it| it.complete_ms.or(it.latest_ms)).max();
        (complete_ms.unwrap_or(0), copy.latest_ms.unwrap_or(0), *copy)
    }));
    let best = ranked.iter().max_by_key(|(complete_ms, at_ms, _)| (*complete_ms, *at_ms))?;
    let later = ranked.iter().filter(|(complete_ms, at_ms, _)| {
        complete_ms + SAME_COMPLETENESS_MS >= best.0 && *at_ms > best.1 + CLEARLY_LATER_MS
    });
    Some(later.max_by_key(|(_, at_ms, _)| *at_ms).unwrap_or(best).2)
}

/// What a vault says about a cluster.
pub(super) struct Lost<'a> {
    /// From the region that knew the latest revision.
    pub cluster: Option<&'a ClusterDescription>,
    /// Those of the regions that the cluster had in the end, the latest last.
    pub regions: Vec<&'a RegionDescription>,
}

impl<'a> Lost<'a> {
    pub fn new(descriptions: &'a [RegionDescription]) -> Self {
        let mut regions = Vec::from_iter(descriptions);
        regions.sort_by_key(|it| (it.revision, it.at_ms));
        let cluster = regions.last().map(|it| &it.cluster);
        regions.retain(|it| cluster.is_some_and(|all| !all.former_regions.contains(&it.region)));
        Lost { cluster, regions }
    }

    pub fn region(&self, stored: &str) -> Option<&'a RegionDescription> {
        self.regions.iter().copied().find(|it| it.region == stored)
    }

    /// Whether the descriptions would list the table of a copy if it still existed.
    fn covers(&self, copy: &Archived) -> bool {
        self.cluster.is_some_and(|it| it.former_regions.contains(&copy.region))
            || self.region(&copy.region).is_some_and(|it| copy.number <= it.last_backup)
    }

    fn tables(&self) -> Vec<Table<'a>> {
        let mut tables: BTreeMap<(u64, &str), Table> = BTreeMap::new();
        for description in &self.regions {
            for listed in &description.tables {
                let table = tables.entry((listed.id, &listed.name)).or_default();
                let region = ArchiveOwner::region_name(&description.region);
                table.listings.push((region, listed));
                // Without a global record, any earlier listing is that of a replica which has been removed since.
                table.regions = vec![region];
            }
        }
        for global in self.cluster.iter().flat_map(|it| &it.global_tables) {
            let table = tables.entry((global.id, &global.name)).or_default();
            table.regions = global.replicas.iter().map(String::as_str).collect();
            table.global = Some(global);
        }
        let named = |((id, name), table)| Table { name, id: Some(id), is_described: true, ..table };
        tables.into_iter().map(named).collect()
    }
}

/// A table of the lost cluster.
#[derive(Debug, Default)]
pub(super) struct Table<'a> {
    pub name: &'a str,
    id: Option<u64>,
    pub is_described: bool,
    /// The regions that served it.
    pub regions: Vec<&'a str>,
    pub global: Option<&'a DescribedGlobalTable>,
    /// What each region says about it.
    pub listings: Vec<(&'a str, &'a DescribedTable)>,
    pub copies: Vec<&'a Archived>,
}

impl<'a> Table<'a> {
    /// The copy with the newest data.
    pub fn best(&self) -> Option<&'a Archived> {
        newest(&self.copies)
    }

    fn has_name_of(&self, copy: &Archived) -> bool {
        copy.name.as_deref() == Some(self.name)
    }

    /// Whether a copy is of this described table.
    fn owns(&self, copy: &Archived, lost: &Lost) -> bool {
        let is_in_region = self.regions.contains(&ArchiveOwner::region_name(&copy.region));
        if copy.table_id.is_some() {
            // A swap changes the name. A rebuilt region can use the ids of its predecessor again.
            let may_be_renamed = is_in_region && lost.region(&copy.region).is_some();
            return copy.table_id == self.id && (self.has_name_of(copy) || may_be_renamed);
        }
        let created_ms = self.listings.iter().map(|(_, it)| it.created_ms).min();
        self.has_name_of(copy) && is_in_region && created_ms <= copy.latest_ms
    }
}

#[derive(Debug, Default)]
pub(super) struct Selection<'a> {
    /// The tables whose name no other has. Some may have no copy.
    pub tables: Vec<Table<'a>>,
    /// Each entry has the tables that share a name.
    pub ambiguous: Vec<Vec<Table<'a>>>,
    /// The newest copy of each table that no longer existed.
    pub deleted: Vec<&'a Archived>,
    /// The copies that cannot be read and may be needed.
    pub unreadable: Vec<&'a Archived>,
}

/// `copies` are those of one cluster. `choices` names for an ambiguous name the region whose table is meant.
pub(super) fn select<'a>(
    copies: &[&'a Archived],
    lost: &Lost<'a>,
    is_wanted: impl Fn(&str) -> bool,
    choices: &BTreeMap<String, String>,
) -> Selection<'a> {
    let mut tables = lost.tables();
    let (mut by_id, mut by_name) = (BTreeMap::new(), BTreeMap::new());
    for (at, table) in tables.iter().enumerate() {
        by_id.entry(table.id).or_insert_with(Vec::new).push(at);
        by_name.entry(table.name).or_insert_with(Vec::new).push(at);
    }
    let (mut deleted, mut undescribed) = (BTreeMap::new(), BTreeMap::new());
    for &copy in copies {
        let Some(name) = copy.name.as_deref() else { continue };
        let candidates = copy.table_id.map_or(by_name.get(name), |id| by_id.get(&Some(id)));
        match candidates.into_iter().flatten().find(|at| tables[**at].owns(copy, lost)) {
            Some(at) => tables[*at].copies.push(copy),
            None if lost.covers(copy) => {
                let newest = deleted.entry((name, copy.table_id)).or_insert(copy);
                *newest = self::newest(&[newest, copy]).unwrap_or(copy);
            }
            None => undescribed.entry(name).or_insert_with(Vec::new).push(copy),
        }
    }
    tables.extend(undescribed.into_iter().flat_map(|(name, copies)| tables_of(name, &copies)));

    let mut namesakes: BTreeMap<&str, Vec<Table>> = BTreeMap::new();
    for table in tables.into_iter().filter(|it| is_wanted(it.name)) {
        namesakes.entry(table.name).or_default().push(table);
    }
    let deleted = deleted.into_iter().filter(|((name, _), _)| is_wanted(name));
    let mut selection =
        Selection { deleted: deleted.map(|(_, copy)| copy).collect(), ..Selection::default() };
    for (name, mut tables) in namesakes {
        let is_chosen =
            |table: &Table| choices.get(name).is_some_and(|it| table.regions.contains(&&**it));
        if tables.iter().any(is_chosen) {
            tables.retain(is_chosen);
        }
        if tables.len() == 1 {
            selection.tables.append(&mut tables);
        } else {
            selection.ambiguous.push(tables);
        }
    }
    let is_needed = |copy: &&Archived| {
        copy.name.is_none() && may_be_needed(copy, copies, &selection.tables, lost)
    };
    selection.unreadable = copies.iter().copied().filter(is_needed).collect();
    selection
}

/// The tables that copies of one name belong to, judging by the newest copy of each region.
fn tables_of<'a>(name: &'a str, copies: &[&'a Archived]) -> Vec<Table<'a>> {
    let mut by_time = copies.to_vec();
    by_time.sort_by_key(|copy| copy.latest_ms);
    let newest: BTreeMap<&str, Option<u64>> = by_time
        .iter()
        .copied()
        .map(|copy| (ArchiveOwner::region_name(&copy.region), copy.table_id))
        .collect();
    let mut tables: Vec<Table> = Vec::new();
    for (region, id) in newest {
        match tables.iter_mut().find(|it| id.is_some() && it.id == id) {
            Some(table) => table.regions.push(region),
            None => tables.push(Table { name, id, regions: vec![region], ..Table::default() }),
        }
    }
    for table in &mut tables {
        let own = copies.iter().copied().filter(|copy| {
            copy.table_id == table.id
                && table.regions.contains(&ArchiveOwner::region_name(&copy.region))
        });
        table.copies = own.collect();
    }
    tables
}

/// The table and the time of an unreadable copy are unknown, but a region numbers its backups in order.
fn may_be_needed(copy: &Archived, copies: &[&Archived], tables: &[Table], lost: &Lost) -> bool {
    let later = copies.iter().filter(|it| it.region == copy.region && it.number > copy.number);
    let Some(before_ms) = later.filter_map(|it| it.latest_ms).min() else { return true };
    let is_superseded =
        |table: &Table| table.best().is_some_and(|best| best.latest_ms >= Some(before_ms));
    !(lost.covers(copy) && tables.iter().all(is_superseded))
}
