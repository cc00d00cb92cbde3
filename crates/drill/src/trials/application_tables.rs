//! The application tables of a trial: probes them, and decides which of them the drill's own objectives apply to.
//!
//! # Invariants
//!
//! - What is expected of a table follows from the cluster's state before the fault.
//! - A table that cannot be listed or probed gives a warning or a note, and never an error.
//!
//! Tested below, and by `rehearsal.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_admin::types::{Consistency, Objectives, Outlook, Readiness, TableObjective};
use meridian_admin::{objectives, readiness};
use meridian_client::cluster_file::Cluster;
use tokio::time::{Instant, sleep};

use crate::cluster::admin;
use crate::faults::link;
use crate::faults::timeline::{Course, EventKind, Timeline};
use crate::measure::probes::{Prober, application_tables};
use crate::measure::user_tables::exposure_by_table;
use crate::report::{TableTerms, TableTrial};
use crate::scenario::{Action, Scope};
use crate::trials::stage::Stage;
use crate::workload::record::Nanos;

/// How long a table may take to serve its first probe, for which it may have to wake.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A smaller region loses its quorum with any node.
const REDUNDANT_NODES_MIN: usize = 3;

/// Where a table is, before the fault.
#[derive(Debug, Default)]
struct Placement {
    regions: BTreeSet<String>,
    write_region: Option<String>,
    /// It is strong or has an RPO limit, so it refuses writes by design while regions cannot reach each other.
    needs_other_regions: bool,
}

/// What the steps of a trial did to whole regions.
#[derive(Debug, Default)]
struct Impact {
    regions: BTreeSet<String>,
    /// The other ends of the links with a fault.
    peers: BTreeSet<String>,
    /// Clients had to leave a region.
    is_outage: bool,
    /// An operator's action made them leave, and not a fault.
    is_operated: bool,
}

/// The cluster before the fault.
#[derive(Default)]
struct Expectations {
    tables: BTreeMap<String, Placement>,
    region_count: usize,
    /// The cluster marks a silent region Lost by itself, which moves its write regions.
    auto_fail: bool,
    readiness: Readiness,
}

pub struct ApplicationTables {
    prober: Prober,
    expectations: Expectations,
    objectives: Objectives,
    warnings: Vec<String>,
}

impl ApplicationTables {
    /// Returns when every table has been probed once, so that waking them precedes the load.
    pub async fn start(stage: &Stage) -> anyhow::Result<ApplicationTables> {
        let (cluster, mut warnings) = (stage.cluster()?, Vec::new());
        let expectations = Expectations::read(&cluster).await.unwrap_or_else(|error| {
            warnings.push(format!("application tables were not measured: {error:#}"));
            Expectations::default()
        });
        let mut stored = Objectives::default();
        if !expectations.tables.is_empty() {
            stage.progress.status("probing the application tables");
            match objectives::of_cluster(&cluster).await {
                Ok(found) => stored = found,
                Err(error) => {
                    warnings.push(format!("stored objectives were not applied: {error:#}"))
                }
            }
        }
        let (router, tables) = ((cluster.router.as_str(), stage.clock), expectations.tables.keys());
        let prober = Prober::start(router, tables.cloned(), &stored, stage.latency_limit, None)?;
        let round = prober.tracks().map(|(_, track)| track.interval).max().unwrap_or(0);
        let deadline = Instant::now() + Duration::from_nanos(round) + FIRST_PROBE_TIMEOUT;
        await_until(deadline, || prober.tracks().all(|(_, track)| track.is_settled(0))).await;
        Ok(ApplicationTables { prober, expectations, objectives: stored, warnings })
    }

    /// After the steps, waits for the recovery of the drill's `own` load, and then for that of the tables that are
    /// expected to fail over. Both share `--recovery-timeout`.
    pub async fn await_recovery(
        &self,
        stage: &Stage,
        timeline: &Timeline<'_>,
        own: impl Future<Output = ()>,
    ) {
        let (since, deadline) = (stage.clock.now(), Instant::now() + stage.common.recovery_timeout);
        own.await;
        let exemptions = self.expectations.exemptions(&Impact::of(stage, &timeline.course()));
        let have_recovered = || {
            self.prober.tracks().all(|(table, track)| match exemptions.contains_key(table) {
                true => track.was_probed(since),
                false => track.is_settled(since),
            })
        };
        await_until(deadline, have_recovered).await;
    }

    /// Stops probing. Returns the result of each table, and the warnings.
    pub fn finish(self, stage: &Stage, course: &Course) -> (Vec<TableTrial>, Vec<String>) {
        let mut exemptions = self.expectations.exemptions(&Impact::of(stage, course));
        let exposures = exposure_by_table(course, &stage.table);
        let starts: Vec<Nanos> = course.events.iter().map(|event| event.began).collect();
        let ends: Vec<Nanos> = course
            .events
            .iter()
            .filter_map(|event| event.ended)
            .chain([course.returning])
            .collect();
        let stated = stage.common.limits.over(stage.scenario.objectives);
        let ms = |limit: Duration| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        let own = TableObjective {
            rto_ms_max: stated.rto_max.map(ms),
            rpo_ms_max: stated.rpo_max.map(ms),
        };
        let mut results = Vec::new();
        for (table, track) in self.prober.tracks() {
            let exemption = exemptions.remove(table);
            let stored = self.objectives.tables.get(table).copied().unwrap_or_default();
            let terms = TableTerms {
                starts: &starts,
                ends: &ends,
                objective: if exemption.is_some() { stored } else { stored.strictest(own) },
                exemption,
                exposure: Some(exposures.get(table).copied().unwrap_or_default()),
            };
            results.push(TableTrial::judge(table, &track, &terms));
        }
        (results, self.warnings)
    }
}

async fn await_until(deadline: Instant, holds: impl Fn() -> bool) {
    while !holds() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

impl Impact {
    fn of(stage: &Stage, course: &Course) -> Impact {
        let is_small = |region: &str| {
            stage.survey.nodes.iter().filter(|at| at.region == region).count() < REDUNDANT_NODES_MIN
        };
        let events = course.events.iter().filter(|event| {
            event.is_outage || event.kind == EventKind::Fault && is_small(&event.region)
        });
        let steps = stage.scenario.steps().filter(|step| {
            matches!(step.action, Action::Fault { scope: Scope::Region | Scope::Majority, .. })
        });
        let ends: Vec<_> = steps.filter_map(|step| link::regions_of(stage, step).ok()).collect();
        let regions = ends.iter().map(|(region, _)| region.clone());
        let outage = course.events.iter().find(|event| event.is_outage);
        Impact {
            regions: regions.chain(events.map(|event| event.region.clone())).collect(),
            peers: ends.iter().filter_map(|(_, peer)| peer.clone()).collect(),
            is_outage: outage.is_some(),
            is_operated: outage.is_some_and(|event| event.kind != EventKind::Fault),
        }
    }
}

impl Expectations {
    async fn read(cluster: &Cluster) -> anyhow::Result<Expectations> {
        let mut found = Expectations { region_count: cluster.regions.len(), ..Default::default() };
        for region in &cluster.regions {
            for table in application_tables(cluster, &region.name).await? {
                let placement = found.tables.entry(table.name).or_default();
                placement.regions.insert(region.name.clone());
                placement.needs_other_regions |=
                    table.rpo_limit_ms.is_some() || table.consistency == Consistency::Strong;
            }
        }
        if found.tables.is_empty() {
            return Ok(found);
        }
        let regions = admin::regions(cluster).await?;
        found.auto_fail = regions.auto_fail;
        for route in regions.table_routes {
            if let Some(placement) = found.tables.get_mut(&route.table) {
                placement.write_region = route.write_region;
            }
        }
        // Older nodes cannot predict, and the placement of each table then decides.
        found.readiness = readiness::gather(cluster).await.unwrap_or_default();
        Ok(found)
    }

    /// Why each table that is not expected to fail over is not.
    fn exemptions(&self, impact: &Impact) -> BTreeMap<String, String> {
        let Some(region) = impact.regions.first() else { return BTreeMap::new() };
        let is_loss = impact.is_outage && impact.regions.len() == 1;
        let predicted = self.readiness.regions.iter().filter(|it| is_loss && it.region == *region);
        let outlooks: BTreeMap<&str, _> =
            predicted.flat_map(|it| &it.tables).map(|it| (it.table.as_str(), it)).collect();
        let exemption = |(table, placement): (&String, &Placement)| {
            let why = match outlooks.get(table.as_str()).map(|it| (&it.outlook, &it.reason)) {
                Some((Outlook::Unaffected | Outlook::FailsOver, _)) => return None,
                Some((Outlook::NeedsOperator, _)) if impact.is_operated => return None,
                Some((Outlook::NeedsOperator | Outlook::Unavailable, reason)) => {
                    reason.clone().unwrap_or_else(|| format!("it depends on {region}"))
                }
                _ => self.exemption_by_placement(placement, region, impact)?,
            };
            Some((table.clone(), why))
        };
        self.tables.iter().filter_map(exemption).collect()
    }

    /// Without a prediction, only a table that can certainly do without the region is expected to.
    fn exemption_by_placement(
        &self,
        placement: &Placement,
        region: &str,
        impact: &Impact,
    ) -> Option<String> {
        let is_moved = impact.is_outage && (self.auto_fail || impact.is_operated);
        if impact.regions.len() > 1 {
            Some("the scenario disrupts several regions".to_owned())
        } else if placement.needs_other_regions {
            Some("it is strong or has an RPO limit, and so depends on other regions".to_owned())
        } else if let Some(peer) =
            placement.write_region.as_ref().filter(|it| impact.peers.contains(*it))
        {
            Some(format!("the link to its write region, {peer}, has a fault"))
        } else if !placement.regions.contains(region) {
            None
        } else if placement.regions.len() < self.region_count.max(2) {
            Some(format!("it is in {region}, and not replicated to every other region"))
        } else if placement.write_region.as_deref() == Some(region) && !is_moved {
            Some(format!("its write region is {region}"))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::{RegionReadiness, TableOutlook};

    fn expectations() -> Expectations {
        let placed = |regions: &[&str]| Placement {
            regions: regions.iter().map(|name| (*name).to_owned()).collect(),
            ..Placement::default()
        };
        let tables = [
            ("away", placed(&["b"])),
            ("global", placed(&["a", "b"])),
            ("pinned", Placement { write_region: Some("a".to_owned()), ..placed(&["a", "b"]) }),
            ("regional", placed(&["a"])),
        ];
        let tables = tables.into_iter().map(|(name, it)| (name.to_owned(), it)).collect();
        Expectations { tables, region_count: 2, ..Expectations::default() }
    }

    fn exempt(
        before: &Expectations,
        regions: &[&str],
        is_outage: bool,
        is_operated: bool,
    ) -> String {
        let regions = regions.iter().map(|name| (*name).to_owned()).collect();
        let exemptions =
            before.exemptions(&Impact { regions, is_outage, is_operated, ..Impact::default() });
        Vec::from_iter(exemptions.into_keys()).join(" ")
    }

    #[test]
    fn without_a_prediction_the_placement_decides() {
        let (manual, auto) = (expectations(), Expectations { auto_fail: true, ..expectations() });
        assert_eq!(exempt(&manual, &[], false, false), "");
        assert_eq!(exempt(&manual, &["a"], true, false), "pinned regional");
        assert_eq!(exempt(&manual, &["a"], true, true), "regional");
        assert_eq!(exempt(&auto, &["a"], true, false), "regional");
        assert_eq!(exempt(&auto, &["a"], false, false), "pinned regional");
        assert_eq!(exempt(&auto, &["a", "b"], true, false), "away global pinned regional");
    }

    #[test]
    fn a_table_that_is_written_across_a_faulty_link_is_exempt() {
        let (regions, peers) = (["b".to_owned()].into(), ["a".to_owned()].into());
        let exemptions = expectations().exemptions(&Impact { regions, peers, ..Impact::default() });
        assert_eq!(Vec::from_iter(exemptions.into_keys()), ["away", "pinned"]);
    }

    #[test]
    fn the_prediction_decides_for_the_loss_of_one_region() {
        let outlook = |table: &str, outlook| TableOutlook {
            table: table.to_owned(),
            outlook,
            ..Default::default()
        };
        let mut before = expectations();
        before.readiness.regions.push(RegionReadiness {
            region: "a".to_owned(),
            tables: vec![
                outlook("global", Outlook::NeedsOperator),
                outlook("pinned", Outlook::FailsOver),
            ],
            ..Default::default()
        });
        assert_eq!(exempt(&before, &["a"], true, false), "global regional");
        assert_eq!(exempt(&before, &["a"], true, true), "regional");
        assert_eq!(exempt(&before, &["a"], false, false), "pinned regional");
    }
}
