//! `--trigger` of `dev` and `playground`, and `dev --kinesis`. A table's trigger and its destination are both named
//! `dev.TABLE`.
//!
//! Tested by `tests/operations/triggers/`.

use anyhow::{Context, bail, ensure};
use futures_util::future::{join_all, try_join_all};
use meridian_admin::backend::{AdminBackend, AdminCall, TriggerCall};
use meridian_admin::types::{
    CreateTriggerRequest, DeleteTriggerRequest, TriggerOptions, TriggerProgress, TriggerState,
};
use meridian_client::http::{address, authority};
use meridian_client::{stderr, tcp};
use meridian_config::{DestinationConfig, DestinationKind};
use meridian_delivery::progress;
use meridian_node::Node;
use std::collections::BTreeMap;
use std::time::Duration;

const PREFIX: &str = "dev.";
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub type Destinations = BTreeMap<String, DestinationConfig>;

pub fn destinations(
    triggers: &[String],
    kinesis: Option<&str>,
    double_base64: bool,
) -> anyhow::Result<Destinations> {
    let checked = |flag: &str, config: DestinationConfig| match config.problems().next() {
        Some((setting, rule)) => bail!("{flag}: the {setting} {rule}"),
        None => Ok(config),
    };
    let mut all = BTreeMap::new();
    for argument in triggers {
        let (table, url) = argument
            .split_once('=')
            .with_context(|| format!("--trigger needs TABLE=URL; found {argument}"))?;
        let earlier = all.insert(format!("{PREFIX}{table}"), checked("--trigger", handler(url))?);
        ensure!(earlier.is_none(), "--trigger names table {table} twice");
    }
    if let Some(url) = kinesis.map(str::to_owned) {
        let config = DestinationConfig {
            kind: DestinationKind::Kinesis,
            url,
            streams: vec!["*".to_owned()],
            double_base64,
            ..Default::default()
        };
        all.insert("kinesis".to_owned(), checked("--kinesis", config)?);
    }
    Ok(all)
}

/// Development servers and Lambda's emulator handle one request at a time.
fn handler(url: &str) -> DestinationConfig {
    let http = DestinationConfig { url: url.to_owned(), concurrency: 1, ..Default::default() };
    match url
        .strip_suffix("/invocations")
        .and_then(|it| it.split_once(crate::node::destinations::LAMBDA_PATH_PREFIX))
    {
        Some((url, name)) => DestinationConfig {
            kind: DestinationKind::Lambda,
            url: url.to_owned(),
            function: Some(name.to_owned()),
            ..http
        },
        None => http,
    }
}

/// The requests that make a cluster's triggers match the command line.
pub struct Changes {
    pub deletions: Vec<DeleteTriggerRequest>,
    pub creations: Vec<CreateTriggerRequest>,
}

/// Plans to create the missing triggers of `--trigger`, and to delete those that only an earlier run named. The other
/// triggers keep their position.
pub fn changes(
    destinations: &Destinations,
    existing: &[String],
    has_table: impl Fn(&str) -> bool,
) -> Changes {
    let obsolete = existing
        .iter()
        .filter(|name| name.starts_with(PREFIX) && !destinations.contains_key(*name));
    let deletions = obsolete.map(|name| DeleteTriggerRequest { name: name.clone() });
    let creations =
        destinations.keys().filter(|name| !existing.contains(*name)).filter_map(|name| {
            let table = name.strip_prefix(PREFIX)?;
            Some(CreateTriggerRequest {
                name: name.clone(),
                table: table.to_owned(),
                origin: false,
                // For a table that does not exist yet, the trim horizon equals the latest position, and does not delay
                // the start.
                from_trim_horizon: !has_table(table),
                allow_missing_stream: true,
                options: TriggerOptions {
                    destination: Some(name.clone()),
                    report_batch_item_failures: Some(true),
                    ..TriggerOptions::default()
                },
            })
        });
    Changes { deletions: deletions.collect(), creations: creations.collect() }
}

/// Applies the [`changes`] to the node of `dev`.
pub async fn apply(node: &Node, destinations: &Destinations) -> anyhow::Result<()> {
    let existing: Vec<String> =
        node.context.control.global_state().triggers().keys().cloned().collect();
    let has_table = |table: &str| node.context.control.region_state().tables().get(table).is_some();
    let Changes { deletions, creations } = changes(destinations, &existing, has_table);
    let deletions = deletions.into_iter().map(TriggerCall::Delete);
    let calls = deletions
        .chain(creations.into_iter().map(TriggerCall::Create))
        .map(|call| node.call(AdminCall::ChangeTrigger(Box::new(call))));
    try_join_all(calls).await.map(drop).context("--trigger")
}

/// [`report_with`] for the node of `dev`.
pub async fn report(node: &Node, destinations: &Destinations) -> ! {
    report_with(destinations, || progress::region_progress(&node.context)).await
}

/// Reports on stderr when a trigger of `--trigger` lacks its table, stream or handler, and when the problem ends.
/// `rows` returns the progress in every region.
pub async fn report_with<F: Future<Output = Vec<TriggerProgress>>>(
    destinations: &Destinations,
    rows: impl Fn() -> F,
) -> ! {
    let handlers = Vec::from_iter(destinations.iter().filter(|(name, _)| name.starts_with(PREFIX)));
    if handlers.is_empty() {
        std::future::pending::<()>().await;
    }
    let mut probes = Vec::new();
    for (name, handler) in handlers {
        probes.push(probe(name, &handler.url));
    }
    join_all(probes).await;
    let mut reported_problems = BTreeMap::new();
    loop {
        let mut current = rows().await;
        // Keep one row per trigger, preferably that of a region with a problem.
        current.sort_by_key(|row| (row.trigger.clone(), problem(row).is_none()));
        current.dedup_by(|later, first| later.trigger == first.trigger);
        for row in current {
            let Some(table) = row.trigger.strip_prefix(PREFIX) else { continue };
            let problem = problem(&row);
            if reported_problems.insert(row.trigger.clone(), problem.clone()).flatten() != problem {
                stderr::line(match problem {
                    Some(problem) => format!("warning: --trigger {table}: {problem}"),
                    None => format!("note: --trigger {table}: the trigger is {}", row.state),
                });
            }
        }
        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}

/// Warns if no handler accepts connections, which the status would show only after the first write. Sends no request.
async fn probe(name: &str, url: &str) {
    let Ok(authority) = authority(url) else { return };
    let table = name.strip_prefix(PREFIX).unwrap_or(name);
    let address = address(&authority);
    if !matches!(tokio::time::timeout(PROBE_TIMEOUT, tcp::connect(address)).await, Ok(Ok(_))) {
        stderr::line(format_args!(
            "warning: --trigger {table}: no handler listens at {address}; records wait until you start it"
        ));
    }
}

fn problem(row: &TriggerProgress) -> Option<String> {
    Some(match (&row.state, &row.error) {
        (TriggerState::NoTable, _) => {
            "the table does not exist yet; create it with a stream".to_owned()
        }
        (TriggerState::NoStream, _) => {
            "the table has no stream, so its writes are not delivered; enable one with UpdateTable"
                .to_owned()
        }
        (TriggerState::Failing, Some(error)) => format!("delivery fails, and is retried: {error}"),
        (_, error) => error.clone()?,
    })
}
