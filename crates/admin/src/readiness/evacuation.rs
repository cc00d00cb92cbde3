//! What an evacuation would do, and what would make the cluster refuse it.
//!
//! # Invariants
//!
//! - A plan changes nothing and permits nothing: the node that evacuates checks every obstacle again.
//!
//! Tested below, and by `tests/operations/regions/test_everyday_commands.py`.

use crate::cluster_model::evidence::{Cluster, Evidence, Table};
use crate::cluster_model::world::World;
use crate::health::{Command, NextStep};
use crate::tool_tables::is_application_table;
use crate::types::{EvacuateRequest, RegionFacts, RegionState, ReplicaState};
use anyhow::Context;
use meridian_client::readable::{list, short_list};
use meridian_control::global::failover::{self, Holder};
use serde::Serialize;
use std::collections::BTreeMap;

const NAMED_TABLES_MAX: usize = 3;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct EvacuationPlan {
    pub region: String,
    pub state: RegionState,
    /// The region that takes over. `None` if there is none, or if an evacuation in progress has chosen it.
    pub target: Option<String>,
    /// The application tables whose requests move to the target.
    pub tables: Vec<String>,
    /// Those of them whose write region moves.
    pub write_regions: Vec<String>,
    /// The tables that the target lacks. They stay in service in the region, and need `keep_regional`.
    pub kept_tables: Vec<String>,
    /// The tables whose requests would move between regions without a proof. They need `force`.
    pub unproven_tables: Vec<String>,
    pub obstacles: Vec<EvacuationObstacle>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct EvacuationObstacle {
    pub what: String,
    pub next: NextStep,
}

/// Fails if the request names a region that does not exist.
pub fn plan_evacuation(
    evidence: &Evidence,
    region: &str,
    request: &EvacuateRequest,
) -> anyhow::Result<EvacuationPlan> {
    let cluster = Cluster::of(evidence).context("no node has reported its tables")?;
    let world = World::without(&cluster, None);
    let find = |name: &str| {
        cluster.region(name).with_context(|| {
            format!(
                "there is no region {name}; the cluster has {}",
                world.region_names().join(", ")
            )
        })
    };
    let own = find(region)?;
    let named = request.target.as_deref().map(find).transpose()?;
    let mut plan = EvacuationPlan {
        region: region.to_owned(),
        state: own.state.clone(),
        ..Default::default()
    };
    plan.target = match own.state {
        RegionState::Evacuated => own.evacuated_to.clone(),
        RegionState::Draining => request.target.clone(),
        _ => named.or_else(|| default_target(&world, region)).map(|it| it.name.clone()),
    };
    plan.add_tables(&cluster);
    match own.state {
        RegionState::Draining => {}
        RegionState::Evacuated => plan.check_repetition(request),
        _ if !world.is_up(region) => {
            plan.refuse(
                format!("{region} is down, so it cannot hand over its writes"),
                see_status(),
            );
        }
        RegionState::Active => {
            plan.check_regions(&world);
            if plan.obstacles.is_empty() {
                plan.check_tables(&cluster, request);
                plan.check_homes(&world, request);
            }
        }
        _ => plan.refuse(format!("{region} is out of service already"), see_status()),
    }
    Ok(plan)
}

fn see_status() -> NextStep {
    NextStep::run("see what the cluster needs", Command::Meridian("status".to_owned()))
}

/// The oldest Active data region that shares tables with `region`, preferably one that no router has left.
fn default_target<'e>(world: &World<'e>, region: &str) -> Option<&'e RegionFacts> {
    let cluster = world.cluster;
    let shares_tables = |other: &str| {
        let tables = cluster.tables.values().filter(|table| table.global_in(region).is_some());
        failover::shares_tables(tables.map(|table| table.global_in(other).is_some()))
    };
    let is_abandoned = |other: &str| {
        let mut routed = cluster.evidence.routers.iter().flat_map(|(_, router)| &router.regions);
        routed.any(|it| it.name == other && it.abandoned)
    };
    let others = cluster.regions().iter().filter(|it| it.name != region && !it.is_witness);
    let active = others.filter(|it| it.state == RegionState::Active);
    active.min_by_key(|it| (!shares_tables(&it.name), is_abandoned(&it.name)))
}

fn is_replicated(table: &Table<'_>, region: &str, target: &str) -> bool {
    table.global_in(region).is_some() && table.is_complete_in(target)
}

/// The regions among which routers choose for a table, oldest first. Empty if its writes do not depend on a router's region.
fn holders<'e>(world: &World<'e>, table: &Table<'_>) -> Vec<Holder<'e>> {
    if table.global.is_none_or(|it| it.is_strong || it.write_region.is_some()) {
        return Vec::new();
    }
    failover::holders(&world.summaries(), |it| table.is_complete_in(it), |it| world.is_up(it))
}

/// Why the routers would stop sending the requests for a kept table to `region`.
fn routing_obstacle(cluster: &Cluster<'_>, table: &Table<'_>, region: &str) -> Option<String> {
    let id = table.id_in(region);
    let has_namesake =
        |other: &&RegionFacts| table.exists_in(&other.name) && table.id_in(&other.name) != id;
    if let Some(other) = cluster.regions().iter().find(has_namesake) {
        return Some(format!(
            "an unrelated table of its name in {} could take its requests",
            other.name
        ));
    }
    let (url, _) = cluster.evidence.routers.iter().find(|(_, router)| {
        router.regions.iter().any(|it| it.name == region && it.knows_tables == Some(false))
    })?;
    Some(format!(
        "the router at {url} does not know the tables of {region}; check its `admin_endpoints`"
    ))
}

impl EvacuationPlan {
    /// Each of the kept tables, with the reason why routers would not serve it, if there is one.
    pub fn routing_of_kept_tables(&self, evidence: &Evidence) -> BTreeMap<String, Option<String>> {
        let Some(cluster) = Cluster::of(evidence) else { return BTreeMap::new() };
        let kept = self.kept_tables.iter().filter_map(|name| cluster.tables.get(name.as_str()));
        kept.map(|table| (table.name.to_owned(), routing_obstacle(&cluster, table, &self.region)))
            .collect()
    }

    fn refuse(&mut self, what: String, next: NextStep) {
        self.obstacles.push(EvacuationObstacle { what, next });
    }

    fn add_tables(&mut self, cluster: &Cluster<'_>) {
        let region = self.region.as_str();
        let Some(target) = self.target.as_deref() else { return };
        for table in cluster.tables.values().filter(|table| table.exists_in(region)) {
            if !is_replicated(table, region, target) {
                self.kept_tables.push(table.name.to_owned());
            } else if is_application_table(table.name) {
                self.tables.push(table.name.to_owned());
                if table.global.is_some_and(|it| it.write_region.as_deref() == Some(region)) {
                    self.write_regions.push(table.name.to_owned());
                }
            }
        }
    }

    fn check_repetition(&mut self, request: &EvacuateRequest) {
        let Some(current) = self.target.clone() else { return };
        if request.target.as_ref().is_some_and(|wanted| *wanted != current) {
            let what = format!("{} is already evacuated to {current}", self.region);
            let next = NextStep::run(
                "to choose another target, first fail back",
                Command::failback(&self.region),
            );
            self.refuse(what, next);
        }
    }

    fn check_regions(&mut self, world: &World<'_>) {
        let region = self.region.clone();
        let Some(target) = self.target.as_deref().and_then(|it| world.cluster.region(it)) else {
            return self
                .refuse(format!("no data region other than {region} is in service"), see_status());
        };
        let name = &target.name;
        if *name == region || target.is_witness {
            let what = format!("{name} cannot take the traffic of {region}");
            return self.refuse(what, NextStep::from("name another data region with --to"));
        }
        if target.state != RegionState::Active {
            self.refuse(
                format!("{name} is {}, so it takes no traffic", target.state),
                see_status(),
            );
        }
        let others = world.cluster.regions().iter().filter(|it| !it.is_witness);
        let active = others.filter(|it| it.state == RegionState::Active);
        let down = Vec::from_iter(active.map(|it| it.name.as_str()).filter(|it| !world.is_up(it)));
        if !down.is_empty() {
            let what =
                format!("the evacuation would wait for {}, where no node responds", list(&down));
            self.refuse(what, see_status());
        }
        if world.cluster.view(&region).is_none() {
            self.refuse(format!("no node of {region} has reported its tables"), see_status());
        }
    }

    fn check_tables(&mut self, cluster: &Cluster<'_>, request: &EvacuateRequest) {
        let region = self.region.clone();
        let Some(target) = self.target.clone() else { return };
        let tables = cluster.tables.values().filter(|table| table.global_in(&region).is_some());
        let mut filling =
            tables.filter(|it| it.regions_with(ReplicaState::Creating).contains(&target.as_str()));
        if let Some(table) = filling.next() {
            let what = format!("the replica of {} in {target} is still being filled", table.name);
            return self
                .refuse(what, NextStep::from("repeat the command when the replica is Active"));
        }
        if self.kept_tables.is_empty() || request.keep_regional {
            return;
        }
        let names = short_list(&self.kept_tables, NAMED_TABLES_MAX);
        let to = request.target.as_ref().map(|it| format!(" --to {it}")).unwrap_or_default();
        let next = NextStep::run(
            format!("add a replica with `meridian protect`, or keep serving {names} in {region}"),
            Command::Meridian(format!("evacuate {region}{to} --keep-regional")),
        );
        self.refuse(format!("{target} has no replica of {names}"), next);
    }

    fn check_homes(&mut self, world: &World<'_>, request: &EvacuateRequest) {
        let Some(target) = self.target.clone() else { return };
        if world.cluster.region(&self.region).is_some_and(|it| it.is_witness) {
            return;
        }
        let regions = world.cluster.regions().iter().filter(|it| world.takes_traffic(&it.name));
        let serving = Vec::from_iter(regions.map(|it| it.name.as_str()));
        let mut by_writer: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for table in world.cluster.application_tables() {
            let holders = holders(world, table);
            if failover::is_unproven_move(&holders, &serving, &self.region, &target) {
                self.unproven_tables.push(table.name.to_owned());
                let in_service = holders.iter().find(|it| it.evacuated_to.is_none());
                let writer = in_service.map_or("REGION", |it| it.name);
                by_writer.entry(writer).or_default().push(table.name);
            }
        }
        if request.force {
            return;
        }
        for (writer, tables) in by_writer {
            let what = format!(
                "routers would move {} to another region as in a failover, which can lose updates",
                short_list(&tables, NAMED_TABLES_MAX)
            );
            let next = NextStep::admin(
                "choose another target with --to, accept that loss with --force, or first set a write region",
                format!("table move {} --to {writer}", tables.join(",")),
            );
            self.refuse(what, next);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_model::fixtures::Case;

    fn plan(case: &Case, request: &EvacuateRequest) -> EvacuationPlan {
        plan_evacuation(&case.evidence(), "a", request).unwrap()
    }

    #[test]
    fn the_target_is_the_oldest_region_that_has_the_tables() {
        let mut case = Case::global("ac");
        case.table().write_region = Some("a".to_owned());
        let plan = plan(&case, &EvacuateRequest::default());
        assert_eq!(plan.target.as_deref(), Some("c"));
        assert_eq!(plan.write_regions, ["t"]);
        assert!(plan.obstacles.is_empty(), "{plan:?}");
    }

    #[test]
    fn a_regional_table_is_an_obstacle_unless_it_is_kept() {
        let case = Case::regional("a");
        let refused = plan(&case, &EvacuateRequest::default());
        let next = refused.obstacles[0].next.to_string();
        assert!(next.ends_with("meridian evacuate a --keep-regional"), "{next}");
        let kept = plan(&case, &EvacuateRequest { keep_regional: true, ..Default::default() });
        assert_eq!(kept.kept_tables, ["t"]);
        assert!(kept.obstacles.is_empty(), "{kept:?}");
    }

    #[test]
    fn a_kept_table_is_served_unless_it_has_a_namesake_or_a_router_does_not_know_it() {
        let request = EvacuateRequest { keep_regional: true, ..Default::default() };
        let obstacle = |case: &Case| {
            plan(case, &request).routing_of_kept_tables(&case.evidence()).remove("t").unwrap()
        };
        assert_eq!(obstacle(&Case::regional("a")), None);
        let mut namesake = Case::regional("a");
        namesake.add_copy("b", 8);
        assert!(obstacle(&namesake).unwrap().contains("an unrelated table of its name in b"));
        let mut unlisted = Case::regional("a");
        unlisted.evidence.routers[0].1.regions[0].knows_tables = Some(false);
        assert!(obstacle(&unlisted).unwrap().contains("does not know the tables of a"));
    }

    #[test]
    fn a_table_that_would_move_between_other_regions_is_an_obstacle() {
        let mut case = Case::global("bc");
        let to = |it: &str| EvacuateRequest { target: Some(it.to_owned()), ..Default::default() };
        let next = plan(&case, &to("c")).obstacles[0].next.to_string();
        assert!(next.ends_with("table move t --to b"), "{next}");
        assert!(plan(&case, &to("b")).obstacles.is_empty());
        let forced = plan(&case, &EvacuateRequest { force: true, ..to("c") });
        assert_eq!(forced.unproven_tables, ["t"]);
        assert!(forced.obstacles.is_empty(), "{forced:?}");
        case.table().write_region = Some("b".to_owned());
        assert!(plan(&case, &to("c")).obstacles.is_empty());
    }

    #[test]
    fn a_table_that_an_earlier_evacuation_kept_does_not_move_without_a_proof() {
        // The routers use c, which was evacuated to a. With b as their region, they would use b.
        for state in [RegionState::Evacuated, RegionState::Recovering] {
            let mut case = Case::global("bc");
            case.shared.regions[2].state = state.clone();
            case.shared.regions[2].evacuated_to = Some("a".to_owned());
            assert_eq!(plan(&case, &EvacuateRequest::default()).unproven_tables, ["t"], "{state}");
        }
    }

    #[test]
    fn a_kept_table_does_not_draw_the_routers_of_the_target_from_an_older_region() {
        let evidence = Case::global("ab").evidence();
        let target = Some("c".to_owned());
        let request = EvacuateRequest { target, keep_regional: true, ..Default::default() };
        // The routers of c use a. They would prefer b if it were evacuated to c.
        let refused = plan_evacuation(&evidence, "b", &request).unwrap();
        assert_eq!(refused.unproven_tables, ["t"]);
        assert_eq!(refused.obstacles.len(), 1, "{refused:?}");
        let allowed = plan_evacuation(&evidence, "a", &request).unwrap();
        assert!(allowed.obstacles.is_empty(), "{allowed:?}");
    }

    #[test]
    fn the_routers_of_a_fourth_region_may_move_only_to_the_target() {
        let holders = [("a", 1), ("b", 2), ("c", 3)];
        let holders = holders.map(|(name, number)| Holder { name, number, evacuated_to: None });
        // The routers of d would move from a to b, although a forwards to c until they do.
        assert!(failover::is_unproven_move(&holders, &["a", "b", "c", "d"], "a", "c"));
        assert!(!failover::is_unproven_move(&holders, &["a", "b", "c", "d"], "a", "b"));
        assert!(!failover::is_unproven_move(&holders, &["a", "b", "c"], "a", "c"));
    }

    #[test]
    fn any_active_region_that_is_down_is_an_obstacle() {
        for node in 1..=3 {
            let mut case = Case::global("abc");
            case.kill(node);
            assert_eq!(plan(&case, &EvacuateRequest::default()).obstacles.len(), 1, "{node}");
        }
    }

    #[test]
    fn an_unknown_region_is_refused_with_those_that_exist() {
        let evidence = Case::empty().evidence();
        let error = plan_evacuation(&evidence, "x", &EvacuateRequest::default()).unwrap_err();
        assert_eq!(error.to_string(), "there is no region x; the cluster has a, b, c");
    }
}
