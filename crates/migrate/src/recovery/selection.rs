//! Decides from a store's listing and descriptions which tables a lost cluster had, and which copies belong to each. In an
//! archive, histories take the place of copies.
//!
//! # Invariants
//!
//! - A table counts as deleted only if it is absent from a description that was written after its copy.
//! - Copies from different regions belong to one table only if they have the same table id, or a description lists
//!   those regions for the table.
//!
//! Tested by `selection/tests.rs`.

#[cfg(test)]
pub(crate) mod tests;

use crate::recovery::report::{restore_command, time};
use crate::recovery::request::Request;
use meridian_admin::types::{
    Archived, ArchivedKind, ClusterDescription, DescribedGlobalTable, DescribedTable,
    RegionDescription,
};
use meridian_control::region::ArchiveOwner;
use std::collections::BTreeMap;

/// Two copies count as equally complete if their `complete_ms` differ by at most this much. Both then contain the same
/// writes of a region that had stopped replicating.
pub(crate) const SAME_COMPLETENESS_MS: u64 = 5_000;
/// One copy is clearly later than another if their points in time differ by more than this.
pub(crate) const CLEARLY_LATER_MS: u64 = 60_000;

/// The copy of a table with the newest data. If a copy has no `complete_ms`, its point
/// in time is used instead.
fn newest<'a>(copies: &[&'a Archived]) -> Option<&'a Archived> {
    // A copy contains every write of the earlier copies of its region, even if its own `complete_ms` is lower.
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

/// Among the copies or histories of a table, the latest of another region that may have writes that `region` lacks after
/// `complete_at`. A region that was lost first has none, because its entries end at about that time.
pub(crate) fn later_entry<'a>(
    entries: impl Iterator<Item = &'a Archived>,
    region: &str,
    complete_at: &str,
) -> Option<&'a Archived> {
    let region = ArchiveOwner::region_name(region);
    let others = entries.filter(|it| ArchiveOwner::region_name(&it.region) != region);
    let latest = others.max_by_key(|it| it.latest_ms)?;
    let earlier = time(latest.latest_ms?.saturating_sub(SAME_COMPLETENESS_MS));
    // Times in this format sort chronologically.
    (earlier.as_str() > complete_at).then_some(latest)
}

/// The lost cluster, according to the descriptions in the vault.
pub(crate) struct LostCluster<'a> {
    /// The description from the region that knew the latest revision.
    pub cluster: Option<&'a ClusterDescription>,
    /// The descriptions of the regions that were still members of the cluster, oldest first.
    pub regions: Vec<&'a RegionDescription>,
}

impl<'a> LostCluster<'a> {
    pub fn new(descriptions: &'a [RegionDescription]) -> Self {
        let mut regions = Vec::from_iter(descriptions);
        regions.sort_by_key(|it| (it.revision, it.at_ms));
        let cluster = regions.last().map(|it| &it.cluster);
        regions.retain(|it| cluster.is_some_and(|all| !all.former_regions.contains(&it.region)));
        LostCluster { cluster, regions }
    }

    pub fn region(&self, stored: &str) -> Option<&'a RegionDescription> {
        self.regions.iter().copied().find(|it| it.region == stored)
    }

    /// Whether the descriptions would list the table of a copy if it still existed.
    fn would_list_table_of(&self, copy: &Archived) -> bool {
        self.is_former(&copy.region) || self.description_after(copy).is_some()
    }

    fn is_former(&self, stored: &str) -> bool {
        self.cluster.is_some_and(|all| all.former_regions.iter().any(|it| it == stored))
    }

    /// The description of a copy's region, if it was written after the backup or the history began.
    fn description_after(&self, copy: &Archived) -> Option<&'a RegionDescription> {
        self.region(&copy.region).filter(|it| {
            if copy.kind == ArchivedKind::Table {
                // Times in this format sort chronologically.
                copy.earliest < Some(time(it.at_ms))
            } else {
                copy.number <= it.last_backup
            }
        })
    }

    /// Whether a history's region no longer archived its table in the end.
    pub fn had_recovery_disabled(&self, history: &Archived) -> bool {
        let archiving = self.description_after(history).and_then(|it| it.archiving.as_ref());
        self.is_former(&history.region)
            || archiving.is_some_and(|it| !it.tables.contains(&history.number))
    }

    fn tables(&self) -> Vec<Table<'a>> {
        let mut tables: BTreeMap<(u64, &str), Table> = BTreeMap::new();
        for description in &self.regions {
            for listed in &description.tables {
                let table = tables.entry((listed.id, &listed.name)).or_default();
                let region = ArchiveOwner::region_name(&description.region);
                table.listings.push((region, listed));
                // If the table is not global, an earlier listing belongs to a replica that has since been
                // removed.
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
pub(crate) struct Table<'a> {
    pub name: &'a str,
    id: Option<u64>,
    pub is_described: bool,
    /// The regions that served it.
    pub regions: Vec<&'a str>,
    pub global: Option<&'a DescribedGlobalTable>,
    /// The description of the table in each region.
    pub listings: Vec<(&'a str, &'a DescribedTable)>,
    pub copies: Vec<&'a Archived>,
}

impl<'a> Table<'a> {
    /// The copy with the newest data.
    pub fn newest_copy(&self) -> Option<&'a Archived> {
        newest(&self.copies)
    }

    /// Why the newest copy is not enough, if it may lack writes that another region's copy has. Regions that are cut
    /// off from each other make such copies until one is marked Lost, and nothing shows which of them had the traffic.
    pub fn divergence_message(&self, vault: &str) -> Option<String> {
        let chosen = self.newest_copy()?;
        let complete_ms = chosen.complete_ms?;
        if chosen.latest_ms <= Some(complete_ms + SAME_COMPLETENESS_MS) {
            return None;
        }
        let other = later_entry(self.copies.iter().copied(), &chosen.region, &time(complete_ms))?;
        Some(format!(
            "backup {} of {} may lack the writes that other regions acknowledged after {}, and backup {} of {} may \
             have them; restore that one too and compare the two: `{}`",
            chosen.number,
            chosen.region,
            time(complete_ms),
            other.number,
            other.region,
            restore_command(other, Some(vault))
        ))
    }

    /// Whether a requested region served the table, or may have got a replica since it was described.
    fn is_in_scope(&self, lost: &LostCluster, request: &Request) -> bool {
        let is_new_replica = |copy: &&Archived| {
            request.includes_region(&copy.region) && !lost.would_list_table_of(copy)
        };
        self.regions.iter().any(|it| request.includes_region(it))
            || self.copies.iter().any(is_new_replica)
    }

    fn has_name_of(&self, copy: &Archived) -> bool {
        copy.name.as_deref() == Some(self.name)
    }

    /// Whether a copy belongs to this table, which must come from a description.
    fn owns(&self, copy: &Archived, lost: &LostCluster) -> bool {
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
pub(crate) struct Selection<'a> {
    /// The tables with a unique name. Those that the request requires may have no copy.
    pub tables: Vec<Table<'a>>,
    /// Each entry has the tables that share a name.
    pub ambiguous: Vec<Vec<Table<'a>>>,
    /// The tables that only regions other than the requested one had.
    pub elsewhere: Vec<Table<'a>>,
    /// The newest copy of each table that no longer existed in the requested regions.
    pub deleted: Vec<&'a Archived>,
    /// The copies that cannot be read and may be needed.
    pub unreadable: Vec<&'a Archived>,
}

/// `copies` all belong to one cluster.
pub(crate) fn select<'a>(
    copies: &[&'a Archived],
    lost: &LostCluster<'a>,
    request: &Request,
) -> Selection<'a> {
    let mut tables = lost.tables();
    let mut by_id = BTreeMap::new();
    let mut by_name = BTreeMap::new();
    for (index, table) in tables.iter().enumerate() {
        by_id.entry(table.id).or_insert_with(Vec::new).push(index);
        by_name.entry(table.name).or_insert_with(Vec::new).push(index);
    }
    let mut former: Vec<&'a Archived> = Vec::new();
    let mut undescribed: BTreeMap<&'a str, Vec<&'a Archived>> = BTreeMap::new();
    for &copy in copies {
        let Some(name) = copy.name.as_deref() else { continue };
        let candidates = copy.table_id.map_or(by_name.get(name), |id| by_id.get(&Some(id)));
        match candidates.into_iter().flatten().find(|index| tables[**index].owns(copy, lost)) {
            Some(index) => tables[*index].copies.push(copy),
            None if lost.would_list_table_of(copy) => former.push(copy),
            None => undescribed.entry(name).or_default().push(copy),
        }
    }
    for (name, copies) in undescribed {
        let newest = tables_of(name, &copies);
        let is_superseded = |copy: &&Archived| {
            copy.kind == ArchivedKind::Table && newest.iter().all(|it| !it.copies.contains(copy))
        };
        former.extend(copies.iter().copied().filter(is_superseded));
        tables.extend(newest);
    }

    let mut elsewhere = Vec::new();
    let mut wanted_by_name: BTreeMap<&str, Vec<Table>> = BTreeMap::new();
    let is_wanted = |table: &Table| {
        request.requires(table.name) || request.selects(table.name) && !table.copies.is_empty()
    };
    for table in tables.into_iter().filter(is_wanted) {
        if table.is_in_scope(lost, request) {
            wanted_by_name.entry(table.name).or_default().push(table);
        } else {
            former.extend(table.copies.iter().copied());
            elsewhere.push(table);
        }
    }
    former.retain(|copy| {
        request.includes_region(&copy.region)
            && copy.name.as_deref().is_some_and(|name| request.selects(name))
    });
    let mut selection =
        Selection { elsewhere, deleted: newest_of_each(&former), ..Selection::default() };
    for (name, mut tables) in wanted_by_name {
        let choice = request.choice(name);
        let is_chosen = |table: &Table| table.regions.iter().any(|it| Some(*it) == choice);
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
        copy.name.is_none() && may_be_needed(copy, copies, &selection.tables, lost, request)
    };
    selection.unreadable = copies.iter().copied().filter(is_needed).collect();
    selection
}

/// The newest copy of each table, ordered by name.
fn newest_of_each<'a>(copies: &[&'a Archived]) -> Vec<&'a Archived> {
    let mut by_table: BTreeMap<_, Vec<&Archived>> = BTreeMap::new();
    for &copy in copies {
        by_table.entry((&copy.name, copy.table_id)).or_default().push(copy);
    }
    by_table.values().filter_map(|copies| newest(copies)).collect()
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
        let own_copies = copies.iter().copied().filter(|copy| {
            copy.table_id == table.id
                && table.regions.contains(&ArchiveOwner::region_name(&copy.region))
        });
        table.copies = own_copies.collect();
    }
    tables
}

/// The table and the time of an unreadable copy are unknown, but a region numbers its backups in order.
fn may_be_needed(
    copy: &Archived,
    copies: &[&Archived],
    tables: &[Table],
    lost: &LostCluster,
    request: &Request,
) -> bool {
    if copy.kind == ArchivedKind::Table {
        let is_requested = request.tables.is_empty() && request.includes_region(&copy.region);
        return is_requested && !lost.is_former(&copy.region);
    }
    let later = copies.iter().filter(|it| it.region == copy.region && it.number > copy.number);
    let Some(before_ms) = later.filter_map(|it| it.latest_ms).min() else { return true };
    let is_superseded =
        |table: &Table| table.newest_copy().is_some_and(|best| best.latest_ms >= Some(before_ms));
    let are_named = !request.tables.is_empty() && tables.len() >= request.tables.len();
    let are_known = are_named || lost.would_list_table_of(copy);
    !(are_known && tables.iter().all(is_superseded))
}
