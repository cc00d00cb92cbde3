//! `admin fault`: starts, lists and stops injected faults.
//!
//! # Invariants
//!
//! - A fault starts on all nodes that it involves, or is stopped again on all of them.
//!
//! Tested by `tests/faults.rs`.

mod args;
mod survey;

pub use args::FaultCommand;
pub(super) use survey::Survey;

use super::ask::Cluster;
use super::show;
use crate::output;
use anyhow::{bail, ensure};
use args::StartArgs;
use meridian_admin::client::{FaultClient, Responses};
use meridian_admin::fault::{ActiveFault, Fault, FaultKind, Location, StartFault, StopFault};
use meridian_admin::health::problems::format_remaining_time;
use meridian_drill::GlobalOptions;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Longest wait for the admin port of a process that is re-executing itself.
const REOPEN_TIMEOUT: Duration = Duration::from_secs(5);
const REOPEN_BACKOFF: Duration = Duration::from_millis(50);

pub(super) async fn run(
    cluster: &Cluster,
    command: &FaultCommand,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    match command {
        FaultCommand::Start(args) => start(cluster, args, globals).await,
        FaultCommand::List => {
            let survey = survey(cluster).await?;
            print(globals, "faults", &survey.faults(), survey.unreached_json());
            Ok(())
        }
        FaultCommand::Stop { id } => stop(cluster, id.as_deref(), globals).await,
    }
}

/// A fault as JSON: the object of the admin API, and the nodes that have it.
pub(super) fn to_json(active: &ActiveFault, nodes: &[u64]) -> Value {
    let mut value = json!(active);
    value["nodes"] = json!(nodes);
    value
}

/// A fault as a table row.
pub(super) fn to_row(active: &ActiveFault, nodes: &[u64]) -> Value {
    let Fault { id, kind, target } = &active.fault;
    json!({
        "id": id,
        "kind": kind.to_string(),
        "target": target.to_string(),
        "nodes": nodes,
        "remaining": format_remaining_time(active).unwrap_or_else(|| "no deadline".to_owned()),
    })
}

fn print(
    globals: &GlobalOptions,
    name: &str,
    faults: &[(ActiveFault, Vec<u64>)],
    unreached: Vec<Value>,
) {
    let mut text =
        json!({name: faults.iter().map(|(fault, nodes)| to_row(fault, nodes)).collect::<Vec<_>>()});
    if !unreached.is_empty() {
        text["unreachable"] = json!(unreached);
    }
    let faults: Vec<Value> = faults.iter().map(|(fault, nodes)| to_json(fault, nodes)).collect();
    let value = json!({name: faults, "unreachable": unreached});
    output::print_result(globals.output, &value, |_| show::text(&text));
}

async fn survey(cluster: &Cluster) -> anyhow::Result<Survey> {
    require_reached_node(Survey::take(cluster).await)
}

fn require_reached_node(survey: Survey) -> anyhow::Result<Survey> {
    let reasons: Vec<String> =
        survey.unreached.iter().map(|unreached_node| unreached_node.describe()).collect();
    ensure!(!survey.reached.is_empty(), "no node reports its faults: {}", reasons.join("; "));
    Ok(survey)
}

async fn start(cluster: &Cluster, args: &StartArgs, globals: &GlobalOptions) -> anyhow::Result<()> {
    let kind = args.kind()?;
    let target = args.target()?;
    let id = format!("{}-{:08x}", kind.name(), rand::random::<u32>());
    let fault = Fault { id, kind, target };
    let survey = survey(cluster).await?;
    let nodes = involved_nodes(&survey, &fault)?;
    let client = survey.client();
    let duration_ms = u64::try_from(args.duration.as_millis()).unwrap_or(u64::MAX);
    let mut request = StartFault { fault, duration_ms, dry_run: true };
    if let Some(errors) = describe_errors(&client.send_start(&nodes, &request).await) {
        bail!("the fault was not started: {errors}");
    }
    request.dry_run = false;
    if let Some(failed) = describe_errors(&client.send_start(&nodes, &request).await) {
        let id = request.fault.id;
        match describe_errors(&send_stop(&client, &nodes, Some(&id)).await) {
            None => bail!("the fault could not be started, and was stopped on all nodes: {failed}"),
            Some(stop_errors) => bail!(
                "the fault could not be started: {failed}. It may be active until its deadline or `meridian admin \
                 fault stop {id}` on {stop_errors}"
            ),
        }
    }
    if request.fault.kind == FaultKind::Crash {
        // Wait for the admin ports to reopen, so that the next command reaches these nodes.
        retry_until_reopened(async || client.list().await).await;
    }
    let active = ActiveFault { fault: request.fault, remaining_ms: Some(duration_ms) };
    let text = |_: &Value| show::text(&json!({"started": [to_row(&active, &nodes)]}));
    output::print_result(globals.output, &to_json(&active, &nodes), text);
    Ok(())
}

/// The nodes that must be sent a fault. All of them must have been reached.
fn involved_nodes(survey: &Survey, fault: &Fault) -> anyhow::Result<Vec<u64>> {
    let listed = survey.members.iter().map(|member| &member.location);
    let all: Vec<_> = listed.chain(survey.reached.values().map(|node| &node.location)).collect();
    if !all.iter().any(|location| fault.target.contains(location)) {
        let place = |location: &&Location| {
            (
                location.node,
                format!("{} ({}, zone {})", location.node, location.region, location.zone),
            )
        };
        let places: Vec<String> =
            all.iter().map(place).collect::<BTreeMap<_, _>>().into_values().collect();
        bail!("no node matches {}; the nodes are {}", fault.target, places.join(", "));
    }
    let nodes: BTreeSet<u64> = all
        .iter()
        .filter(|location| fault.involves(location))
        .map(|location| location.node)
        .collect();
    if let Some(node) = nodes.iter().find(|node| !survey.reached.contains_key(node)) {
        match survey.unreached.iter().find(|unreached_node| unreached_node.node == Some(*node)) {
            Some(unreached) => bail!("the fault was not started: {}", unreached.describe()),
            None => bail!("the fault involves node {node}, which --in excludes"),
        }
    }
    Ok(nodes.into_iter().collect())
}

async fn stop(cluster: &Cluster, id: Option<&str>, globals: &GlobalOptions) -> anyhow::Result<()> {
    let mut survey = Survey::take(cluster).await;
    survey.retry_closed(cluster).await;
    let survey = require_reached_node(survey)?;
    let nodes: Vec<u64> = survey.reached.keys().copied().collect();
    let responses = send_stop(&survey.client(), &nodes, id).await;
    let mut stopped = survey.faults();
    stopped.retain_mut(|(active, nodes)| {
        nodes.retain(|node| responses.iter().any(|(id, result)| id == node && result.is_ok()));
        !nodes.is_empty() && id.is_none_or(|id| id == active.fault.id)
    });
    print(globals, "stopped", &stopped, survey.unreached_json());
    let unreached = survey.unreached.iter();
    let failed: Vec<String> = unreached
        .map(|unreached_node| unreached_node.describe())
        .chain(describe_errors(&responses))
        .collect();
    ensure!(
        failed.is_empty(),
        "faults may remain active until their deadlines on {}",
        failed.join("; ")
    );
    Ok(())
}

async fn send_stop(client: &FaultClient, nodes: &[u64], id: Option<&str>) -> Responses {
    let request = StopFault { id: id.map(str::to_owned) };
    retry_until_reopened(async || client.send_stop(nodes, &request).await).await
}

/// Repeats an idempotent request while a node's admin port is closed, as it is for a moment during a crash.
async fn retry_until_reopened(send: impl AsyncFn() -> Responses) -> Responses {
    let deadline = Instant::now() + REOPEN_TIMEOUT;
    loop {
        let responses = send().await;
        let is_closed = responses.iter().any(|(_, response)| survey::is_closed(response));
        if !is_closed || Instant::now() >= deadline {
            return responses;
        }
        tokio::time::sleep(REOPEN_BACKOFF).await;
    }
}

/// Formats each distinct error among the responses, with the nodes that returned it.
fn describe_errors(responses: &Responses) -> Option<String> {
    let mut nodes: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (node, response) in responses {
        if let Err(error) = response {
            nodes.entry(error.to_string()).or_default().push(node.to_string());
        }
    }
    let line = |(error, nodes): (&String, &Vec<String>)| {
        format!("node{} {}: {error}", if nodes.len() > 1 { "s" } else { "" }, nodes.join(", "))
    };
    (!nodes.is_empty()).then(|| nodes.iter().map(line).collect::<Vec<_>>().join("; "))
}
