//! A drill's changes to the write regions and read shares of tables.
//!
//! An evacuation or a failover moves the tables whose write region it takes out of service, and a failback does not
//! move them back. The drill therefore journals their write regions and restores them itself.
//!
//! # Invariants
//!
//! - An application table is moved only to its journaled write region, and only if the drill disrupted that region.
//!
//! Tested below, and by `tests/operations/drills/test_scenarios.py`.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use meridian_admin::calls;
use meridian_admin::types::{MoveRequest, ReadShare, ShareReadsRequest, TableRoute};

use super::journal::Changes;
use super::operator::Operator;
use crate::cluster::admin;
use crate::scenario::Routing;
use crate::workload::load::retry;

/// Longest time for which a change of a route is retried.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(30);

impl Changes {
    /// Keeps the entries of the regions that have not been restored yet, and replaces the others.
    fn note_write_regions(&mut self, routes: Vec<TableRoute>) {
        self.write_regions
            .retain(|_, region| self.regions.get(region).is_some_and(|claim| claim.disrupted));
        for route in routes.into_iter().filter(|route| !self.tables.contains(&route.table)) {
            if let Some(region) = route.write_region {
                self.write_regions.entry(route.table).or_insert(region);
            }
        }
    }

    /// The tables that have left `region` for another write region. Only an operator removes a write region.
    fn moved_from(&self, region: &str, routes: Vec<TableRoute>) -> Vec<String> {
        let has_left = |route: &TableRoute| {
            self.write_regions.get(&route.table).is_some_and(|original| original == region)
                && route.write_region.as_ref().is_some_and(|present| present != region)
        };
        routes.into_iter().filter(has_left).map(|route| route.table).collect()
    }
}

impl Operator {
    async fn routes(&self) -> anyhow::Result<Vec<TableRoute>> {
        Ok(admin::regions(&self.access.cluster()?).await?.table_routes)
    }

    /// Changes the route of tables through the nodes of `region`, with retries, because a repetition changes nothing.
    /// Returns for how many milliseconds a move held writes.
    pub async fn route(
        &self,
        tables: Vec<String>,
        region: &str,
        routing: Routing,
    ) -> anyhow::Result<Option<u64>> {
        let (nodes, mut turn) = (admin::of_region(&self.access.cluster()?, region)?, 0);
        ensure!(!nodes.is_empty(), "region {region} has no node");
        let attempt = async || {
            turn += 1;
            let (node, tables, region) =
                (&nodes[turn % nodes.len()], tables.clone(), region.to_owned());
            if let Routing::ShareReads { percent } = routing {
                let read_share = (percent > 0).then_some(ReadShare { region, percent });
                node.send(&calls::share_reads(&ShareReadsRequest { tables, read_share })).await?;
                return Ok(None);
            }
            let write_region = (routing == Routing::Move).then_some(region);
            Ok(node.send(&calls::move_tables(&MoveRequest { tables, write_region })).await?.took_ms)
        };
        retry(ROUTE_TIMEOUT, attempt).await
    }

    /// Removes the write region and the read share of a table of the drill. Returns whether it had either.
    pub async fn clear_route(&self, table: &str) -> anyhow::Result<bool> {
        let route = self.routes().await?.into_iter().find(|route| route.table == table);
        let Some(TableRoute { write_region, read_share, .. }) = route else { return Ok(false) };
        let share = read_share.map(|share| (share.region, Routing::ShareReads { percent: 0 }));
        for (region, routing) in share.into_iter().chain(write_region.zip(Some(Routing::Anywhere)))
        {
            let cleared = self.route(vec![table.to_owned()], &region, routing).await;
            cleared.with_context(|| format!("the {} failed", routing.label(&region)))?;
        }
        Ok(true)
    }

    /// Records the write regions of application tables, before any step of a trial can change them.
    pub async fn record_write_regions(&self) -> anyhow::Result<()> {
        let routes = self.routes().await.context("cannot read the write regions of tables")?;
        self.journal.record(|changes| changes.note_write_regions(routes))
    }

    /// Moves application tables back to a region that the drill disrupted and that is in service again.
    pub(super) async fn restore_write_regions(&self, region: &str) -> anyhow::Result<()> {
        let changes = self.journal.changes();
        if changes.write_regions.values().all(|original| original != region) {
            return Ok(());
        }
        let tables = changes.moved_from(region, self.routes().await?);
        if !tables.is_empty() {
            let failed = format!("cannot move {} back to {region}", tables.join(", "));
            self.route(tables, region, Routing::Move).await.context(failed)?;
        }
        self.journal
            .record(|changes| changes.write_regions.retain(|_, original| original != region))
    }

    /// A warning about the tables of a region that the drill leaves alone.
    pub(super) fn unrestored_write_regions(&self, region: &str) -> Option<String> {
        let recorded = self.journal.changes().write_regions.into_iter();
        let tables: Vec<String> =
            recorded.filter(|(_, original)| original == region).map(|(table, _)| table).collect();
        (!tables.is_empty()).then(|| {
            format!(
                "tables may have left their write region {region}; when it is in service, \
                 `meridian admin table move {} --to {region}` moves them back",
                tables.join(",")
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes(written: &[(&str, Option<&str>)]) -> Vec<TableRoute> {
        let route = |(table, region): &(&str, Option<&str>)| TableRoute {
            table: (*table).to_owned(),
            write_region: region.map(str::to_owned),
            ..TableRoute::default()
        };
        written.iter().map(route).collect()
    }

    #[test]
    fn only_application_tables_that_left_the_region_are_moved_back() {
        let (a, b) = (Some("a"), Some("b"));
        let mut changes = Changes { tables: vec!["own".into()], ..Changes::default() };
        changes.note_write_regions(routes(&[
            ("own", a),
            ("left", a),
            ("stayed", a),
            ("freed", a),
            ("deleted", a),
            ("other", b),
        ]));
        let now = routes(&[
            ("own", b),
            ("left", b),
            ("stayed", a),
            ("freed", None),
            ("new", b),
            ("other", b),
        ]);
        assert_eq!(changes.moved_from("a", now), ["left"]);
    }

    #[test]
    fn the_original_write_region_is_kept_until_it_is_restored() {
        let mut changes = Changes::default();
        changes.note_write_regions(routes(&[("one", Some("a")), ("two", Some("b"))]));
        changes.regions.entry("a".into()).or_default().disrupted = true;
        changes.note_write_regions(routes(&[("one", Some("c")), ("two", Some("c"))]));
        assert_eq!(changes.write_regions.values().collect::<Vec<_>>(), ["a", "c"]);
    }
}
