//! `admin table rewind`: previews a rewind, asks, starts it, and waits for its outcome.
//!
//! # Invariants
//!
//! - The rewind has the period of the preview, however long the operator takes to confirm it.
//!
//! Tested by `tests/operations/backup/test_rewind.py`.

use super::args::RewindArgs;
use crate::admin::ask::{self, Cluster};
use crate::admin::show;
use crate::output;
use anyhow::{Context, bail};
use indicatif::ProgressBar;
use meridian_admin::calls;
use meridian_admin::types::{
    LeftItem, LeftItemsRequest, OperationState, Rewind, RewindCounts, RewindPreview, RewindRequest,
};
use meridian_control::time::iso_label;
use meridian_drill::Shell;
use serde_json::{Value, json};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Text output shortens an item to this many characters.
const ITEM_CHARACTERS_MAX: usize = 200;

pub(super) async fn run(cluster: &Cluster, args: &RewindArgs, shell: &Shell) -> anyhow::Result<()> {
    let mut request = RewindRequest {
        table: args.table.clone(),
        to_ms: args.to,
        until_ms: args.until,
        key_condition: args.key_condition.clone(),
        filter: args.filter.clone(),
        names: args.names.clone(),
        values: args.values.clone(),
        overwrite: args.overwrite,
        items_per_s_max: args.rate,
    };
    let preview = cluster.change(&calls::preview_rewind(&request), None).await?;
    request.until_ms = Some(preview.until_ms);
    if args.dry_run || written(preview.counts) == 0 {
        let state = if args.dry_run { "DryRun" } else { "NothingToRewind" };
        let mut result = summary(&request, state, preview.counts);
        result["examples"] = json!(preview.examples);
        result["left"] = json!(left(cluster, &request, preview.counts, None, args.list_max).await?);
        let description = describe(&request, &preview);
        output::result(shell.output, &result, |it| format!("{description}\n{}", left_text(it)));
        return Ok(());
    }
    eprintln!("{}", describe(&request, &preview));
    if !args.yes {
        output::confirm(&format!("Rewind {}?", args.table)).await?;
    }
    let started = cluster.change(&calls::start_rewind(&request), None).await?;
    eprintln!(
        "The rewind continues without this command. To stop it: meridian admin operations cancel {}",
        started.operation
    );
    let rewind = follow(cluster, started, written(preview.counts)).await?;
    report(cluster, &request, &rewind, args.list_max, shell).await
}

fn time(ms: u64) -> String {
    format!("{}Z", iso_label(ms))
}

fn written(counts: RewindCounts) -> u64 {
    counts.restored + counts.recreated + counts.deleted
}

fn summary(request: &RewindRequest, state: &str, counts: RewindCounts) -> Value {
    json!({
        "table": request.table,
        "state": state,
        "to": time(request.to_ms),
        "until": request.until_ms.map(time),
        "restored": counts.restored,
        "recreated": counts.recreated,
        "deleted": counts.deleted,
        "changed_later": counts.changed_later,
        "invalid": counts.invalid,
        "expired": counts.expired,
    })
}

fn describe(request: &RewindRequest, preview: &RewindPreview) -> String {
    let RewindPreview { until_ms, counts, examples } = preview;
    let mut text = format!(
        "Rewinding the changes to {} after {} and up to {} would restore {}, recreate {} and delete {} items.\n",
        request.table,
        time(request.to_ms),
        time(*until_ms),
        counts.restored,
        counts.recreated,
        counts.deleted
    );
    for (count, reason) in [
        (counts.changed_later, "were changed again later; --overwrite includes them"),
        (counts.invalid, "have an old state that an index does not accept"),
        (counts.expired, "are deleted, and their time to live has passed"),
    ] {
        if count > 0 {
            text += &format!("It would leave alone {count} items that {reason}.\n");
        }
    }
    for example in examples {
        let (current, rewound) = (shortened(&example.current), shortened(&example.rewound));
        text += &format!("\n{} {}\n", example.action, example.key);
        text += &format!("  now      {current}\n  rewound  {rewound}\n");
    }
    text
}

fn shortened(item: &Option<Value>) -> String {
    let text = item.as_ref().map_or_else(|| "no item".to_owned(), Value::to_string);
    match text.char_indices().nth(ITEM_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

fn left_text(result: &Value) -> String {
    let line = |item: &Value| {
        format!("left alone: {} ({})\n", item["key"], item["reason"].as_str().unwrap_or_default())
    };
    result["left"].as_array().into_iter().flatten().map(line).collect()
}

async fn follow(cluster: &Cluster, mut rewind: Rewind, items: u64) -> anyhow::Result<Rewind> {
    let bar = ProgressBar::new(items);
    while rewind.state == OperationState::Running {
        tokio::time::sleep(POLL_INTERVAL).await;
        match cluster.first(&calls::rewind(&rewind.id)).await {
            Ok(latest) => rewind = latest,
            Err(error) if ask::is_not_found(&error) || ask::is_denied(&error) => return Err(error),
            // The region may be electing a leader, which resumes the rewind.
            Err(_) => {}
        }
        bar.set_position(written(rewind.counts));
    }
    bar.finish_and_clear();
    Ok(rewind)
}

async fn left(
    cluster: &Cluster,
    rewind: &RewindRequest,
    counts: RewindCounts,
    started_ms: Option<u64>,
    list_max: Option<usize>,
) -> anyhow::Result<Vec<LeftItem>> {
    let mut request = LeftItemsRequest { rewind: rewind.clone(), started_ms, after: None };
    let (mut items, mut has_more) = (Vec::new(), counts.changed_later + counts.invalid > 0);
    let list_max = list_max.unwrap_or(usize::MAX);
    while has_more && items.len() < list_max {
        let page = cluster.slowly(&calls::left_items(&request)).await?;
        items.extend(page.items);
        (has_more, request.after) = (page.next.is_some(), page.next);
    }
    items.truncate(list_max);
    Ok(items)
}

/// Prints the outcome even if the rewind has stopped early, or its items cannot be listed.
async fn report(
    cluster: &Cluster,
    request: &RewindRequest,
    rewind: &Rewind,
    list_max: Option<usize>,
    shell: &Shell,
) -> anyhow::Result<()> {
    let mut result = summary(request, rewind.state.as_str(), rewind.counts);
    result["started"] = json!(time(rewind.started_ms));
    result["ended"] = json!(rewind.ended_ms.map(time));
    let plain = show::text(&result);
    let listed = match rewind.state {
        OperationState::Completed => {
            left(cluster, request, rewind.counts, Some(rewind.started_ms), list_max).await
        }
        _ => Ok(Vec::new()),
    };
    result["left"] = json!(listed.as_ref().ok());
    output::result(shell.output, &result, |it| format!("{plain}\n\n{}", left_text(it)));
    let until = time(rewind.until_ms);
    let sequel = format!("What it wrote remains; to finish, repeat it with --until {until}");
    match rewind.state {
        OperationState::Completed => listed.map(drop).with_context(|| {
            format!("the rewind is complete, but cannot list what it left; use --dry-run --until {until}")
        }),
        OperationState::Cancelled => bail!("the rewind was cancelled. {sequel}"),
        _ => bail!("the rewind failed: {}. {sequel}", rewind.progress),
    }
}
