//! The progress of filling a region with table replicas, combined from the responses of the other regions.

use crate::types::{Fill, ReplicaState, TableFill};
use std::collections::BTreeMap;

pub struct FillProgress<'a> {
    /// For each table, the first report that shows a replica.
    pub tables: BTreeMap<&'a str, &'a TableFill>,
    /// Why a requested table may be missing from `tables`.
    pub incomplete_list: Option<&'a str>,
    /// The requested tables that exist in none of the regions.
    pub missing: Vec<&'a str>,
}

impl<'a> FillProgress<'a> {
    /// Without `wanted`, all tables are requested.
    pub fn of(responses: &'a [Fill], wanted: Option<&'a [String]>) -> Self {
        let mut tables: BTreeMap<&str, &TableFill> = BTreeMap::new();
        for table in responses.iter().flat_map(|it| &it.tables) {
            let name = table.name.as_str();
            if tables.get(name).is_none_or(|known| known.replica.is_none()) {
                tables.insert(name, table);
            }
        }
        let names = wanted.into_iter().flatten().map(String::as_str);
        let mut missing: Vec<_> = names.filter(|name| !tables.contains_key(name)).collect();
        let stale = responses.iter().find_map(|response| response.problem.as_deref());
        let incomplete_list = stale.filter(|_| wanted.is_none() || !missing.is_empty());
        missing.retain(|_| stale.is_none());
        FillProgress { tables, incomplete_list, missing }
    }

    /// The tables whose new replica is in this state.
    pub fn with(&self, state: &ReplicaState) -> Vec<&'a str> {
        let chosen = self.tables.iter().filter(|(_, table)| table.replica.as_ref() == Some(state));
        chosen.map(|(name, _)| *name).collect()
    }

    pub fn finished(&self) -> usize {
        self.with(&ReplicaState::Active).len() + self.with(&ReplicaState::CreationFailed).len()
    }

    pub fn is_complete(&self) -> bool {
        self.incomplete_list.is_none() && self.finished() == self.tables.len()
    }

    /// Why a table has no replica yet.
    pub fn problem(&self) -> Option<String> {
        let mut waiting = self.tables.values().filter(|table| table.replica.is_none());
        let table_problem = waiting
            .find_map(|table| Some(format!("table {}: {}", table.name, table.problem.as_ref()?)));
        table_problem.or(self.incomplete_list.map(str::to_owned))
    }

    /// The reason why a finished fill lacks some tables, if it does.
    pub fn failure(&self) -> Option<String> {
        let failed = self.with(&ReplicaState::CreationFailed);
        if !self.missing.is_empty() {
            return Some(format!("no other region has a table {}", self.missing.join(", ")));
        }
        (!failed.is_empty()).then(|| {
            format!(
                "the region has other tables with these names, so they were not copied: {}",
                failed.join(", ")
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(state: ReplicaState) -> Fill {
        let table = TableFill { name: "a".into(), replica: Some(state), problem: None };
        Fill { tables: vec![table], ..Fill::default() }
    }

    #[test]
    fn a_stale_catalog_proves_neither_completion_nor_absence() {
        let responses = [
            report(ReplicaState::Active),
            Fill { problem: Some("no quorum".into()), ..Fill::default() },
        ];
        let names = ["a", "b"].map(String::from);
        let is_complete = |responses: &[Fill], tables: Option<&[String]>| {
            let progress = FillProgress::of(responses, tables);
            progress.failure().is_none().then(|| progress.is_complete())
        };
        assert_eq!(is_complete(&responses, None), Some(false));
        assert_eq!(is_complete(&responses, Some(&names)), Some(false));
        assert_eq!(is_complete(&responses, Some(&names[..1])), Some(true));
        assert_eq!(is_complete(&responses[..1], None), Some(true));
        assert_eq!(is_complete(&responses[..1], Some(&names)), None);
    }

    #[test]
    fn a_replica_that_cannot_be_created_is_a_failure() {
        let responses = [report(ReplicaState::CreationFailed)];
        let progress = FillProgress::of(&responses, None);
        assert!(progress.is_complete() && progress.failure().is_some());
    }
}
