//! Decides in which regions of the new cluster a table is recovered.
//!
//! Tested below.

use crate::recovery::selection::Table;
use meridian_admin::types::{Archived, DescribedGlobalTable, ReadShare};
use meridian_control::region::ArchiveOwner;
use std::collections::BTreeMap;

/// Which region of the new cluster takes the place of each lost one.
pub(super) struct RegionMap {
    pub active: Vec<String>,
    /// The new region for each lost region that `--map-region` names.
    pub renamed: BTreeMap<String, String>,
}

impl RegionMap {
    pub fn get(&self, lost: &str) -> Option<&str> {
        let name = self.renamed.get(lost).map_or(lost, String::as_str);
        self.active.iter().map(String::as_str).find(|it| *it == name)
    }
}

/// The error message for regions that [`RegionMap::get`] does not find.
pub(super) fn missing_regions_message(regions: &[&str]) -> String {
    format!(
        "this cluster has no Active region {}; add it and repeat the command, or give --map-region {}=REGION",
        regions.join(" or "),
        regions.first().unwrap_or(&"LOST")
    )
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Placement {
    /// The region that restores the copy.
    pub home: String,
    /// The other regions that serve the table.
    pub replicas: Vec<String>,
    pub is_strong: bool,
    pub witness: Option<String>,
    pub write_region: Option<String>,
    pub read_share: Option<ReadShare>,
    pub rpo_limit_ms: Option<u64>,
    /// The lost regions of the table that have no successor.
    pub missing_regions: Vec<String>,
}

/// `restored_in` is the region in which an earlier command restored the table. Returns `None` if none of the table's
/// regions has a successor.
pub(super) fn place(
    table: &Table,
    copy: &Archived,
    map: &RegionMap,
    restored_in: Option<&str>,
) -> Option<Placement> {
    let witness = table.global.and_then(|it| it.witness.as_deref());
    let mut lost = table.regions.clone();
    // The copy has the regional settings and the named key of its own region.
    lost.sort_by_key(|region| *region != ArchiveOwner::region_name(&copy.region));
    let mut regions = Vec::from_iter(restored_in);
    // Without a description, a table is not known to have had replicas, however many regions have copied it.
    let regions_max = if table.global.is_some() { usize::MAX } else { 1 };
    for region in lost.iter().filter_map(|it| map.get(it)) {
        if !regions.contains(&region) && regions.len() < regions_max {
            regions.push(region);
        }
    }
    let (home, others) = regions.split_first()?;
    let regional = Placement { home: (*home).to_owned(), ..Placement::default() };
    let Some(global) = table.global else { return Some(regional) };
    let missing_regions = lost.iter().copied().chain(witness).filter(|it| map.get(it).is_none());
    let regional =
        Placement { missing_regions: missing_regions.map(str::to_owned).collect(), ..regional };
    let replicas = others.iter().map(|it| (*it).to_owned()).collect();
    let mapped = |region: &str| map.get(region).map(str::to_owned);
    let DescribedGlobalTable { is_strong, write_region, read_share, rpo_limit_ms, .. } = global;
    Some(if *is_strong {
        let witness = witness.and_then(mapped).filter(|it| !regions.contains(&&**it));
        // Asynchronous replicas would return stale items to the strong reads of its applications.
        match regions.len() + usize::from(witness.is_some()) == meridian_control::strong::REGIONS {
            true => Placement { replicas, is_strong: true, witness, ..regional },
            false => regional,
        }
    } else if others.is_empty() {
        regional
    } else {
        let share = |it: &ReadShare| Some(ReadShare { region: mapped(&it.region)?, ..*it });
        Placement {
            replicas,
            write_region: write_region.as_deref().and_then(mapped),
            read_share: read_share.as_ref().and_then(share),
            rpo_limit_ms: *rpo_limit_ms,
            ..regional
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recovery::selection::tests::copy;

    fn names(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// The copy is from the region `b`.
    fn place_table(
        global: &DescribedGlobalTable,
        active: &str,
        renamed: &[(&str, &str)],
        restored_in: Option<&str>,
    ) -> Option<Placement> {
        let mut table = Table::default();
        table.regions = global.replicas.iter().map(String::as_str).collect();
        table.global = Some(global);
        let renamed = renamed.iter().map(|(lost, new)| ((*lost).to_owned(), (*new).to_owned()));
        let map = RegionMap { active: names(active), renamed: renamed.collect() };
        place(&table, &copy("b.1", 1, 1, "t", 5), &map, restored_in)
    }

    #[test]
    fn a_table_gets_the_regions_that_exist_and_stays_where_it_was_restored() {
        let global = DescribedGlobalTable {
            replicas: names("a b c"),
            write_region: Some("c".to_owned()),
            rpo_limit_ms: Some(5000),
            ..DescribedGlobalTable::default()
        };
        let summary = |active, renamed: &[(&str, &str)], restored_in| {
            let it = place_table(&global, active, renamed, restored_in)?;
            Some((it.home, it.replicas, it.write_region, it.missing_regions))
        };
        let expected = |home: &str, replicas, write_region: Option<&str>, missing_regions| {
            Some((
                home.to_owned(),
                names(replicas),
                write_region.map(str::to_owned),
                names(missing_regions),
            ))
        };
        assert_eq!(summary("a b c", &[], None), expected("b", "a c", Some("c"), ""));
        assert_eq!(summary("a b c", &[], Some("a")), expected("a", "b c", Some("c"), ""));
        assert_eq!(summary("a b", &[], None), expected("b", "a", None, "c"));
        assert_eq!(summary("a x", &[("c", "x")], None), expected("a", "x", Some("x"), "b"));
        assert_eq!(summary("x", &[], None), None);
        let merged = place_table(&global, "a", &[("b", "a"), ("c", "a")], None);
        assert_eq!(merged, Some(Placement { home: "a".to_owned(), ..Placement::default() }));
    }

    #[test]
    fn a_strong_table_gets_three_regions_or_one() {
        let global = DescribedGlobalTable {
            replicas: names("a b"),
            is_strong: true,
            witness: Some("c".to_owned()),
            ..DescribedGlobalTable::default()
        };
        let whole = place_table(&global, "a b c", &[], None).unwrap();
        assert_eq!(
            (whole.is_strong, whole.replicas, whole.witness),
            (true, names("a"), Some("c".to_owned()))
        );
        let alone = |missing_regions| {
            Some(Placement { home: "b".to_owned(), missing_regions, ..Placement::default() })
        };
        assert_eq!(place_table(&global, "a b", &[], None), alone(names("c")));
        assert_eq!(place_table(&global, "a b", &[("c", "a")], None), alone(Vec::new()));
    }
}
