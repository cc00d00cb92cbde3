//! What replaces the operator's judgement in an unattended drill: whether to begin, and when to abort.
//!
//! # Invariants
//!
//! - A table whose outlook is unknown counts as one that the drill would take down.
//! - Every fault of an unattended drill leaves the admin listeners running, so a silent node is not the drill's doing.
//!
//! Tested below, and by `tests/operations/drills/test_unattended.py`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::join_all;
use meridian_admin::drill_claims::explains;
use meridian_admin::types::{Outlook, Readiness, RegionState};
use meridian_control::drills::lease::belongs_to;
use meridian_control::table_selector::TableSelector;

use crate::cluster::admin::{self, Admin};
use crate::faults::inject::Injection;
use crate::faults::plan::evacuation_obstacle;
use crate::report::Ending;
use crate::safety::operator::Operator;
use crate::safety::session::{Halt, Session};
use crate::scenario::{Action, Operation};
use crate::trials::stage::Stage;

const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// Consecutive checks that must find the same failure. A node is silent for a moment when a crash begins or ends.
const CHECKS_TO_ABORT: u32 = 3;
/// Tables that the reason for a skipped run names.
const NAMED_MAX: usize = 10;

/// The regions that a scenario affects.
#[derive(Debug, Default)]
pub struct Impact {
    /// Those that must be ready for their loss.
    hit: BTreeSet<String>,
    /// A fault or a failover can take them down.
    down: BTreeSet<String>,
    /// A fault certainly does.
    lost: BTreeSet<String>,
    evacuated: BTreeSet<String>,
}

impl Impact {
    pub fn of(stage: &Stage) -> anyhow::Result<Impact> {
        let (mut impact, has_others) = (Impact::default(), stage.cluster()?.regions.len() > 1);
        for steps in &stage.scenario.variants {
            let mut faulted = BTreeSet::new();
            for step in steps {
                let mut region = stage.region_of(step)?;
                if let Action::Fault { .. } = step.action {
                    let injection = Injection::plan(stage, step, 0)?;
                    region.clone_from(&injection.region);
                    // Two faults on parts of a region can add up to its majority.
                    let is_repeated = !faulted.insert(region.clone());
                    if injection.can_take_region_down || is_repeated {
                        impact.down.insert(region.clone());
                    }
                    // Either end of a link can be marked Lost, and tables that need both ends can stop.
                    impact.down.extend(injection.peer_region().map(str::to_owned));
                    impact.lost.extend(injection.is_outage.then(|| region.clone()));
                } else if step.action == Action::Operate(Operation::Fail) {
                    impact.down.insert(region.clone());
                } else if step.action == Action::Operate(Operation::Evacuate) {
                    impact.evacuated.insert(region.clone());
                }
                // The only region is never ready for its loss, and its nodes can be drilled all the same.
                impact.hit.extend(has_others.then_some(region));
            }
        }
        Ok(impact)
    }

    /// Journals the region that the run is about, if there is exactly one.
    pub fn record(&self, operator: &Operator) -> anyhow::Result<()> {
        let mut regions = &self.lost | &self.evacuated;
        let subject = regions.pop_first().filter(|_| regions.is_empty());
        let is_planned = subject.is_some() && self.lost.is_empty();
        operator.journal.record(|changes| {
            (changes.claims.subject, changes.claims.is_planned) = (subject, is_planned);
        })
    }

    /// Skips the drill unless the cluster is ready for it, and every table that it would take down is allowed.
    pub async fn admit(&self, stage: &Stage) -> anyhow::Result<()> {
        for region in &self.evacuated {
            // The readiness reports a region that does not respond.
            if let Ok(Some(obstacle)) = evacuation_obstacle(stage, region).await {
                return Err(Halt(Ending::Skipped(obstacle)).into());
            }
        }
        let objection = match meridian_admin::readiness::gather(&stage.cluster()?).await {
            Ok(readiness) => self.objection(&readiness, &stage.common.schedule.allow_unavailable),
            Err(error) => Some(format!("the readiness of the cluster is unknown: {error:#}")),
        };
        objection.map_or(Ok(()), |why| Err(Halt(Ending::Skipped(why)).into()))
    }

    fn objection(&self, readiness: &Readiness, allowed: &[String]) -> Option<String> {
        // Readiness predicts the loss of one region at a time.
        let is_predictable = (&self.down | &self.evacuated).len() <= 1;
        let mut tables = BTreeSet::new();
        for name in self.hit.union(&self.down) {
            let Some(region) = readiness.regions.iter().find(|it| it.region == *name) else {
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
            let unserved = region.tables.iter().filter(|table| match table.outlook {
                Outlook::Unaffected | Outlook::FailsOver => !is_predictable,
                // An evacuation moves the write region first.
                Outlook::NeedsOperator => is_down || !is_predictable,
                _ => true,
            });
            tables.extend(unserved.map(|table| table.table.as_str()));
        }
        let allowed = TableSelector { tables: allowed, tags: &BTreeMap::new(), exclude: &[] };
        tables.retain(|table| !allowed.selects(table, false));
        let named = Vec::from_iter(tables.iter().copied().take(NAMED_MAX)).join(", ");
        let more = match tables.len().saturating_sub(NAMED_MAX) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        (!tables.is_empty()).then(|| {
            format!(
                "the scenario could take down tables that --allow-unavailable does not name: {named}{more}; see \
                 `meridian admin readiness`"
            )
        })
    }
}

/// Returns when a failure that the drill did not cause has lasted for several checks.
pub async fn watch(session: &Session) -> Halt {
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
            return Halt(Ending::Aborted(format!("{failure}, which the drill did not cause")));
        }
    }
}

/// The same failure has the same text in each check.
async fn failures(session: &Session) -> anyhow::Result<Vec<String>> {
    let cluster = session.operator.access.cluster()?;
    let view = admin::regions(&cluster).await.context("no node responds")?;
    let claims = session.operator.journal.changes().claims;
    let (disrupted, mut found) = (claims.disrupted(), Vec::new());
    let is_spared = |region: &str| disrupted.iter().all(|name| name != region);
    for region in view.regions.iter().filter(|region| region.state != RegionState::Active) {
        let claim = claims.regions.get(&region.name);
        if !claim.is_some_and(|claim| explains(claim, region, view.auto_fail)) {
            found.push(format!("region {} is {}", region.name, region.state));
        }
    }
    for (node, listed) in admin::faults(&cluster)?.list().await {
        let Ok(listed) = listed else {
            found.push(format!("node {node} does not respond"));
            continue;
        };
        let foreign = listed.faults.iter().filter(|it| !belongs_to(&it.fault.id, &session.table));
        found.extend(foreign.map(|it| format!("node {node} has the fault {}", it.fault.id)));
    }
    let is_unready = async |node: u64| {
        let is_ready = Admin::of_node(&cluster, node).ok()?.answers("/health/ready").await;
        (!is_ready).then(|| format!("node {node} is not ready"))
    };
    let spared = cluster.nodes().filter(|(region, _)| is_spared(region));
    found.extend(join_all(spared.map(|(_, node)| is_unready(node.id))).await.into_iter().flatten());
    if let Some(router) = admin::router(&cluster)? {
        match router.router_status().await {
            Ok(status) => {
                let left = status.abandoned.into_iter().filter(|region| is_spared(region));
                found.extend(left.map(|region| format!("the router has left {region}")));
            }
            Err(_) => found.push("the router does not respond".to_owned()),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::{RegionReadiness, TableOutlook};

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
    fn a_drill_begins_only_if_every_table_that_it_takes_down_is_allowed() {
        let set = |names: &str| BTreeSet::from_iter(names.chars().map(String::from));
        for (hit, down, evacuated, allowed, expected) in [
            ("a", "", "", "", None),
            ("a", "a", "", "", Some("name: local, pinned, unknown;")),
            ("a", "", "a", "", Some("name: local, unknown;")),
            ("a", "a", "", "l*,pinned,*own", None),
            ("ab", "a", "b", "l*,pinned,*own", Some("name: global;")),
            ("c", "", "", "*", Some("not ready for the loss of c: no CPU")),
            ("d", "", "", "*", Some("the readiness of d is unknown")),
        ] {
            let (hit, down, evacuated) = (set(hit), set(down), set(evacuated));
            let impact = Impact { hit, down, evacuated, ..Impact::default() };
            let allowed = Vec::from_iter(allowed.split(',').map(str::to_owned));
            match (impact.objection(&readiness(), &allowed), expected) {
                (None, None) => {}
                (Some(objection), Some(expected)) if objection.contains(expected) => {}
                (objection, _) => panic!("{impact:?} with {allowed:?}: {objection:?}"),
            }
        }
    }
}
