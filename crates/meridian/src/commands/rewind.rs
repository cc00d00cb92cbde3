//! `meridian rewind`: undoes the changes of a period, in a region that has the table's history.
//!
//! Tested by `tests/operations/security/test_protect.py`.

use super::advice::Advice;
use crate::admin::ask::Cluster;
use crate::admin::tables::args::RewindScope;
use crate::admin::tables::rewind::{self, Previewed, written_count};
use crate::admin::{ConnectionArgs, Members};
use crate::output::shell_word;
use crate::terminal::{ChangeArgs, Page, Progress, Tone};
use meridian_admin::calls;
use meridian_admin::health::Command;
use meridian_admin::types::{Rewind, RewindCounts, RewindRequest};
use meridian_client::{now_ms, readable};
use meridian_drill::{GlobalOptions, errln};
use serde_json::{Value, json};

/// The characters of a value that the preview shows.
const VALUE_CHARACTERS_MAX: usize = 40;
const ATTRIBUTES_SHOWN_MAX: usize = 6;

#[derive(Debug, clap::Args)]
pub struct RewindArgs {
    #[command(flatten)]
    scope: RewindScope,
    /// Use the history in this region [default: a region that has it].
    #[arg(long = "in", value_name = "REGION")]
    in_region: Option<String>,
    #[command(flatten)]
    change: ChangeArgs,
    #[command(flatten)]
    pub connection: ConnectionArgs,
}

pub(super) async fn run(args: &RewindArgs, globals: &GlobalOptions) -> anyhow::Result<()> {
    let cluster = Cluster::connect(&args.connection, globals, Members::Confidential).await?;
    let progress = Progress::start("Reading the history");
    let (region, Previewed { cluster, request, preview }) = match &args.in_region {
        Some(region) => {
            (region.clone(), rewind::preview_in(cluster.of_region(region)?, &args.scope).await?)
        }
        None => rewind::preview_anywhere(&cluster, &args.scope).await?,
    };
    drop(progress);
    let table = &request.table;
    let since = readable::past_time(request.to_ms, now_ms());
    let period = match args.scope.until {
        Some(until_ms) => {
            format!("between {since} and {}", readable::past_time(until_ms, now_ms()))
        }
        None => format!("since {since}"),
    };
    let describe = |state: &str, counts: RewindCounts| {
        let mut document = rewind::summary(&request, state, counts);
        document["cluster"] = json!(cluster.name());
        document["region"] = json!(region);
        document
    };
    let mut page = Page::about(cluster.name());
    page.blank();
    if written_count(preview.counts) == 0 {
        add_skipped(&mut page, preview.counts, "A rewind would leave");
        page.verdict(
            Tone::Good,
            &format!("Nothing was changed: {table} has no change to undo {period}."),
        );
        page.print(globals.output, &describe("NothingToRewind", preview.counts));
        return Ok(());
    }
    page.text(&format!(
        "Undoing the changes to {table} {period} would {}, in every region. The history is that of {region}.",
        changes(preview.counts, ["restore", "recreate", "delete"])
    ));
    add_skipped(&mut page, preview.counts, "It would leave");
    page.blank().paragraph(Tone::Strong, "", "For example:");
    for example in &preview.examples {
        page.item(&format!("{} {}", example.action, differences(Some(&example.key), None)));
        let current = example.current.as_ref();
        let rewound = example.rewound.as_ref();
        page.paragraph(Tone::Dim, "      now:     ", &differences(current, rewound));
        page.paragraph(Tone::Dim, "      rewound: ", &differences(rewound, current));
    }
    let mut plan = describe("DryRun", preview.counts);
    plan["examples"] = json!(preview.examples);
    if !args.change.approve(globals.output, page, plan, &format!("Rewind {table}?")).await? {
        return Ok(());
    }
    let started = cluster.send_change(&calls::start_rewind(&request), None).await?;
    errln!("To stop the rewind: meridian admin operations cancel {}", started.operation);
    let progress = Progress::start("");
    let total = readable::count(written_count(preview.counts) as f64);
    let report = |written: u64| {
        if written > 0 {
            progress.set(&format!("Rewound {} of {total} items", readable::count(written as f64)));
        }
    };
    let ended = rewind::follow(&cluster, started, report).await?;
    drop(progress);
    rewind::ensure_completed(&ended)?;
    let undo = Advice::of_command_line().line(&undo_command(&request, &ended, &region));
    let mut page = Page::default();
    page.verdict(
        Tone::Good,
        &format!(
            "The changes to {table} {period} are undone: the rewind {}.",
            changes(ended.counts, ["restored", "recreated", "deleted"])
        ),
    );
    add_skipped(&mut page, ended.counts, "It left");
    page.text("To undo it, together with any other write that was made while it ran:")
        .command(&undo);
    let mut document = describe(ended.state.as_str(), ended.counts);
    document["undo"] = json!(undo);
    page.print(globals.output, &document);
    Ok(())
}

/// As in `restore 2 items and recreate 1 item`. The verbs are those for restored, recreated and deleted items.
fn changes(counts: RewindCounts, verbs: [&str; 3]) -> String {
    let mut parts = Vec::new();
    for (verb, count) in verbs.into_iter().zip([counts.restored, counts.recreated, counts.deleted])
    {
        if count > 0 {
            let items = readable::plural(usize::try_from(count).unwrap_or(usize::MAX), "item");
            parts.push(format!("{verb} {items}"));
        }
    }
    if parts.is_empty() { "wrote no item".to_owned() } else { readable::list(&parts) }
}

/// The attributes in which an item differs from its other state, as in `state="paid" and total=5`.
fn differences(item: Option<&Value>, other: Option<&Value>) -> String {
    let Some(attributes) = item.and_then(Value::as_object) else { return "no item".to_owned() };
    let mut parts = Vec::new();
    for (name, value) in attributes {
        if other.and_then(|it| it.get(name)) == Some(value) {
            continue;
        }
        let text = match value["N"].as_str() {
            Some(number) => number.to_owned(),
            None => value.get("S").unwrap_or(value).to_string(),
        };
        let ellipsis = if text.chars().count() > VALUE_CHARACTERS_MAX { "..." } else { "" };
        parts.push(format!("{}={text:.VALUE_CHARACTERS_MAX$}{ellipsis}", name.escape_debug()));
    }
    if parts.is_empty() {
        return "no other attribute".to_owned();
    }
    readable::short_list(&parts, ATTRIBUTES_SHOWN_MAX)
}

fn add_skipped(page: &mut Page, counts: RewindCounts, subject: &str) {
    for sentence in rewind::skipped_sentences(counts, subject) {
        page.verdict(Tone::Warning, &sentence);
    }
}

/// A rewind of the rewind's own period. Its key condition still selects the same items, unlike its filter.
fn undo_command(request: &RewindRequest, rewind: &Rewind, region: &str) -> Command {
    let to = rewind::time(rewind.started_ms);
    let until = rewind::time(rewind.ended_ms.unwrap_or_else(now_ms));
    let mut words = format!("rewind {} --to {to} --until {until} --in {region}", request.table);
    // Names and values that only the filter uses would be refused without it.
    if let Some(condition) = request.key_condition.as_ref().filter(|_| request.filter.is_none()) {
        words += &format!(" --key-condition {}", shell_word(condition));
        for (flag, value) in [("names", json!(request.names)), ("values", json!(request.values))] {
            if !value.is_null() {
                words += &format!(" --{flag} {}", shell_word(&value.to_string()));
            }
        }
    }
    Command::Meridian(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_example_shows_only_what_differs() {
        let current = json!({"id": {"S": "1"}, "state": {"S": "paid"}, "total": {"N": "5"}});
        let rewound = json!({"id": {"S": "1"}});
        assert_eq!(differences(Some(&current), Some(&rewound)), r#"state="paid" and total=5"#);
        assert_eq!(differences(Some(&rewound), Some(&current)), "no other attribute");
        assert_eq!(differences(None, Some(&current)), "no item");
    }
}
