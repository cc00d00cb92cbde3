//! A drill's changes to the write regions and read shares of tables.
//!
//! An evacuation or a failover moves the tables whose write region it takes out of service, and the admin API's failback
//! leaves them there. The drill therefore journals their write regions and restores them itself, by the rules of
//! `meridian_admin::drill_claims`.
//!
//! Tested below, and by `tests/operations/drills/test_scenarios.py`.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use meridian_admin::calls;
use meridian_admin::drill_claims::{moved_from, record_moves};
use meridian_admin::types::{MoveRequest, ReadShare, ShareReadsRequest, TableRoute};
use meridian_control::drills::lease::{Claims, SeenRoute};

use super::journal::Changes;
use super::operator::Operator;
use crate::cluster::admin::{self, RegionsView};
use crate::scenario::Routing;
use crate::workload::load::retry;

/// Longest time for which a change of a route is retried.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between readings of the routes during a trial.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

impl Changes {
    /// Keeps the entries of the regions that have not been restored yet, and replaces the others.
    fn note_write_regions(&mut self, routes: Vec<TableRoute>) {
        let Claims { regions, write_regions, seen_routes, .. } = &mut self.claims;
        write_regions.retain(|_, region| regions.get(region).is_some_and(|claim| claim.disrupted));
        seen_routes.retain(|table, _| write_regions.contains_key(table));
        for route in routes.into_iter().filter(|route| !self.tables.contains(&route.table)) {
            if let Some(write_region) = route.write_region {
                write_regions.entry(route.table.clone()).or_insert(write_region.clone());
                let seen = SeenRoute { write_region, epoch: route.epoch };
                seen_routes.entry(route.table).or_insert(seen);
            }
        }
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
        let nodes = admin::region_admins(&self.access.cluster()?, region)?;
        let mut turn = 0;
        ensure!(!nodes.is_empty(), "region {region} has no node");
        let attempt = async || {
            turn += 1;
            let node = &nodes[turn % nodes.len()];
            let tables = tables.clone();
            let region = region.to_owned();
            if let Routing::ShareReads { percent } = routing {
                let read_share = (percent > 0).then_some(ReadShare { region, percent });
                let call = calls::share_reads(&ShareReadsRequest { tables, read_share });
                node.send(&self.attach_lease(call)).await?;
                return Ok(None);
            }
            let write_region = (routing == Routing::Move).then_some(region);
            let call = calls::move_tables(&MoveRequest { tables, write_region });
            Ok(node.send(&self.attach_lease(call)).await?.took_ms)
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
    pub(super) async fn record_write_regions(&self) -> anyhow::Result<()> {
        let routes = self.routes().await.context("cannot read the write regions of tables")?;
        self.journal.record(|changes| changes.note_write_regions(routes))
    }

    /// Journals the table moves that `view` shows. Call this before each change of a region's status, which would hide
    /// the cause of the moves.
    pub(super) fn record_moves(&self, view: &RegionsView) -> anyhow::Result<()> {
        let mut noted = self.journal.changes();
        record_moves(&mut noted.claims, &view.regions, &view.table_routes);
        if noted == self.journal.changes() {
            return Ok(());
        }
        self.journal.record(|changes| *changes = noted)
    }

    /// Journals moves as they happen, so that an operator's move is not mistaken for part of a failover. Returns only
    /// if the journal cannot be written.
    pub async fn watch_moves(&self) -> anyhow::Result<()> {
        if self.journal.changes().write_regions.is_empty() {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            // A fault can make every node unreachable.
            if let Ok(view) = async { admin::regions(&self.access.cluster()?).await }.await {
                self.record_moves(&view)?;
            }
        }
    }

    /// Moves application tables back to a region that the drill disrupted and that is in service again.
    pub(super) async fn restore_write_regions(&self, region: &str) -> anyhow::Result<()> {
        if self.journal.changes().write_regions.values().all(|original| original != region) {
            return Ok(());
        }
        let view = admin::regions(&self.access.cluster()?).await?;
        self.record_moves(&view)?;
        let tables = moved_from(&self.journal.changes().claims, region, &view.table_routes);
        if !tables.is_empty() {
            let failed = format!("cannot move {} back to {region}", tables.join(", "));
            self.route(tables, region, Routing::Move).await.context(failed)?;
        }
        self.journal.record(|changes| changes.forget_tables_of(region))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::{RegionState, RegionSummary};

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
        let a = Some("a");
        let b = Some("b");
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
        assert_eq!(moved_from(&changes.claims, "a", &now), ["left"]);
    }

    /// Whether a table of `a` is moved back after views of the form (region that is Lost, write region, epoch).
    fn is_moved_back(mut changes: Changes, views: &[(&str, &str, u64)]) -> bool {
        changes.note_write_regions(routes(&[("t", Some("a"))]));
        let mut newest = (0, Vec::new());
        for &(lost, write_region, epoch) in views {
            let mut table_routes = routes(&[("t", Some(write_region))]);
            table_routes[0].epoch = epoch;
            if epoch >= newest.0 {
                newest = (epoch, table_routes.clone());
            }
            let regions = [RegionSummary { name: lost.into(), state: RegionState::Lost, epoch }];
            record_moves(&mut changes.claims, &regions, &table_routes);
        }
        !moved_from(&changes.claims, "a", &newest.1).is_empty()
    }

    #[test]
    fn a_move_by_the_operator_is_not_reverted() {
        for (views, expected, case) in [
            (&[("a", "b", 1), ("", "b", 1)][..], true, "a failover"),
            (&[("a", "b", 1), ("b", "c", 2)], true, "two failovers"),
            (&[("a", "b", 1), ("", "a", 0), ("", "b", 1)], true, "a stale view"),
            (&[("", "b", 1)], false, "a move without a failover"),
            (&[("", "b", 1), ("a", "b", 1)], false, "a move before the failover"),
            (&[("a", "b", 1), ("a", "c", 2)], false, "a move after the failover"),
        ] {
            assert_eq!(is_moved_back(Changes::default(), views), expected, "{case}");
        }
        let mut evacuating = Changes::default();
        evacuating.regions.entry("a".into()).or_default().expected = vec![(2, "Draining".into())];
        assert!(
            is_moved_back(evacuating, &[("", "b", 1)]),
            "an evacuation that has not begun to drain"
        );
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
