//! What an operator asks a recovery for.

use meridian_admin::tool_tables::is_application_table;
use meridian_control::region::ArchiveOwner;
use std::collections::BTreeMap;

#[derive(Debug, Clone)]
pub struct Request {
    /// The vault to read; `None` for the archive.
    pub vault: Option<String>,
    /// The id of the lost cluster; `None` for the only other cluster in the store.
    pub from_cluster: Option<String>,
    /// The only tables to recover; empty for all.
    pub tables: Vec<String>,
    pub excluded: Vec<String>,
    pub is_dry_run: bool,
    pub scope: Scope,
}

#[derive(Debug, Clone)]
pub enum Scope {
    /// Every region, with replicas, routes and activities.
    Cluster(ClusterScope),
    /// The tables of one lost region, into the region of the nodes.
    Region(RegionScope),
}

#[derive(Debug, Clone, Default)]
pub struct ClusterScope {
    /// The region that takes the place of a lost region, if its name differs.
    pub renamed_regions: BTreeMap<String, String>,
    /// The lost region whose table is recovered, by ambiguous table name.
    pub choices: BTreeMap<String, String>,
    /// Resume the activities instead of restoring tables.
    pub resumes: bool,
}

#[derive(Debug, Clone, Default)]
pub struct RegionScope {
    pub from_region: String,
    /// The time to restore; `None` for the latest.
    pub at_ms: Option<u64>,
    /// The tables that are restored to their own latest time.
    pub separately: Vec<String>,
}

impl Request {
    pub(crate) fn region_scope(&self) -> Option<&RegionScope> {
        match &self.scope {
            Scope::Cluster(_) => None,
            Scope::Region(scope) => Some(scope),
        }
    }

    pub(crate) fn at_ms(&self) -> Option<u64> {
        self.region_scope()?.at_ms
    }

    /// Whether a region, named as in the store, is one whose tables are requested.
    pub(crate) fn includes_region(&self, stored: &str) -> bool {
        self.region_scope().is_none_or(|scope| {
            ArchiveOwner::region_name(&scope.from_region) == ArchiveOwner::region_name(stored)
        })
    }

    /// Whether the operator has asked for a table by its name.
    pub(crate) fn names(&self, table: &str) -> bool {
        let separately = self.region_scope().into_iter().flat_map(|it| &it.separately);
        self.tables.iter().chain(separately).any(|name| name == table)
    }

    pub(crate) fn selects(&self, table: &str) -> bool {
        (self.tables.is_empty() || self.names(table))
            && self.excluded.iter().all(|name| name != table)
    }

    /// Whether the recovery is incomplete without this table. Drills and the monitor recreate their own tables.
    pub(crate) fn requires(&self, table: &str) -> bool {
        let is_named = self.names(table) || self.choice(table).is_some();
        self.selects(table) && (is_application_table(table) || is_named)
    }

    /// The lost region that the operator has chosen for an ambiguous table name.
    pub(crate) fn choice(&self, table: &str) -> Option<&str> {
        match &self.scope {
            Scope::Cluster(scope) => scope.choices.get(table).map(String::as_str),
            Scope::Region(_) => None,
        }
    }
}
