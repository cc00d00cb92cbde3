//! Restores the tables of one lost region into one region, for `admin archive rebuild`.
//!
//! # Invariants
//!
//! - A table that exists has failed, unless it belongs to the job of an interrupted command.
//! - A global table is restored in one region only. The others get replicas of it.
//!
//! Tested by `tests.rs` and `tests/operations/backup/test_lost_cluster.py`.

pub(crate) mod plan;
mod replicas;
#[cfg(test)]
mod tests;

use crate::recovery::connection::Nodes;
use crate::recovery::jobs::{Job, job_request, remedy, run_jobs};
use crate::recovery::report::{Outcome, restore_command, time};
use crate::recovery::request::Request;
use crate::recovery::selection::{CLEARLY_LATER_MS, LostCluster, SAME_COMPLETENESS_MS};
use crate::recovery::source::{Source, includes_time};
use crate::recovery::target::{Catalog, Target};
use anyhow::anyhow;
use meridian_admin::types::{Archived, RestoreCompleteness, RestoreJobRequest, RestoredTable};
use plan::{Plan, Planned};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(crate) async fn recover(
    nodes: &Nodes,
    request: &Request,
    source: &Source,
    mut plan: Plan<'_>,
) -> anyhow::Result<Outcome> {
    let home = &source.listed_in;
    let catalog = catalog_for(nodes, &plan.tables).await;
    replicas::plan_replicas(&mut plan, request, home, &catalog);
    if let Some(warning) = unrecovered_warning(source, &plan) {
        nodes.show(&warning);
    }
    for warning in stranded_warnings(request, &source.entries, &plan) {
        nodes.show(&warning);
    }
    if request.is_dry_run {
        let document = json!({"planned": preview(&plan), "left": skipped_rows(&plan)});
        let error =
            preview_error(&plan).or_else(|| lacking_writes_error(request, &source.entries, &plan));
        return Ok(Outcome { document, error });
    }
    warn(nodes, request, &plan.tables);
    let mut outcomes = restore(nodes, source, job_requests(request, &plan.tables)).await;
    // A concurrent command for another region has passed the same check.
    if let Ok(catalog) = catalog_for(nodes, &plan.tables).await {
        for table in plan.tables.iter().filter(|it| it.is_global) {
            if let Some(outcome) = outcomes.get_mut(table.name).filter(|it| it.failure.is_none()) {
                outcome.failure = replicas::split_message(&catalog, table.name, home);
            }
        }
    }
    let replicated = replicas::add_replicas(nodes, home, &plan.replicas).await;
    outcomes.extend(replicated.into_iter().map(|it| (it.table.clone(), it)));
    Ok(outcome_of(request, &plan, outcomes))
}

/// The tables of all regions. Empty unless a planned table is global and this cluster has several regions.
async fn catalog_for(nodes: &Nodes, tables: &[Planned<'_>]) -> anyhow::Result<Catalog> {
    if !tables.iter().any(|it| it.is_global) {
        return Ok(Catalog::new());
    }
    let target = Target::new(nodes).await?;
    if target.region_names().len() < 2 {
        return Ok(Catalog::new());
    }
    target.catalog().await
}

/// One request for each source region, and one for each separate table.
fn job_requests(request: &Request, tables: &[Planned<'_>]) -> Vec<RestoreJobRequest> {
    let mut groups: BTreeMap<_, Vec<&Planned<'_>>> = BTreeMap::new();
    for table in tables {
        let separate = table.is_separate.then_some(table.name);
        groups.entry((separate, &table.entry.region)).or_default().push(table);
    }
    let is_everything = request.tables.is_empty() && request.excluded.is_empty();
    let requests = groups.into_values().map(|tables| {
        let sources = tables.iter().map(|it| (it.name, it.entry)).collect();
        RestoreJobRequest {
            whole_region: is_everything && tables.iter().all(|it| !it.is_separate),
            at_ms: request.at_ms(),
            default_at_ms: tables.first().map(|it| it.at_ms).filter(|_| request.vault.is_none()),
            ..job_request(request.vault.as_deref(), &sources)
        }
    });
    requests.collect()
}

async fn restore(
    nodes: &Nodes,
    source: &Source,
    requests: Vec<RestoreJobRequest>,
) -> BTreeMap<String, RestoredTable> {
    let job = |request| Job { nodes, request, entries: &source.entries };
    let jobs = Vec::from_iter(requests.into_iter().map(job));
    run_jobs(&jobs).await
}

fn warn(nodes: &Nodes, request: &Request, tables: &[Planned<'_>]) {
    let omits_ttl = request.vault.is_some();
    for Planned { name, entry, .. } in tables {
        if !request.includes_region(&entry.region) {
            nodes.show(&format!(
                "warning: table {name} is restored from its replica in {}, which has the requested data, and gets the \
                 resource policy, tags and other regional settings of that replica",
                entry.region
            ));
        }
        let Some(attribute) = &entry.time_to_live else { continue };
        if omits_ttl {
            nodes.show(&format!(
                "warning: table {name} is restored with time to live disabled, so that it keeps the items that \
                 have expired since; enable it on the attribute {attribute} with UpdateTimeToLive"
            ));
        } else {
            nodes.show(&format!(
                "warning: table {name} is restored with time to live on the attribute {attribute}, so it deletes \
                 the items that have expired since; `admin restore` without --all-settings keeps them"
            ));
        }
    }
}

/// Names what the lost cluster had besides its tables. A cluster that has lost only a region still has those things.
fn unrecovered_warning(source: &Source, plan: &Plan<'_>) -> Option<String> {
    if source.is_own_cluster {
        return None;
    }
    let lost = LostCluster::new(&source.stored.descriptions);
    let Some(cluster) = lost.cluster else {
        let warning = "warning: this command recovers no triggers, Kinesis destinations, backup plans or objectives; \
                       create again those that the lost cluster had";
        return Some(warning.to_owned());
    };
    let is_planned = |name: &str| plan.all_tables().any(|it| it.name == name);
    let triggers = cluster.triggers.iter().filter(|it| is_planned(&it.table));
    let mut names = Vec::from_iter(triggers.map(|it| format!("trigger {}", it.name)));
    let tables = lost.region(&source.region).into_iter().flat_map(|it| &it.tables);
    let streamed = tables.filter(|it| it.kinesis.is_some() && is_planned(&it.name));
    names.extend(streamed.map(|it| format!("the Kinesis destination of {}", it.name)));
    names.extend(cluster.plans.iter().map(|it| format!("backup plan {}", it.name)));
    names.extend(cluster.objectives.iter().map(|it| format!("objective {}", it.name)));
    (!names.is_empty()).then(|| {
        format!(
            "warning: this command recovers only tables; create these again: {}",
            names.join(", ")
        )
    })
}

/// Names the histories of cut-off regions that a complete history replaces. They may have writes that it lacks.
fn stranded_warnings(request: &Request, entries: &[Archived], plan: &Plan<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for table in plan.tables.iter().filter(|_| request.vault.is_none()) {
        let histories = Vec::from_iter(entries.iter().filter(|it| it.number == table.entry.number));
        let is_replaced = request.at_ms().is_some()
            && histories
                .iter()
                .any(|it| it.complete_ms.is_none() && includes_time(it, table.at_ms));
        if table.entry.complete_ms.is_some() && !is_replaced {
            continue;
        }
        for history in histories {
            let Some(complete_ms) = history.complete_ms else { continue };
            let end_ms =
                history.latest_ms.unwrap_or_default().min(request.at_ms().unwrap_or(u64::MAX));
            if end_ms > complete_ms.saturating_add(SAME_COMPLETENESS_MS) {
                warnings.push(format!(
                    "warning: table {} may lack the writes that {} acknowledged while it was cut off, after {}; restore \
                     that history too and compare the two: `{}`",
                    table.name,
                    history.region,
                    time(complete_ms),
                    restore_command(history, None)
                ));
            }
        }
    }
    warnings
}

fn preview(plan: &Plan<'_>) -> Vec<Value> {
    let rows = plan.all_tables().map(|it| {
        let omitted_ms = it.entry.latest_ms.unwrap_or_default().saturating_sub(it.at_ms);
        let until = &it.entry.latest;
        json!({"table": it.name, "at": time(it.at_ms), "archived_until": until, "omitted_ms": omitted_ms})
    });
    rows.collect()
}

/// Why the rebuild would fail, as far as the listing shows.
fn preview_error(plan: &Plan<'_>) -> Option<anyhow::Error> {
    let Some(table) = plan.tables.iter().find(|it| !includes_time(it.entry, it.at_ms)) else {
        return missing_table_error(plan, "would be");
    };
    Some(anyhow!(
        "the rebuild would be incomplete, because the history of {} does not include {}; see `admin archive list`",
        table.name,
        time(table.at_ms)
    ))
}

/// Why the rebuild would fail for a table that may lack writes, as far as the listing shows.
fn lacking_writes_error(
    request: &Request,
    entries: &[Archived],
    plan: &Plan<'_>,
) -> Option<anyhow::Error> {
    plan.tables.iter().find_map(|table| {
        let complete_at = time(table.entry.complete_ms.filter(|ms| *ms < table.at_ms)?);
        let can_replace = |it: &Archived| {
            it.number == table.entry.number
                && it.complete_ms.is_none()
                && includes_time(it, table.at_ms)
        };
        if entries.iter().any(can_replace) {
            return None;
        }
        let job = job_requests(request, std::slice::from_ref(table)).pop()?;
        let completeness =
            RestoreCompleteness { from_region: None, complete_at: Some(complete_at.clone()) };
        let advice = remedy(&job, entries, table.name, &completeness)?;
        Some(anyhow!(
            "table {} would be restored, but may lack the writes that other regions acknowledged after \
             {complete_at}; {advice}",
            table.name
        ))
    })
}

fn missing_table_error(plan: &Plan<'_>, verb: &str) -> Option<anyhow::Error> {
    let missing = plan.skipped.iter().find(|it| it.is_needed)?;
    Some(anyhow!(
        "the rebuild {verb} incomplete; see the needed entries in `left`, such as {}: {}",
        missing.table,
        missing.reason
    ))
}

fn skipped_rows(plan: &Plan<'_>) -> Vec<Value> {
    let rows = plan.skipped.iter();
    rows.map(|it| json!({"table": it.table, "needed": it.is_needed, "why": it.reason})).collect()
}

fn outcome_of(
    request: &Request,
    plan: &Plan<'_>,
    outcomes: BTreeMap<String, RestoredTable>,
) -> Outcome {
    let total = outcomes.len();
    let mut created = Vec::new();
    let mut failed = Vec::new();
    for RestoredTable { table, at, failure, .. } in outcomes.into_values() {
        let planned = plan.all_tables().find(|it| it.name == table);
        let until = planned.and_then(|it| it.entry.latest.as_deref());
        let outdated = planned.and_then(|it| outdated_message(request, at.as_deref()?, it.at_ms));
        match failure.or(outdated) {
            None => created.push(json!({"table": table, "at": at, "archived_until": until})),
            Some(reason) => failed.push(json!({"table": table, "why": reason})),
        }
    }
    let error = if failed.is_empty() {
        missing_table_error(plan, "is")
    } else {
        Some(anyhow!("{} of {total} tables were not restored", failed.len()))
    };
    let document = json!({"made": created, "left": skipped_rows(plan), "failed": failed});
    Outcome { document, error }
}

/// Returns an error message if a resumed job, such as that of an interrupted rehearsal, restored older data than planned.
fn outdated_message(request: &Request, restored: &str, planned_ms: u64) -> Option<String> {
    // The archive of a region that still runs has advanced a little when a command is repeated.
    let tolerance_ms = if request.vault.is_some() { 0 } else { CLEARLY_LATER_MS };
    // Times in this format sort chronologically.
    if restored >= time(planned_ms.saturating_sub(tolerance_ms)).as_str() {
        return None;
    }
    Some(format!(
        "an earlier command restored it as of {restored}, but the store now has data of {}; delete the table and repeat \
         the command",
        time(planned_ms)
    ))
}
