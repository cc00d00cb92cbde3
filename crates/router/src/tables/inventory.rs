//! Which tables each region has, as far as the router knows.
//!
//! Regions are indexes in the order of preference, and times are durations since the router started.
//!
//! Tested below.

use meridian_control::strong::WITNESS_SUFFIX;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time for which a node's list may lack a change that another node has acknowledged.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// The longest time for which an observed change overrides the lists, even if the region cannot be listed.
const RECENT_TIME_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Inventory {
    regions: BTreeMap<usize, Tables>,
    /// Whether the inventory differs from the state file.
    is_changed: bool,
    /// Caches the results of [`Inventory::lacks_tables_of_others`] until the next change.
    lacks_tables_of_others: RefCell<BTreeMap<usize, bool>>,
}

#[derive(Debug, Default)]
struct Tables {
    names: BTreeSet<String>,
    /// The details from the last list, or `None` before the first. The state file omits them.
    details: Option<BTreeMap<String, Details>>,
    /// Tables that were created (true) or deleted through this router, and when. They override older lists.
    recent: BTreeMap<String, (bool, Duration)>,
    /// The tables that were removed from the region. Each is kept while another region has a table of that name.
    removed: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Details {
    /// The replicas of a global table have the same id.
    pub(super) id: u64,
    pub(super) is_creating: bool,
}

impl Inventory {
    /// Takes the tables of a region from the state file.
    pub(crate) fn restore(
        &mut self,
        region: usize,
        names: BTreeSet<String>,
        removed: BTreeSet<String>,
    ) {
        self.regions.insert(region, Tables { names, removed, ..Tables::default() });
    }

    /// Replaces the tables of a region by a list that was requested at `requested`.
    pub(crate) fn record_list(
        &mut self,
        region: usize,
        mut names: BTreeSet<String>,
        requested: Duration,
    ) {
        let tables = self.regions.entry(region).or_default();
        tables.recent.retain(|_, (_, observed)| requested < *observed + SETTLE_TIME);
        for (name, (exists, _)) in &tables.recent {
            set(&mut names, name, *exists);
        }
        tables.removed.extend(tables.names.difference(&names).cloned());
        self.is_changed |= tables.names != names;
        tables.names = names;
        self.after_change();
    }

    fn after_change(&mut self) {
        self.lacks_tables_of_others.get_mut().clear();
        let removed = self.regions.values().flat_map(|tables| &tables.removed);
        let gone = removed.filter(|name| self.holders(name).next().is_none());
        let gone: BTreeSet<String> = gone.cloned().collect();
        for Tables { names, removed, .. } in self.regions.values_mut() {
            removed.retain(|name| !gone.contains(name) && !names.contains(name));
        }
    }

    pub(super) fn record_details(&mut self, region: usize, details: BTreeMap<String, Details>) {
        self.regions.entry(region).or_default().details = Some(details);
    }

    fn details(&self, region: usize) -> Option<&BTreeMap<String, Details>> {
        self.regions.get(&region)?.details.as_ref()
    }

    /// Whether two regions were listed with replicas of one table. None until both have been listed.
    pub(super) fn are_replicas(&self, regions: [usize; 2], table: &str) -> Option<bool> {
        let id = |region| Some(self.details(region)?.get(table).map(|it| it.id));
        let one = id(regions[0])?;
        let other = id(regions[1])?;
        Some(one.is_some() && one == other)
    }

    pub(crate) fn is_creating(&self, region: usize, table: &str) -> bool {
        self.details(region).and_then(|all| all.get(table)).is_some_and(|it| it.is_creating)
    }

    /// The regions that have a table.
    pub(super) fn holders<'a>(&'a self, table: &'a str) -> impl Iterator<Item = usize> + 'a {
        self.regions.keys().copied().filter(move |region| self.has(*region, table))
    }

    /// Whether any region has the table.
    pub(crate) fn exists(&self, table: &str) -> bool {
        self.holders(table).next().is_some()
    }

    pub(super) fn is_only_in_other_regions(&self, region: usize, table: &str) -> bool {
        !self.has(region, table) && self.holders(table).next().is_some()
    }

    pub(super) fn was_removed(&self, region: usize, table: &str) -> bool {
        self.regions.get(&region).is_some_and(|tables| tables.removed.contains(table))
    }

    pub(crate) fn removed(&self, region: usize) -> BTreeSet<String> {
        self.regions.get(&region).map(|tables| tables.removed.clone()).unwrap_or_default()
    }

    /// Whether another region has a table that `region` lacks.
    pub(super) fn lacks_tables_of_others(&self, region: usize) -> bool {
        *self.lacks_tables_of_others.borrow_mut().entry(region).or_insert_with(|| {
            let mut names = self.regions.values().flat_map(|tables| &tables.names);
            names.any(|name| !self.has(region, name))
        })
    }

    /// A table was created or deleted through this router.
    pub(super) fn record_change(&mut self, region: usize, name: &str, exists: bool, now: Duration) {
        let tables = self.regions.entry(region).or_default();
        tables.recent.retain(|_, (_, observed)| now < *observed + RECENT_TIME_MAX);
        tables.recent.insert(name.to_owned(), (exists, now));
        if !exists {
            self.is_changed |= tables.removed.insert(name.to_owned());
        }
        self.is_changed |= set(&mut tables.names, name, exists);
        self.after_change();
    }

    /// Whether an observed change is old enough to be checked against a new list.
    pub(super) fn needs_list(&self, region: usize, now: Duration) -> bool {
        let mut recent = self.regions.get(&region).into_iter().flat_map(|t| t.recent.values());
        recent.any(|(_, observed)| now >= *observed + SETTLE_TIME)
    }

    /// The region was removed from the cluster, and its tables with it.
    pub(crate) fn forget(&mut self, region: usize) {
        self.is_changed |= self.regions.remove(&region).is_some();
        self.lacks_tables_of_others.get_mut().clear();
    }

    pub(super) fn has(&self, region: usize, table: &str) -> bool {
        self.regions.get(&region).is_some_and(|tables| tables.names.contains(table))
    }

    pub(crate) fn names(&self, region: usize) -> BTreeSet<String> {
        self.regions.get(&region).map(|tables| tables.names.clone()).unwrap_or_default()
    }

    /// Whether a node of the region has listed its tables since the router started.
    pub(crate) fn is_listed(&self, region: usize) -> bool {
        self.details(region).is_some()
    }

    /// The tables of a region that none of `others` has.
    pub(crate) fn tables_missing_from(&self, region: usize, others: &[usize]) -> Vec<String> {
        let mut names = self.names(region);
        names.retain(|name| {
            !name.ends_with(WITNESS_SUFFIX) && !others.iter().any(|other| self.has(*other, name))
        });
        Vec::from_iter(names)
    }

    /// Whether anything has changed since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }
}

/// Returns whether the set changed.
fn set(names: &mut BTreeSet<String>, name: &str, exists: bool) -> bool {
    if exists { names.insert(name.to_owned()) } else { names.remove(name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn a_removal_is_remembered_while_another_region_has_the_table() {
        let mut inventory = Inventory::default();
        let now = Duration::from_secs(10);
        inventory.record_list(0, names(&["gone", "kept"]), now);
        inventory.record_list(1, names(&["gone", "kept"]), now);
        inventory.record_list(0, names(&["kept"]), now);
        inventory.record_list(0, names(&["kept"]), 1_000 * now);
        assert!(inventory.was_removed(0, "gone") && !inventory.was_removed(0, "kept"));
        inventory.record_list(1, names(&["kept"]), 1_000 * now);
        assert!(!inventory.was_removed(0, "gone"));
    }

    #[test]
    fn an_observed_change_overrides_lists_until_every_node_has_it() {
        let mut inventory = Inventory::default();
        let now = Duration::from_secs(10);
        inventory.record_list(0, names(&["old"]), Duration::ZERO);
        inventory.record_change(0, "new", true, now);
        inventory.record_change(0, "old", false, now);
        assert!(inventory.take_changed());
        inventory.record_list(0, names(&["old"]), now);
        assert_eq!(inventory.names(0), names(&["new"]));
        assert!(!inventory.take_changed() && !inventory.needs_list(0, now));

        let later = now + SETTLE_TIME;
        assert!(inventory.needs_list(0, later));
        inventory.record_list(0, names(&["old"]), later);
        assert_eq!(inventory.names(0), names(&["old"]));
        assert!(inventory.take_changed() && !inventory.needs_list(0, later));
    }
}
