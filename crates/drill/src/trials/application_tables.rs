//! The application tables of a trial: probes them, reads the routers' counts of their requests, and decides
//! which of them the drill's own objectives apply to.
//!
//! # Invariants
//!
//! - What is expected of a table follows from the cluster's state before the fault.
//! - Evidence that cannot be read makes the report incomplete, and is never an error.
//!
//! Tested below, and by `rehearsal.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_admin::types::{
    Consistency, Figure, Objectives, Outlook, Readiness, TableAssessment, TableObjective,
    TableOutlook,
};
use meridian_admin::{objectives, readiness};
use meridian_client::cluster_file::Cluster;
use meridian_client::dynamo::CALL_TIMEOUT;
use tokio::time::{Instant, sleep};

use crate::cluster::admin;
use crate::cluster::ingress::Ingress;
use crate::faults::link;
use crate::faults::timeline::{EventKind, Timeline, TrialLog};
use crate::measure::probes::{Prober, application_tables};
use crate::measure::table_rpo::{CopyRisk, TableCopies};
use crate::measure::traffic::{self, Reading, TrialTraffic};
use crate::measure::user_tables::rpo_by_table;
use crate::report::{TableCriteria, TableRpo, TableTrial, TrialReport};
use crate::scenario::{Action, Scope};
use crate::trials::context::TrialContext;
use crate::workload::record::Nanos;

/// How long a table may take to serve its first probe, for which it may have to wake.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A smaller region loses its quorum with any node.
const REDUNDANT_NODES_MIN: usize = 3;

/// The placement of a table before the fault.
#[derive(Debug, Default)]
struct Placement {
    regions: BTreeSet<String>,
    /// The replicas of a table share an id, and unrelated tables of one name do not.
    ids: BTreeSet<u64>,
    write_region: Option<String>,
    /// Whether the table is strong or has an RPO limit, and so rejects writes while regions cannot reach each other.
    needs_other_regions: bool,
    is_strong: bool,
}

/// What the steps of a trial did to whole regions.
#[derive(Debug, Default)]
struct Impact {
    regions: BTreeSet<String>,
    /// The other ends of the links with a fault.
    peers: BTreeSet<String>,
    /// Whether clients had to fail over from a region.
    is_outage: bool,
    /// Whether an operator's action, rather than a fault, made the clients fail over.
    is_operated: bool,
}

/// The cluster before the fault.
#[derive(Default)]
struct Expectations {
    tables: BTreeMap<String, Placement>,
    region_count: usize,
    /// Whether the cluster automatically marks an unreachable region Lost, which moves its write regions.
    auto_fail: bool,
    readiness: Readiness,
    /// Why `readiness` is empty.
    readiness_error: Option<String>,
}

pub struct ApplicationTables {
    prober: Prober,
    expectations: Expectations,
    objectives: Objectives,
    cluster: Cluster,
    /// The routers' counts before the load.
    first_readings: Vec<Reading>,
    unmeasured: Vec<String>,
}

/// What a trial found out about the application tables.
pub struct TableResults {
    tables: Vec<TableTrial>,
    unmeasured: Vec<String>,
}

impl TableResults {
    pub fn add_to(self, report: &mut TrialReport) {
        report.tables = self.tables;
        report.unmeasured.extend(self.unmeasured);
    }
}

impl ApplicationTables {
    /// Returns when every table has been probed once, so that waking them precedes the load.
    pub async fn start(context: &TrialContext) -> anyhow::Result<ApplicationTables> {
        let cluster = context.cluster()?;
        let mut unmeasured = Vec::new();
        let expectations = Expectations::read(&cluster).await.unwrap_or_else(|error| {
            unmeasured
                .push(format!("the application tables, which could not be listed: {error:#}"));
            Expectations::default()
        });
        if let Some(error) = &expectations.readiness_error {
            unmeasured.push(format!("which tables are expected to fail over: {error}"));
        }
        let mut stored = Objectives::default();
        if !expectations.tables.is_empty() {
            context.progress.status("probing the application tables");
            match objectives::of_cluster(&cluster).await {
                Ok(found) => stored = found,
                Err(error) => {
                    unmeasured.push(format!("the stored objectives of the tables: {error:#}"))
                }
            }
        }

        let tables = expectations.tables.keys();
        let client = context.client(&cluster.router, CALL_TIMEOUT.max(context.latency_limit))?;
        let prober = Prober::start_with(client, context.clock, tables.cloned(), &stored, None);
        let round = prober.tracks().map(|(_, track)| track.interval).max().unwrap_or(0);
        let deadline = Instant::now() + Duration::from_nanos(round) + FIRST_PROBE_TIMEOUT;
        await_until(deadline, || prober.tracks().all(|(_, track)| track.is_settled(0))).await;
        let first_readings = expectations.read_traffic(&cluster, context).await;
        Ok(ApplicationTables {
            prober,
            expectations,
            objectives: stored,
            cluster,
            first_readings,
            unmeasured,
        })
    }

    /// After the steps, waits for the recovery of the drill's own load, and then for that of the tables that are
    /// expected to fail over. Both share `--recovery-timeout`. Returns the result of `load_recovery`.
    pub async fn await_recovery<T>(
        &self,
        context: &TrialContext,
        timeline: &Timeline<'_>,
        load_recovery: impl Future<Output = T>,
    ) -> T {
        let since = context.clock.now();
        let deadline = Instant::now() + context.args.recovery_timeout;
        let of_load = load_recovery.await;
        let exemptions = self.expectations.exemptions(&Impact::of(context, &timeline.log()));
        let have_recovered = || {
            self.prober.tracks().all(|(table, track)| match exemptions.contains_key(table) {
                true => track.was_probed(since),
                false => track.is_settled(since),
            })
        };
        await_until(deadline, have_recovered).await;
        of_load
    }

    /// Stops probing, and judges each table.
    pub async fn finish(mut self, context: &TrialContext, log: &TrialLog) -> TableResults {
        self.prober.stop();
        let last_readings = self.expectations.read_traffic(&self.cluster, context).await;
        let mut traffic = TrialTraffic::between(&self.first_readings, &last_readings, log.began());
        let has_lost_region =
            log.events.iter().any(|event| event.is_outage && event.kind == EventKind::Fault);
        if context.ingress.is_balanced() && has_lost_region {
            traffic.accept_lost_routers();
        }
        if context.ingress == Ingress::Nodes {
            traffic.note_bypassed_routers();
        }
        if !self.expectations.tables.is_empty() {
            let gaps = traffic.incomplete_reasons();
            self.unmeasured.extend(gaps.map(|gap| format!("the applications' requests: {gap}")));
        }
        let impact = Impact::of(context, log);
        let mut exemptions = self.expectations.exemptions(&impact);
        let mut listed = rpo_by_table(log, &context.table);
        let starts: Vec<Nanos> = log.events.iter().map(|event| event.began).collect();
        let ends: Vec<Nanos> =
            log.events.iter().filter_map(|event| event.ended).chain([log.healing_began]).collect();
        let stated = context.args.limits.with_defaults(context.scenario.objectives);
        let ms = |limit: Duration| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        let drill_objective = TableObjective {
            rto_ms_max: stated.rto_max.map(ms),
            rpo_ms_max: stated.rpo_max.map(ms),
        };
        let mut tables = Vec::new();
        for (table, track) in self.prober.tracks() {
            let copies = self.expectations.copies(table);
            let stranded = listed.remove(table).unwrap_or(TableRpo::measured(0, 0));
            let criteria = TableCriteria {
                starts: &starts,
                ends: &ends,
                objective: self.objectives.tables.get(table).copied().unwrap_or_default(),
                drill_objective,
                exemption: exemptions.remove(table),
                exposure: Some(copies.rpo(stranded, log, &impact.peers)),
                requests: Some(traffic.of_table(table)),
                has_lost_copy: copies.has_lost_copy(log),
                has_namesake: self
                    .expectations
                    .tables
                    .get(table)
                    .is_some_and(|it| it.ids.len() > 1),
                assessment: self.expectations.assessment(table).cloned(),
            };
            tables.push(TableTrial::judge(table, &track, &criteria));
        }
        TableResults { tables, unmeasured: self.unmeasured }
    }
}

async fn await_until(deadline: Instant, holds: impl Fn() -> bool) {
    while !holds() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

impl Impact {
    fn of(context: &TrialContext, log: &TrialLog) -> Impact {
        let is_small = |region: &str| {
            context.survey.nodes.iter().filter(|location| location.region == region).count()
                < REDUNDANT_NODES_MIN
        };
        let events = log.events.iter().filter(|event| {
            event.is_outage || event.kind == EventKind::Fault && is_small(&event.region)
        });
        let steps = context.scenario.steps().filter(|step| {
            matches!(step.action, Action::Fault { scope: Scope::Region | Scope::Majority, .. })
        });
        let ends: Vec<_> = steps.filter_map(|step| link::regions_of(context, step).ok()).collect();
        let regions = ends.iter().map(|(region, _)| region.clone());
        let outage = log.events.iter().find(|event| event.is_outage);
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
                placement.ids.insert(table.id);
                let is_strong = table.consistency == Consistency::Strong;
                placement.is_strong |= is_strong && !table.is_changing_regions;
                placement.needs_other_regions |= is_strong || table.rpo_limit_ms.is_some();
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
        // Without a prediction, the placement of each table decides.
        match readiness::gather(cluster).await {
            Ok(readiness) => found.readiness = readiness,
            Err(error) => found.readiness_error = Some(format!("{error:#}")),
        }
        Ok(found)
    }

    async fn read_traffic(&self, cluster: &Cluster, context: &TrialContext) -> Vec<Reading> {
        if self.tables.is_empty() {
            return Vec::new();
        }
        traffic::read(cluster, context.clock).await
    }

    fn assessment(&self, table: &str) -> Option<&TableAssessment> {
        self.readiness.assessments.iter().find(|assessment| assessment.table == table)
    }

    /// The prediction for a table if `region` is lost.
    fn outlook(&self, region: &str, table: &str) -> Option<&TableOutlook> {
        let loss = self.readiness.regions.iter().find(|loss| loss.region == region)?;
        loss.tables.iter().find(|outlook| outlook.table == table)
    }

    fn copies(&self, table: &str) -> TableCopies {
        let Some(placement) = self.tables.get(table) else { return TableCopies::default() };
        let served_in = self.assessment(table).map_or(&[][..], |it| it.served_in.as_slice());
        // A table that happens to have no unreplicated write now may have some at T0, up to the lag of its copies.
        let copies = self.assessment(table).into_iter().flat_map(|it| &it.copies);
        let lag_ms = copies.map(|copy| copy.lag_ms.clone()).reduce(Figure::max);
        let lag_ms = lag_ms.and_then(|lag| lag.upper_bound());
        let mut by_region = BTreeMap::new();
        for region in &placement.regions {
            let outlook = self.outlook(region, table);
            let copy = CopyRisk {
                is_only_copy: placement.regions.len() == 1
                    || outlook.is_some_and(|it| it.is_only_copy),
                is_standby: !served_in.is_empty() && !served_in.contains(region),
                unreplicated_ms: lag_ms,
            };
            by_region.insert(region.clone(), copy);
        }
        TableCopies { by_region, is_strong: placement.is_strong }
    }

    /// Returns the tables that are not expected to fail over, each with the reason.
    fn exemptions(&self, impact: &Impact) -> BTreeMap<String, String> {
        let Some(region) = impact.regions.first() else { return BTreeMap::new() };
        let is_loss = impact.is_outage && impact.regions.len() == 1;
        let predicted = self
            .readiness
            .regions
            .iter()
            .filter(|prediction| is_loss && prediction.region == *region);
        let outlooks: BTreeMap<&str, _> = predicted
            .flat_map(|entry| &entry.tables)
            .map(|entry| (entry.table.as_str(), entry))
            .collect();
        let exemption = |(table, placement): (&String, &Placement)| {
            let reason =
                match outlooks.get(table.as_str()).map(|entry| (&entry.outlook, &entry.reason)) {
                    Some((Outlook::Unaffected | Outlook::FailsOver, _)) => return None,
                    Some((Outlook::NeedsOperator, _)) if impact.is_operated => return None,
                    Some((Outlook::NeedsOperator | Outlook::Unavailable, reason)) => {
                        reason.clone().unwrap_or_else(|| format!("it depends on {region}"))
                    }
                    _ => self.exemption_by_placement(placement, region, impact)?,
                };
            Some((table.clone(), reason))
        };
        self.tables.iter().filter_map(exemption).collect()
    }

    /// Without a prediction, a table is expected to fail over only if it certainly does not depend on the region.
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
            placement.write_region.as_ref().filter(|entry| impact.peers.contains(*entry))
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
    use meridian_admin::types::RegionReadiness;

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
        let tables = tables.into_iter().map(|(name, entry)| (name.to_owned(), entry)).collect();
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
        let manual = expectations();
        let auto = Expectations { auto_fail: true, ..expectations() };
        assert_eq!(exempt(&manual, &[], false, false), "");
        assert_eq!(exempt(&manual, &["a"], true, false), "pinned regional");
        assert_eq!(exempt(&manual, &["a"], true, true), "regional");
        assert_eq!(exempt(&auto, &["a"], true, false), "regional");
        assert_eq!(exempt(&auto, &["a"], false, false), "pinned regional");
        assert_eq!(exempt(&auto, &["a", "b"], true, false), "away global pinned regional");
    }

    #[test]
    fn a_table_that_is_written_across_a_faulty_link_is_exempt() {
        let regions = ["b".to_owned()].into();
        let peers = ["a".to_owned()].into();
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
