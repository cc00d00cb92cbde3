//! Reads what a vault or an archive has of the lost cluster.
//!
//! Tested below and by `region/tests.rs`.

use crate::recovery::connection::Nodes;
use crate::recovery::report::time;
use crate::recovery::request::{RegionScope, Request, Scope};
use crate::recovery::target::send;
use anyhow::{bail, ensure};
use meridian_admin::calls;
use meridian_admin::types::{
    Archive, ArchiveQuery, Archived, ArchivedKind, DescribedTable, DescriptionsQuery,
    VaultDescriptions,
};
use meridian_control::region::ArchiveOwner;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct Source {
    pub cluster: String,
    /// Whether the cluster that listed the store is the one that wrote it.
    pub is_own_cluster: bool,
    /// The requested region, named as in the store. Empty if the whole cluster is requested.
    pub region: String,
    /// The region of the node that listed the store.
    pub listed_in: String,
    /// What tables are restored from: the copies in a vault, or the histories in an archive.
    pub entries: Vec<Archived>,
    /// The backups in an archive, which a recovery only mentions.
    pub backups: Vec<Archived>,
    pub stored: VaultDescriptions,
    /// The tables of the requested region that existed at the requested time, but have no copy that early.
    pub uncopied: Vec<String>,
}

impl Source {
    pub async fn read(nodes: &Nodes, request: &Request) -> anyhow::Result<Source> {
        if matches!(request.scope, Scope::Cluster(_)) && request.vault.is_none() {
            bail!("a whole cluster is recovered only from a vault");
        }
        let vault = request.vault.clone();
        let query = ArchiveQuery { vault: vault.clone(), at_ms: request.at_ms() };
        let listing = send(nodes, calls::archive(&query)).await?;
        let cluster = match (&request.scope, &request.from_cluster) {
            // The lost region may have belonged to this cluster.
            (Scope::Region(_), Some(cluster)) => cluster.clone(),
            (_, named) => source_cluster(&listing, named.as_deref())?.to_owned(),
        };
        let query = DescriptionsQuery { vault, cluster: cluster.clone() };
        let stored = send(nodes, calls::vault_descriptions(&query)).await?;
        Source::new(listing, cluster, stored, request)
    }

    pub fn new(
        listing: Archive,
        cluster: String,
        stored: VaultDescriptions,
        request: &Request,
    ) -> anyhow::Result<Source> {
        let is_own_cluster = listing.cluster.as_ref() == Some(&cluster);
        let mut entries = Vec::new();
        let mut backups = Vec::new();
        for entry in listing.archived.into_iter().filter(|it| it.cluster == cluster) {
            if request.vault.is_some() {
                entries.push(entry);
            } else if entry.kind == ArchivedKind::Table {
                // A history has the id of its table as its number.
                entries.push(Archived { table_id: Some(entry.number), ..entry });
            } else {
                backups.push(entry);
            }
        }
        let listed_in = listing.region.as_deref().map_or("", ArchiveOwner::region_name).to_owned();
        let region = String::new();
        let uncopied = Vec::new();
        let mut source = Source {
            cluster,
            is_own_cluster,
            region,
            listed_in,
            entries,
            backups,
            stored,
            uncopied,
        };
        if let Some(scope) = request.region_scope() {
            let own_region = listing.region.as_deref().filter(|_| is_own_cluster);
            let region = source.incarnation_of(request, scope, own_region)?;
            source.narrow_to_region(request, region);
        }
        match request.at_ms() {
            Some(at_ms) if request.vault.is_some() => source.drop_later_copies(at_ms),
            Some(at_ms) => source.backdate_descriptions(at_ms),
            None => {}
        }
        Ok(source)
    }

    /// The folder that a region's name stands for: that of its last incarnation, or of the previous one for the region
    /// that listed the store. `own_region` is the folder of that region, if it belongs to the same cluster.
    fn incarnation_of(
        &self,
        request: &Request,
        scope: &RegionScope,
        own_region: Option<&str>,
    ) -> anyhow::Result<String> {
        let named = owner(&scope.from_region);
        let described = self.stored.descriptions.iter().map(|it| &it.region);
        let known = self.entries.iter().map(|it| &it.region).chain(described);
        let known = known.filter(|it| request.includes_region(it));
        let last = known.map(|it| owner(it).incarnation()).max().unwrap_or(0);
        let incarnation = match (named.stated_incarnation(), own_region) {
            (Some(stated), _) => stated,
            (None, Some(own)) if request.includes_region(own) => {
                owner(own).incarnation().saturating_sub(1)
            }
            // The last incarnation may be the lost one, or its running successor.
            (None, Some(_)) if last > 0 => bail!(
                "this cluster has rebuilt region {name}; give --from-region {name}.{last} for its last incarnation, or \
                 {name}.{} for the previous one",
                last - 1,
                name = scope.from_region
            ),
            (None, _) => last,
        };
        Ok(named.in_incarnation(incarnation).region)
    }

    fn narrow_to_region(&mut self, request: &Request, region: String) {
        let incarnation = owner(&region).incarnation();
        let is_later = |stored: &str| {
            request.includes_region(stored) && owner(stored).incarnation() > incarnation
        };
        self.entries.retain(|it| !is_later(&it.region));
        self.backups.retain(|it| request.includes_region(&it.region) && !is_later(&it.region));
        self.stored.unreadable.retain(|it| it.region == region);
        // The cluster has outlived the region, so only the region's own description shows what it had.
        let descriptions = &mut self.stored.descriptions;
        if descriptions.iter().any(|it| it.cluster.former_regions.contains(&region)) {
            descriptions.retain(|it| it.region == region);
        }
        self.region = region;
    }

    /// Gives the described tables the names that their histories had at a time, and drops those that were created later.
    fn backdate_descriptions(&mut self, at_ms: u64) {
        let mut names = BTreeMap::new();
        let mut existing = BTreeSet::new();
        for history in &self.entries {
            let Some(name) = &history.name else { continue };
            if includes_time(history, at_ms) {
                existing.insert(history.number);
                names.insert(history.number, name.clone());
            } else {
                names.entry(history.number).or_insert_with(|| name.clone());
            }
        }
        let described = self.stored.descriptions.iter().flat_map(|it| &it.tables);
        existing.extend(described.clone().filter(|it| it.created_ms <= at_ms).map(|it| it.id));
        let later: BTreeSet<u64> =
            described.map(|it| it.id).filter(|id| !existing.contains(id)).collect();
        self.entries.retain(|it| !later.contains(&it.number));
        let backdate = |id: u64, name: &mut String| {
            if let Some(earlier) = names.get(&id) {
                name.clone_from(earlier);
            }
            !later.contains(&id)
        };
        for description in &mut self.stored.descriptions {
            description.tables.retain_mut(|it| backdate(it.id, &mut it.name));
            description.cluster.global_tables.retain_mut(|it| backdate(it.id, &mut it.name));
        }
    }

    /// A later description is dropped too, because it does not show all the tables that existed at that time.
    fn drop_later_copies(&mut self, at_ms: u64) {
        self.entries.retain(|it| it.latest_ms <= Some(at_ms));
        if self.stored.descriptions.iter().any(|it| it.at_ms > at_ms) {
            let of_region = self.stored.descriptions.iter().filter(|it| it.region == self.region);
            let existing = of_region.flat_map(|it| &it.tables).filter(|it| it.created_ms <= at_ms);
            let has_copy = |table: &DescribedTable| {
                self.entries.iter().any(|copy| match copy.table_id {
                    Some(id) => id == table.id,
                    None => copy.name.as_ref() == Some(&table.name),
                })
            };
            self.uncopied = existing.filter(|it| !has_copy(it)).map(|it| it.name.clone()).collect();
            self.stored = VaultDescriptions::default();
        }
    }
}

/// Interprets the name of a region as that of a folder.
fn owner(region: &str) -> ArchiveOwner {
    ArchiveOwner { cluster: String::new(), region: region.to_owned(), vault: None }
}

/// Whether a history can be restored to a time.
pub(crate) fn includes_time(history: &Archived, at_ms: u64) -> bool {
    // Times in this format sort chronologically.
    history.earliest <= Some(time(at_ms)) && Some(at_ms) <= history.latest_ms
}

/// The cluster that the operator has named, or else the only other one that has copies.
fn source_cluster<'a>(listing: &'a Archive, named: Option<&str>) -> anyhow::Result<&'a str> {
    let local_cluster = listing.cluster.as_deref();
    ensure!(
        named.is_none() || named != local_cluster,
        "--from-cluster names this cluster; restore single copies with `meridian admin restore --vault`"
    );
    let mut clusters: BTreeMap<&str, Vec<&Archived>> = BTreeMap::new();
    for copy in listing.archived.iter().filter(|it| Some(it.cluster.as_str()) != local_cluster) {
        clusters.entry(&copy.cluster).or_default().push(copy);
    }
    let matching = Vec::from_iter(clusters.keys().filter(|it| named.is_none_or(|id| id == **it)));
    if let [only] = matching[..] {
        return Ok(only);
    }
    ensure!(
        !clusters.is_empty(),
        "the vault has no copies of another cluster; check its `url` in the configuration of the nodes"
    );
    let described = clusters.iter().map(|(id, copies)| {
        let newest = copies.iter().filter_map(|it| it.latest.as_deref()).max();
        format!(
            "{id} ({} copies, the newest of {})",
            copies.len(),
            newest.unwrap_or("an unknown time")
        )
    });
    bail!(
        "give --from-cluster with one of the clusters in the vault: {}",
        Vec::from_iter(described).join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_is_the_only_other_cluster_or_must_be_named() {
        let source = |clusters: &[&str], named| {
            let copy = |id: &&str| Archived { cluster: (*id).to_owned(), ..Archived::default() };
            let archived = clusters.iter().map(copy).collect();
            let listing =
                Archive { cluster: Some("own".to_owned()), archived, ..Archive::default() };
            source_cluster(&listing, named).map_or_else(|error| error.to_string(), str::to_owned)
        };
        assert_eq!(source(&["a", "own", "a"], None), "a");
        assert_eq!(source(&["a", "b"], Some("b")), "b");
        for named in [None, Some("c")] {
            let error = source(&["a", "b", "b"], named);
            assert!(
                error.starts_with("give --from-cluster") && error.contains("b (2 copies"),
                "{error}"
            );
        }
        assert!(source(&["own"], None).contains("no copies of another cluster"));
        assert!(source(&["own", "a"], Some("own")).contains("names this cluster"));
    }
}
