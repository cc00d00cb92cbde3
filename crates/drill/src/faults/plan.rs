//! Checks a scenario against the cluster before the drill changes anything: every fault can be injected and undone.
//!
//! # Invariants
//!
//! - Nothing here changes the cluster.
//!
//! Tested by `rehearsal.rs`.

use std::collections::BTreeSet;
use std::io::IsTerminal as _;

use anyhow::{Context as _, bail, ensure};

use crate::cluster::admin;
use crate::faults::inject::Injection;
use crate::faults::link;
use crate::scenario::{Action, Operation, Step, Workload};
use crate::trials::stage::Stage;

/// Tables that a warning names.
const NAMED_MAX: usize = 20;

/// What a scenario will do to the cluster and to its applications.
#[derive(Debug, Default)]
pub struct Plan {
    /// One line for each step.
    pub steps: Vec<String>,
    pub warnings: Vec<String>,
}

/// Checks every step of the scenario.
pub async fn check(stage: &Stage) -> anyhow::Result<Plan> {
    let cluster = stage.cluster()?;
    let (mut plan, mut unavailable) = (Plan::default(), BTreeSet::new());
    for step in stage.scenario.steps() {
        let (region, _) = link::regions_of(stage, step)?;
        let what = match &step.action {
            Action::Operate(operation) => {
                ensure!(
                    cluster.regions.len() > 1,
                    "the {operation} of {region} needs a second region"
                );
                if *operation != Operation::Failback {
                    unavailable.insert(region.clone());
                }
                if *operation == Operation::Evacuate
                    && let Some(obstacle) = evacuation_obstacle(stage, &region).await?
                {
                    bail!(obstacle);
                }
                format!("{operation} of {region}")
            }
            Action::Route(routing) => {
                let label = routing.label(&region);
                ensure!(cluster.regions.len() > 1, "the {label} needs a second region");
                ensure!(
                    !stage.common.consistency.is_strong(),
                    "the {label} is not possible for a strong table; use --consistency eventual or bounded"
                );
                label
            }
            Action::Fault { duration, .. } => {
                let injections =
                    injections(stage, step, cluster.region(&region)?.nodes.len()).await?;
                plan.warnings
                    .extend(injections.iter().flat_map(|injection| injection.warning.clone()));
                if injections.iter().any(|injection| injection.can_take_region_down) {
                    unavailable.insert(region);
                }
                let labels: Vec<&str> =
                    injections.iter().map(|injection| injection.label.as_str()).collect();
                let lasting = duration.map_or("until clients recover".to_owned(), |time| {
                    format!("for {:.0} s", time.as_secs_f64())
                });
                format!("{} {lasting}", labels.join(", or "))
            }
        };
        plan.steps.push(format!("at {:.0} s: {what}", step.at.as_secs_f64()));
    }
    for region in &unavailable {
        let tables = unreplicated_tables(stage, region).await?;
        if !tables.is_empty() {
            let named = named(&tables);
            plan.warnings.push(format!("these tables are not replicated to every other region, and are unavailable while {region} is down: {named}"));
        }
    }
    plan.warnings.extend(write_region_warnings(stage, &unavailable).await?);
    let hits = |region: &String| {
        stage
            .scenario
            .steps()
            .any(|step| link::regions_of(stage, step).is_ok_and(|(hit, _)| hit == *region))
    };
    // A table step reaches the clients in any region.
    if let Some(routed) = stage.survey.routed.as_ref().filter(|routed| !hits(routed))
        && !stage.scenario.routes_table()
    {
        let warning =
            format!("the router sends the drill's clients to {routed}, which no step disrupts");
        let measures_failover =
            stage.scenario.is_preset && stage.scenario.workload == Workload::Writes;
        ensure!(
            !measures_failover,
            "{warning}; give --lose {routed}, or the URLs of another router in the cluster file"
        );
        plan.warnings.push(warning);
    }
    Ok(plan)
}

/// Checks the step's fault on each target that a trial can choose.
async fn injections<'a>(
    stage: &'a Stage,
    step: &Step,
    turns: usize,
) -> anyhow::Result<Vec<Injection<'a>>> {
    let mut injections: Vec<Injection<'_>> = Vec::new();
    for turn in 0..turns {
        let injection = Injection::plan(stage, step, turn)?;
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

/// The cluster refuses to evacuate a region with a table that cannot move. A chaos run goes on after a refusal.
pub async fn evacuation_obstacle(stage: &Stage, region: &str) -> anyhow::Result<Option<String>> {
    if stage.scenario.chaos.is_some() {
        return Ok(None);
    }
    let tables = admin::tables(&stage.cluster()?, region).await?.into_iter();
    let regional =
        Vec::from_iter(tables.filter(|(_, others)| others.is_empty()).map(|(name, _)| name));
    Ok((!regional.is_empty()).then(|| {
        let named = named(&regional);
        format!("{region} cannot be evacuated until these tables have a replica in another region: {named}")
    }))
}

/// The tables of a region that clients may not find in the region that they move to.
async fn unreplicated_tables(stage: &Stage, region: &str) -> anyhow::Result<Vec<String>> {
    let cluster = stage.cluster()?;
    let others = cluster.regions.len() - 1;
    let tables = admin::tables(&cluster, region).await?.into_iter();
    Ok(tables
        .filter(|(_, replicas)| replicas.len() < others.max(1))
        .map(|(name, _)| name)
        .collect())
}

/// A warning for each of the regions that is the write region of a table.
async fn write_region_warnings(
    stage: &Stage,
    unavailable: &BTreeSet<String>,
) -> anyhow::Result<Vec<String>> {
    let routes = admin::regions(&stage.cluster()?).await?.table_routes;
    let warning = |region: &String| {
        let written = routes.iter().filter(|route| route.write_region.as_ref() == Some(region));
        let tables: Vec<String> = written.map(|route| route.table.clone()).collect();
        (!tables.is_empty()).then(|| {
            format!(
                "{region} is the write region of these tables, whose writes and strong reads stop while it is \
                 down and not marked Lost; if an evacuation or a failover moves them, the drill moves them \
                 back: {}",
                named(&tables)
            )
        })
    };
    Ok(unavailable.iter().filter_map(warning).collect())
}

fn named(tables: &[String]) -> String {
    let first = tables[..tables.len().min(NAMED_MAX)].join(", ");
    match tables.len().saturating_sub(NAMED_MAX) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// Asks for confirmation if standard input is a terminal.
pub async fn confirm(stage: &Stage) -> anyhow::Result<()> {
    if !std::io::stdin().is_terminal() {
        return Ok(());
    }
    let question =
        format!("Run this drill on the cluster behind {}? [y/N] ", stage.cluster()?.router);
    let reply = stage.progress.ask(question).await?;
    ensure!(
        matches!(reply.trim().to_lowercase().as_str(), "y" | "yes"),
        "not confirmed, so the drill changed nothing"
    );
    Ok(())
}
