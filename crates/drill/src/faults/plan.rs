//! Checks a scenario against the cluster before the drill changes anything: every fault can be injected and undone.
//!
//! # Invariants
//!
//! - Nothing here changes the cluster.
//!
//! Tested by `rehearsal.rs`.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};

use crate::cluster::admin;
use crate::cluster::ingress::Ingress;
use crate::faults::inject::Injection;
use crate::faults::link;
use crate::scenario::{Action, Operation, Step, Workload};
use crate::trials::context::TrialContext;

/// The maximum number of tables that a warning lists.
const LISTED_MAX: usize = 20;

/// What a scenario will do to the cluster and to its applications.
#[derive(Debug, Default)]
pub struct Plan {
    /// One line for each step.
    pub steps: Vec<String>,
    pub warnings: Vec<String>,
}

/// Checks every step of the scenario.
pub async fn check(context: &TrialContext) -> anyhow::Result<Plan> {
    let cluster = context.cluster()?;
    let mut plan = Plan::default();
    let mut unavailable = BTreeSet::new();
    let mut stops_regional_tables = false;
    for step in context.scenario.steps() {
        let (region, _) = link::regions_of(context, step)?;
        let description = match &step.action {
            Action::Operate(operation) => {
                ensure!(
                    cluster.regions.len() > 1,
                    "the {operation} of {region} needs a second region"
                );
                if *operation != Operation::Failback {
                    unavailable.insert(region.clone());
                }
                // Only a router finds the tables that an evacuation leaves in their region.
                let keeps_regional =
                    context.args.keep_regional && context.ingress != Ingress::Nodes;
                if *operation == Operation::Fail || !keeps_regional {
                    stops_regional_tables = true;
                }
                if *operation == Operation::Evacuate
                    && let Some(obstacle) = evacuation_obstacle(context, &region).await?
                {
                    bail!(obstacle);
                }
                format!("{operation} of {region}")
            }
            Action::Route(routing) => {
                let label = routing.label(&region);
                ensure!(cluster.regions.len() > 1, "the {label} needs a second region");
                ensure!(
                    !context.args.consistency.is_strong(),
                    "the {label} is not possible for a strong table; use --consistency eventual or bounded"
                );
                label
            }
            Action::Fault { duration, .. } => {
                let injections =
                    check_injections(context, step, cluster.region(&region)?.nodes.len()).await?;
                plan.warnings
                    .extend(injections.iter().flat_map(|injection| injection.warning.clone()));
                if injections.iter().any(|injection| injection.can_take_region_down) {
                    unavailable.insert(region);
                    stops_regional_tables = true;
                }
                let labels: Vec<&str> =
                    injections.iter().map(|injection| injection.label.as_str()).collect();
                let lasting = duration.map_or("until clients recover".to_owned(), |time| {
                    format!("for {:.0} s", time.as_secs_f64())
                });
                format!("{} {lasting}", labels.join(", or "))
            }
        };
        plan.steps.push(format!("At {:.0} s: {description}.", step.at.as_secs_f64()));
    }
    for region in &unavailable {
        let tables = unreplicated_tables(context, region).await?;
        if tables.is_empty() {
            continue;
        }
        let list_names = list_names(&tables);
        plan.warnings.push(if stops_regional_tables {
            format!("these tables are not replicated to every other region, and are unavailable while {region} is down: {list_names}")
        } else {
            format!(
                "these tables are not replicated to every other region: {list_names}. Those that the target lacks stay \
                 in service in {region}, so the drill does not test their move, and a batch or a transaction that \
                 combines them with a moved table is refused meanwhile. To include them, add replicas with \
                 `meridian protect`"
            )
        });
    }
    plan.warnings.extend(write_region_warnings(context, &unavailable).await?);
    if context.ingress == Ingress::Nodes && cluster.regions.len() > 1 && !unavailable.is_empty() {
        plan.warnings.push(
            "the load balancer leads directly to the nodes, so no handover protects the return of its clients, \
             which can lose updates of tables that are not strong and have no write region"
                .to_owned(),
        );
    }
    if context.ingress == Ingress::Nodes && context.args.schedule.unattended {
        plan.warnings.push(
            "harm to the load balancer's clients cannot stop this drill, because only routers count their \
             requests; give a stop condition with --abort-unless"
                .to_owned(),
        );
    }
    let hits = |region: &String| {
        context
            .scenario
            .steps()
            .any(|step| link::regions_of(context, step).is_ok_and(|(hit, _)| hit == *region))
    };
    // A table step reaches the clients in any region.
    if let Some(routed) = context.survey.routed.as_ref().filter(|routed| !hits(routed))
        && !context.scenario.routes_table()
    {
        let sender = context.ingress.name();
        let warning =
            format!("{sender} sends the drill's clients to {routed}, which no step disrupts");
        let measures_failover =
            context.scenario.is_preset && context.scenario.workload == Workload::Writes;
        ensure!(
            !measures_failover,
            "{warning}; give --lose {routed}, or --via with a URL that leads to the region of the steps"
        );
        plan.warnings.push(warning);
    }
    Ok(plan)
}

/// Checks the step's fault on each target that a trial can choose.
async fn check_injections<'a>(
    context: &'a TrialContext,
    step: &Step,
    turns: usize,
) -> anyhow::Result<Vec<Injection<'a>>> {
    let mut injections: Vec<Injection<'_>> = Vec::new();
    for turn in 0..turns {
        let injection = Injection::plan(context, step, turn)?;
        if injections.iter().all(|other| other.label != injection.label) {
            injection
                .check()
                .await
                .with_context(|| format!("cannot inject the {}", injection.label))?;
            injections.push(injection);
        }
    }
    Ok(injections)
}

/// Returns the reason why the cluster would refuse to evacuate a region, which is a table without a replica
/// elsewhere. A chaos run tolerates a refusal, so it is not checked.
async fn evacuation_obstacle(
    context: &TrialContext,
    region: &str,
) -> anyhow::Result<Option<String>> {
    if context.scenario.chaos.is_some() || context.args.keep_regional {
        return Ok(None);
    }
    let tables = admin::tables(&context.cluster()?, region).await?.into_iter();
    let regional =
        Vec::from_iter(tables.filter(|(_, others)| others.is_empty()).map(|(name, _)| name));
    Ok((!regional.is_empty()).then(|| {
        let list_names = list_names(&regional);
        format!("{region} cannot be evacuated until these tables have a replica in another region: {list_names}. Add replicas with `meridian protect`, or leave these tables in service in {region} with --keep-regional")
    }))
}

/// The tables of a region that clients may not find in the region that they move to.
async fn unreplicated_tables(context: &TrialContext, region: &str) -> anyhow::Result<Vec<String>> {
    let cluster = context.cluster()?;
    let others = cluster.regions.len() - 1;
    let tables = admin::tables(&cluster, region).await?.into_iter();
    Ok(tables
        .filter(|(_, replicas)| replicas.len() < others.max(1))
        .map(|(name, _)| name)
        .collect())
}

/// A warning for each of the regions that is the write region of a table.
async fn write_region_warnings(
    context: &TrialContext,
    unavailable: &BTreeSet<String>,
) -> anyhow::Result<Vec<String>> {
    let routes = admin::regions(&context.cluster()?).await?.table_routes;
    let warning = |region: &String| {
        let written = routes.iter().filter(|route| route.write_region.as_ref() == Some(region));
        let tables: Vec<String> = written.map(|route| route.table.clone()).collect();
        (!tables.is_empty()).then(|| {
            format!(
                "{region} is the write region of these tables, whose writes and strong reads stop while it is \
                 down and not marked Lost; if an evacuation or a failover moves them, the drill moves them \
                 back: {}",
                list_names(&tables)
            )
        })
    };
    Ok(unavailable.iter().filter_map(warning).collect())
}

fn list_names(tables: &[String]) -> String {
    let first = tables[..tables.len().min(LISTED_MAX)].join(", ");
    match tables.len().saturating_sub(LISTED_MAX) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
