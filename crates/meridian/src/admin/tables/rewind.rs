//! `admin table rewind`: previews a rewind, asks for confirmation, starts the rewind, and waits for its outcome.
//! `meridian rewind` uses the same steps.
//!
//! # Invariants
//!
//! - The rewind covers the same period as the preview, however long the operator takes to confirm it.
//!
//! Tested by `tests/operations/backup/test_rewind.py`.

use super::args::{RewindArgs, RewindScope};
use crate::admin::ask::{self, Cluster};
use crate::admin::region_watch::RegionWatch;
use crate::admin::show;
use crate::output;
use anyhow::{Context, bail};
use indicatif::ProgressBar;
use meridian_admin::client::CallError;
use meridian_admin::protection::history::regions_with_history;
use meridian_admin::types::{
    LeftItem, LeftItemsRequest, OperationState, ProtectionsQuery, Rewind, RewindCounts,
    RewindPreview, RewindRequest,
};
use meridian_admin::{ErrorCode, calls};
use meridian_control::time::iso_label;
use meridian_drill::GlobalOptions;
use meridian_drill::errln;
use serde_json::{Value, json};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Text output shortens an item to this many characters.
const ITEM_CHARACTERS_MAX: usize = 200;

/// A rewind that a region has previewed.
pub struct Previewed {
    /// The nodes of that region.
    pub cluster: Cluster,
    /// Its period ends where that of the preview does.
    pub request: RewindRequest,
    pub preview: RewindPreview,
}

/// Previews a rewind in a cluster that is narrowed to one region.
pub async fn preview_in(cluster: Cluster, scope: &RewindScope) -> anyhow::Result<Previewed> {
    let mut request = RewindRequest {
        table: scope.table.clone(),
        to_ms: scope.to,
        until_ms: scope.until,
        key_condition: scope.key_condition.clone(),
        filter: scope.filter.clone(),
        names: scope.names.clone(),
        values: scope.values.clone(),
        overwrite: scope.overwrite,
        items_per_s_max: scope.rate,
    };
    let preview = cluster.send_change(&calls::preview_rewind(&request), None).await?;
    request.until_ms = Some(preview.until_ms);
    Ok(Previewed { cluster, request, preview })
}

/// Previews a rewind in the first region that knows the old states, and also returns that region's name.
pub async fn preview_anywhere(
    cluster: &Cluster,
    scope: &RewindScope,
) -> anyhow::Result<(String, Previewed)> {
    let query = ProtectionsQuery { tables: Some(scope.table.clone()), windows: true };
    let survey = cluster.survey(&query).await?;
    let mut failure = None;
    for region in regions_with_history(&survey, &scope.table, scope.to)? {
        match preview_in(cluster.of_surveyed_region(&survey, region), scope).await {
            Ok(previewed) => return Ok((region.to_owned(), previewed)),
            Err(error) if is_state_unknown(&error) => failure = failure.or(Some(error)),
            Err(error) => return Err(error),
        }
    }
    Err(failure.expect("at least one region was tried"))
}

fn is_state_unknown(error: &anyhow::Error) -> bool {
    matches!(
        error.downcast_ref(),
        Some(CallError::Refused { code: ErrorCode::TimeNotArchived, .. })
    )
}

pub(super) async fn run(
    cluster: &Cluster,
    args: &RewindArgs,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let Previewed { cluster, request, preview } = match cluster.single_region() {
        Ok(single) => preview_in(single.clone(), &args.scope).await?,
        Err(_) => {
            let (region, previewed) = preview_anywhere(cluster, &args.scope).await?;
            errln!("Using the history in {region}.");
            previewed
        }
    };
    let cluster = &cluster;
    if args.dry_run || written_count(preview.counts) == 0 {
        let state = if args.dry_run { "DryRun" } else { "NothingToRewind" };
        let mut result = summary(&request, state, preview.counts);
        result["examples"] = json!(preview.examples);
        result["left"] = json!(
            list_skipped_items(cluster, &request, preview.counts, None, args.list_max).await?
        );
        let description = describe(&request, &preview);
        output::print_result(globals.output, &result, |it| {
            format!("{description}\n{}", skipped_items_text(it))
        });
        return Ok(());
    }
    errln!("{}", describe(&request, &preview));
    if !args.yes {
        output::confirm(&format!("Rewind {}?", request.table)).await?;
    }
    let started = cluster.send_change(&calls::start_rewind(&request), None).await?;
    errln!(
        "The rewind continues without this command. To stop it: meridian admin operations cancel {}",
        started.operation
    );
    let bar = ProgressBar::new(written_count(preview.counts));
    let rewind = follow(cluster, started, |written| bar.set_position(written)).await?;
    bar.finish_and_clear();
    report(cluster, &request, &rewind, args.list_max, globals).await
}

pub fn time(ms: u64) -> String {
    format!("{}Z", iso_label(ms))
}

pub fn written_count(counts: RewindCounts) -> u64 {
    counts.restored + counts.recreated + counts.deleted
}

pub fn summary(request: &RewindRequest, state: &str, counts: RewindCounts) -> Value {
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
    for sentence in skipped_sentences(*counts, "It would leave") {
        text += &format!("{sentence}\n");
    }
    for example in examples {
        let current = truncate_item(&example.current);
        let rewound = truncate_item(&example.rewound);
        text += &format!("\n{} {}\n", example.action, example.key);
        text += &format!("  now      {current}\n  rewound  {rewound}\n");
    }
    text
}

/// One sentence for each reason for which items are skipped. Each begins with `subject`.
pub fn skipped_sentences(counts: RewindCounts, subject: &str) -> Vec<String> {
    let mut sentences = Vec::new();
    for (count, reason) in [
        (counts.changed_later, "were changed again later; --overwrite includes them"),
        (counts.invalid, "have an old state that an index does not accept"),
        (
            counts.expired,
            "have an old state whose time to live has passed; disable time to live to include them",
        ),
    ] {
        if count > 0 {
            sentences.push(format!("{subject} alone {count} items that {reason}."));
        }
    }
    sentences
}

fn truncate_item(item: &Option<Value>) -> String {
    let text = item.as_ref().map_or_else(|| "no item".to_owned(), Value::to_string);
    match text.char_indices().nth(ITEM_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

fn skipped_items_text(result: &Value) -> String {
    let line = |item: &Value| {
        format!("left alone: {} ({})\n", item["key"], item["reason"].as_str().unwrap_or_default())
    };
    result["left"].as_array().into_iter().flatten().map(line).collect()
}

/// Waits for the end of a rewind, and tells `progress` how many items it has written.
pub async fn follow(
    cluster: &Cluster,
    mut rewind: Rewind,
    progress: impl Fn(u64),
) -> anyhow::Result<Rewind> {
    let mut watch = RegionWatch::start();
    while rewind.state == OperationState::Running {
        watch.check(cluster).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
        match cluster.read_any(&calls::rewind(&rewind.id)).await {
            Ok(latest) => rewind = latest,
            Err(error) if ask::is_not_found(&error) || ask::is_denied(&error) => return Err(error),
            // The region may be electing a leader, which resumes the rewind.
            Err(_) => {}
        }
        progress(written_count(rewind.counts));
    }
    Ok(rewind)
}

async fn list_skipped_items(
    cluster: &Cluster,
    rewind: &RewindRequest,
    counts: RewindCounts,
    started_ms: Option<u64>,
    list_max: Option<usize>,
) -> anyhow::Result<Vec<LeftItem>> {
    let mut request = LeftItemsRequest { rewind: rewind.clone(), started_ms, after: None };
    let mut items = Vec::new();
    let mut has_more = counts.changed_later + counts.invalid + counts.expired > 0;
    let list_max = list_max.unwrap_or(usize::MAX);
    while has_more && items.len() < list_max {
        let page = cluster.read_slow(&calls::left_items(&request)).await?;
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
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let mut result = summary(request, rewind.state.as_str(), rewind.counts);
    result["started"] = json!(time(rewind.started_ms));
    result["ended"] = json!(rewind.ended_ms.map(time));
    let plain = show::text(&result);
    let listed = match rewind.state {
        OperationState::Completed => {
            list_skipped_items(cluster, request, rewind.counts, Some(rewind.started_ms), list_max)
                .await
        }
        _ => Ok(Vec::new()),
    };
    result["left"] = json!(listed.as_ref().ok());
    output::print_result(globals.output, &result, |it| {
        format!("{plain}\n\n{}", skipped_items_text(it))
    });
    ensure_completed(rewind)?;
    listed.map(drop).with_context(|| {
        let until = time(rewind.until_ms);
        format!(
            "the rewind is complete, but cannot list what it left; use --dry-run --until {until}"
        )
    })
}

pub fn ensure_completed(rewind: &Rewind) -> anyhow::Result<()> {
    let advice = format!(
        "What it wrote remains; to finish, repeat it with --until {} --to {}",
        time(rewind.until_ms),
        time(rewind.to_ms)
    );
    match rewind.state {
        OperationState::Completed => Ok(()),
        OperationState::Cancelled => bail!("the rewind was cancelled. {advice}"),
        _ => bail!("the rewind failed: {}. {advice}", rewind.progress),
    }
}
