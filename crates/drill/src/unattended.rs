//! The checks that decide whether an unattended drill may begin, and when it must abort.
//!
//! # Invariants
//!
//! - A table whose outlook is unknown counts as one that the drill would take down.
//! - A drill that can destroy the updates of an application table begins only with permission for that table.
//! - Every fault of an unattended drill leaves the admin listeners running, so the drill never causes an unreachable
//!   node.
//!
//! Tested below, and by `tests/operations/drills/test_unattended.py`.

mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::join_all;
use meridian_admin::drill_claims::explains;
use meridian_admin::fault::FaultKind;
use meridian_admin::readiness::{
    Evidence, Sources, gather_for_prediction, plan_evacuation, predict,
};
use meridian_admin::types::{
    Consistency, EvacuateRequest, Outlook, Readiness, RegionState, Table, TableRoute,
};
use meridian_control::drills::lease::belongs_to;
use meridian_control::table_selector::TableSelector;

use crate::cli::progress::Progress;
use crate::cli::schedule::ScheduleArgs;
use crate::cluster::admin::{self, Admin};
use crate::cluster::ingress::Ingress;
use crate::faults::inject::Injection;
use crate::measure::probes::application_tables;
use crate::report::Ending;
use crate::safety::session::{EarlyEnding, Session};
use crate::scenario::{Action, Disruption, Operation};
use crate::trials::context::TrialContext;

const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// The number of consecutive checks that must find the same failure. A node is briefly unreachable when a crash begins
/// or ends.
const CHECKS_TO_ABORT: u32 = 3;
/// The maximum number of tables listed in the reason for a skipped run.
const LISTED_MAX: usize = 10;

/// The tables that an evacuation leaves in their region, each with the reason why routers would not serve it, if any.
type KeptTables = BTreeMap<String, Option<String>>;

/// The regions that a scenario affects.
#[derive(Debug, Default)]
pub struct Impact {
    /// The regions for whose loss the cluster must be ready.
    affected: BTreeSet<String>,
    /// The regions that a fault or a failover can take down.
    down: BTreeSet<String>,
    evacuated: BTreeSet<String>,
    /// The application tables whose replication is paused, by region.
    paused: BTreeMap<String, BTreeSet<String>>,
}

impl Impact {
    pub fn of(context: &TrialContext) -> anyhow::Result<Impact> {
        let mut impact = Impact::default();
        let has_others = context.cluster()?.regions.len() > 1;
        for steps in &context.scenario.variants {
            let mut faulted = BTreeSet::new();
            for step in steps {
                let mut region = context.region_of(step)?;
                if let Action::Fault { disruption, .. } = &step.action {
                    let injection = Injection::plan(context, step, 0)?;
                    region.clone_from(&injection.region);
                    if let Disruption::Admin(FaultKind::PauseReplication { tables }) = disruption {
                        impact.paused.entry(region.clone()).or_default().extend(tables.clone());
                    }
                    // Two faults on parts of a region can add up to its majority.
                    let is_repeated = !faulted.insert(region.clone());
                    if injection.can_take_region_down || is_repeated {
                        impact.down.insert(region.clone());
                    }
                    // Either end of a link can be marked Lost, and tables that need both ends can stop.
                    impact.down.extend(injection.peer_region().map(str::to_owned));
                } else if step.action == Action::Operate(Operation::Fail) {
                    impact.down.insert(region.clone());
                } else if step.action == Action::Operate(Operation::Evacuate) {
                    impact.evacuated.insert(region.clone());
                    // Without a router, clients lose the region's own tables, and return without a handover.
                    if context.ingress == Ingress::Nodes {
                        impact.down.insert(region.clone());
                    }
                }
                // A cluster with one region is never ready for its loss, but its nodes can still be drilled.
                impact.affected.extend(has_others.then_some(region));
            }
        }
        Ok(impact)
    }

    /// Skips the drill unless the cluster is ready for it, and every table that it would take down is allowed.
    pub async fn admit(&self, context: &TrialContext) -> anyhow::Result<()> {
        let sources = Sources::of(&context.cluster()?);
        let allowed = &context.args.schedule.allow_unavailable;
        let obstacle = match gather_for_prediction(sources).await {
            Ok(evidence) => match self.plan_evacuations(&evidence) {
                Ok(kept) => self.obstacle(&predict(&evidence), &kept, allowed),
                Err(error) => Some(format!("{error:#}")),
            },
            Err(error) => Some(format!("the readiness of the cluster is unknown: {error:#}")),
        };
        let obstacle = match obstacle {
            Some(obstacle) => Some(obstacle),
            None => self.lost_updates_obstacle(context).await.unwrap_or_else(|error| {
                Some(format!("it is unknown which tables could lose updates: {error:#}"))
            }),
        };
        obstacle.map_or(Ok(()), |reason| Err(EarlyEnding(Ending::Skipped(reason)).into()))
    }

    /// Fails if the cluster would refuse an evacuation.
    fn plan_evacuations(&self, evidence: &Evidence) -> anyhow::Result<KeptTables> {
        let request = EvacuateRequest { keep_regional: true, ..EvacuateRequest::default() };
        let mut kept = KeptTables::new();
        for region in &self.evacuated {
            let plan = plan_evacuation(evidence, region, &request)?;
            if let Some(obstacle) = plan.obstacles.first() {
                anyhow::bail!("{region} cannot be evacuated: {}", obstacle.what);
            }
            kept.extend(plan.routing_of_kept_tables(evidence));
        }
        Ok(kept)
    }

    async fn lost_updates_obstacle(
        &self,
        context: &TrialContext,
    ) -> anyhow::Result<Option<String>> {
        let cluster = context.cluster()?;
        let routes = admin::regions(&cluster).await?.table_routes;
        let mut names = BTreeSet::new();
        for region in self.down.iter().chain(self.paused.keys()) {
            for table in application_tables(&cluster, region).await? {
                if self.can_destroy_updates(region, &table, &routes) {
                    names.insert(table.name);
                }
            }
        }
        let allowed = &context.args.schedule.allow_lost_updates;
        Ok(list_unless_allowed(names.iter().map(String::as_str).collect(), allowed).map(|listed| {
            format!(
                "the scenario could destroy acknowledged updates of tables that --allow-lost-updates does not name: \
                 {listed}; name them there, or use a planned move such as `drill evacuate` through a router"
            )
        }))
    }

    /// Whether `region` can acknowledge updates of a table that a later write in another region replaces.
    fn can_destroy_updates(&self, region: &str, table: &Table, routes: &[TableRoute]) -> bool {
        let has_other_replica = table.replicas.iter().any(|replica| replica.region != region);
        if !has_other_replica || table.consistency == Consistency::Strong {
            return false;
        }
        let route = routes.iter().find(|route| route.table == table.name);
        let is_down = self.down.contains(region);
        match route.and_then(|route| route.write_region.as_deref()) {
            // After an evacuation, any other region can be the write region.
            Some(write_region) => {
                is_down && (write_region == region || self.evacuated.contains(write_region))
            }
            None => {
                is_down || self.paused.get(region).is_some_and(|names| names.contains(&table.name))
            }
        }
    }

    fn obstacle(
        &self,
        readiness: &Readiness,
        kept: &KeptTables,
        allowed: &[String],
    ) -> Option<String> {
        // Readiness predicts the loss of one region at a time.
        let is_predictable = (&self.down | &self.evacuated).len() <= 1;
        let mut tables = BTreeSet::new();
        for name in self.affected.union(&self.down) {
            let Some(region) = readiness.regions.iter().find(|region| region.region == *name)
            else {
                return Some(format!("the readiness of {name} is unknown"));
            };
            if !region.problems.is_empty() {
                let problems = region.problems.join("; ");
                return Some(format!(
                    "the cluster is not ready for the loss of {name}: {problems}"
                ));
            }
            let is_down = self.down.contains(name);
            if !is_down && !self.evacuated.contains(name) {
                continue;
            }
            // Unlike a loss, an evacuation leaves the region's nodes running.
            let is_only_evacuated = !is_down && is_predictable;
            let unserved = region.tables.iter().filter(|table| match kept.get(&table.table) {
                Some(obstacle) if is_only_evacuated => obstacle.is_some(),
                _ => match table.outlook {
                    Outlook::Unaffected | Outlook::FailsOver => !is_predictable,
                    // An evacuation moves the write region first.
                    Outlook::NeedsOperator => !is_only_evacuated,
                    _ => true,
                },
            });
            tables.extend(unserved.map(|table| table.table.as_str()));
        }
        let mut refused = tables.iter().filter(|table| !is_allowed(table, allowed));
        let explained = refused.find_map(|table| Some((*table, kept.get(*table)?.as_ref()?)));
        let advice = match explained {
            Some((table, obstacle)) => {
                format!("{table} cannot stay in service, because {obstacle}")
            }
            None => "see `meridian admin readiness`".to_owned(),
        };
        list_unless_allowed(tables, allowed).map(|listed| {
            format!(
                "the scenario could take down tables that --allow-unavailable does not name: {listed}; {advice}"
            )
        })
    }
}

/// Lists the tables that no pattern of `allowed` selects, if there are any.
fn list_unless_allowed(mut tables: BTreeSet<&str>, allowed: &[String]) -> Option<String> {
    tables.retain(|table| !is_allowed(table, allowed));
    let named = Vec::from_iter(tables.iter().copied().take(LISTED_MAX)).join(", ");
    match tables.len() {
        0 => None,
        1..=LISTED_MAX => Some(named),
        count => Some(format!("{named} and {} more", count - LISTED_MAX)),
    }
}

fn is_allowed(table: &str, patterns: &[String]) -> bool {
    TableSelector { tables: patterns, tags: &BTreeMap::new(), exclude: &[] }.selects(table, false)
}

/// Returns when the drill must abort. `rto_max` is the drill's own objective.
pub async fn watch(
    session: &Session,
    schedule: &ScheduleArgs,
    rto_max: Option<Duration>,
    progress: &Progress,
) -> EarlyEnding {
    tokio::select! {
        ending = await_foreign_failure(session) => ending,
        harm = traffic::await_harm(&session.operator, &schedule.allow_unavailable, rto_max, progress) => {
            EarlyEnding(Ending::Aborted(harm))
        }
    }
}

/// Returns when a failure that the drill did not cause has lasted for several checks.
async fn await_foreign_failure(session: &Session) -> EarlyEnding {
    let mut counts = BTreeMap::<String, u32>::new();
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        let found = failures(session).await.unwrap_or_else(|error| vec![error.to_string()]);
        let counted = |failure: String| {
            let count = counts.get(&failure).map_or(1, |count| count + 1);
            (failure, count)
        };
        counts = found.into_iter().map(counted).collect();
        if let Some((failure, _)) = counts.iter().find(|(_, count)| **count >= CHECKS_TO_ABORT) {
            return EarlyEnding(Ending::Aborted(format!(
                "{failure}, which the drill did not cause"
            )));
        }
    }
}

/// Lists the failures that the drill did not cause. A lasting failure has the same text in each check.
async fn failures(session: &Session) -> anyhow::Result<Vec<String>> {
    let cluster = session.operator.access.cluster()?;
    let view = admin::regions(&cluster).await.context("no node responds")?;
    let claims = session.operator.journal.changes().claims;
    let disrupted = claims.disrupted_regions();
    let mut found = Vec::new();
    let is_undisrupted = |region: &str| disrupted.iter().all(|name| name != region);
    for region in view.regions.iter().filter(|region| region.state != RegionState::Active) {
        let claim = claims.regions.get(&region.name);
        if !claim.is_some_and(|claim| explains(claim, region, view.auto_fail)) {
            found.push(format!("region {} is {}", region.name, region.state));
        }
    }
    for (node, listed) in admin::fault_client(&cluster)?.list().await {
        let Ok(listed) = listed else {
            found.push(format!("node {node} does not respond"));
            continue;
        };
        let foreign =
            listed.faults.iter().filter(|active| !belongs_to(&active.fault.id, &session.table));
        found
            .extend(foreign.map(|active| format!("node {node} has the fault {}", active.fault.id)));
    }
    let is_unready = async |node: u64| {
        let is_ready = Admin::of_node(&cluster, node).ok()?.get_succeeds("/health/ready").await;
        (!is_ready).then(|| format!("node {node} is not ready"))
    };
    let undisrupted = cluster.nodes().filter(|(region, _)| is_undisrupted(region));
    found.extend(
        join_all(undisrupted.map(|(_, node)| is_unready(node.id))).await.into_iter().flatten(),
    );
    let router_status =
        async |url: &String| Admin::new(url, cluster.secret.as_ref())?.router_status().await;
    let routers = cluster.all_router_admins();
    for (url, status) in routers.iter().zip(join_all(routers.iter().map(router_status)).await) {
        match status {
            Ok(status) => {
                let left = status.abandoned.into_iter().filter(|region| is_undisrupted(region));
                found.extend(left.map(|region| format!("the router at {url} has left {region}")));
            }
            Err(_) => found.push(format!("the router at {url} does not respond")),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::{RegionReadiness, TableOutlook, TableReplica};

    fn readiness() -> Readiness {
        let outlooks = [
            ("global", Outlook::FailsOver),
            ("local", Outlook::Unavailable),
            ("pinned", Outlook::NeedsOperator),
            ("unknown", Outlook::Unknown),
        ];
        let tables = outlooks.map(|(table, outlook)| TableOutlook {
            table: table.to_owned(),
            outlook,
            ..Default::default()
        });
        let region = |name: &str, problems: Vec<String>| RegionReadiness {
            region: name.to_owned(),
            problems,
            tables: tables.to_vec(),
            ..Default::default()
        };
        let mut readiness = Readiness::default();
        readiness.regions.extend(["a", "b"].map(|name| region(name, Vec::new())));
        readiness.regions.push(region("c", vec!["no CPU".to_owned()]));
        readiness
    }

    #[test]
    fn updates_are_at_risk_where_they_are_acknowledged_before_they_are_replicated() {
        let replica =
            |region: &str| TableReplica { region: region.to_owned(), ..Default::default() };
        let replicas = vec![replica("a"), replica("b")];
        let global = Table { name: "t".to_owned(), replicas, ..Default::default() };
        let written_in = |region: &str| {
            let write_region = Some(region.to_owned());
            [TableRoute { table: "t".to_owned(), write_region, ..Default::default() }]
        };
        let mut impact = Impact { down: ["a".to_owned()].into(), ..Impact::default() };
        assert!(impact.can_destroy_updates("a", &global, &[]));
        assert!(impact.can_destroy_updates("a", &global, &written_in("a")));
        assert!(!impact.can_destroy_updates("a", &global, &written_in("b")));
        let strong = Table { consistency: Consistency::Strong, ..global.clone() };
        assert!(!impact.can_destroy_updates("a", &strong, &[]));
        let regional = Table { replicas: Vec::new(), ..global.clone() };
        assert!(!impact.can_destroy_updates("a", &regional, &[]));
        impact.evacuated.insert("b".to_owned());
        assert!(impact.can_destroy_updates("a", &global, &written_in("b")));
        assert!(!impact.can_destroy_updates("b", &global, &[]));
        impact.paused.insert("b".to_owned(), ["t".to_owned()].into());
        assert!(impact.can_destroy_updates("b", &global, &[]));
    }

    #[test]
    fn a_table_that_an_evacuation_keeps_in_service_needs_no_permission() {
        let evacuation = || Impact {
            affected: ["a".to_owned()].into(),
            evacuated: ["a".to_owned()].into(),
            ..Impact::default()
        };
        let obstacle = |impact: Impact, reason: Option<&str>, allowed: &str| {
            let kept = KeptTables::from([("local".to_owned(), reason.map(str::to_owned))]);
            let allowed = Vec::from_iter(allowed.split(',').map(str::to_owned));
            impact.obstacle(&readiness(), &kept, &allowed)
        };
        assert_eq!(obstacle(evacuation(), None, "unknown"), None);
        let refused = obstacle(evacuation(), Some("it has a namesake"), "unknown").unwrap();
        assert!(
            refused.ends_with("local; local cannot stay in service, because it has a namesake")
        );
        assert_eq!(obstacle(evacuation(), Some("it has a namesake"), "unknown,local"), None);
        let with_loss = Impact { down: ["a".to_owned()].into(), ..evacuation() };
        assert!(obstacle(with_loss, None, "unknown,pinned").unwrap().contains("name: local;"));
    }

    #[test]
    fn a_drill_begins_only_if_every_table_that_it_takes_down_is_allowed() {
        let set = |names: &str| BTreeSet::from_iter(names.chars().map(String::from));
        for (affected, down, evacuated, allowed, expected) in [
            ("a", "", "", "", None),
            ("a", "a", "", "", Some("name: local, pinned, unknown;")),
            ("a", "", "a", "", Some("name: local, unknown;")),
            ("a", "a", "", "l*,pinned,*own", None),
            ("ab", "a", "b", "l*,pinned,*own", Some("name: global;")),
            ("c", "", "", "*", Some("not ready for the loss of c: no CPU")),
            ("d", "", "", "*", Some("the readiness of d is unknown")),
        ] {
            let affected = set(affected);
            let down = set(down);
            let evacuated = set(evacuated);
            let impact = Impact { affected, down, evacuated, ..Impact::default() };
            let allowed = Vec::from_iter(allowed.split(',').map(str::to_owned));
            match (impact.obstacle(&readiness(), &KeptTables::new(), &allowed), expected) {
                (None, None) => {}
                (Some(obstacle), Some(expected)) if obstacle.contains(expected) => {}
                (obstacle, _) => panic!("{impact:?} with {allowed:?}: {obstacle:?}"),
            }
        }
    }
}
