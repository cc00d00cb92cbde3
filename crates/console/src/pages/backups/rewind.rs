//! The form of a rewind, and its result.

use super::forms::{TIME_EXAMPLES, window};
use crate::item_json::plain_item;
use crate::pages::format::plural;
use crate::pages::layout::{Page, Section};
use crate::pages::widgets::{action_form, table};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use maud::{Html, html};
use meridian_client::json::{list, text};
use serde_json::Value;

pub async fn form(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    let region = visit.region("region")?;
    let form = &visit.parameters;
    let name = form.text("table");
    let recovery =
        async { visit.api(region).await?.recovery(name).await.map_err(String::from) }.await;
    let expressions = [
        ("key-condition", "Key condition", "id = :id"),
        (
            "filter",
            "Filter, for an item at the end of the period or before its deletion",
            "#r = :bad",
        ),
        ("names", "Attribute names", r##"{"#r": "release"}"##),
        ("values", "Attribute values", r#"{":bad": {"N": "42"}}"#),
    ];
    let content = html! {
        div.card.stack {
            p { "A rewind undoes the changes of a period in the live table. You first see what it would do." }
            p #window {
                @match &recovery {
                    Ok(recovery) if recovery["EarliestRestorableDateTime"].is_number() => { "You can rewind to any second " (window(recovery)) "." }
                    Ok(_) => { "The table has no history in " (region) " yet. A rewind needs point-in-time recovery." }
                    Err(message) => { "The times to which you can rewind are unknown. " (message) }
                }
            }
            label { "Undo the changes after this time, in UTC" input name="to" placeholder=(TIME_EXAMPLES) autocomplete="off" value=(form.text("to")) required; }
            label { "End of the period in UTC, or empty for now" input name="until" autocomplete="off" value=(form.text("until")); }
            @for (name, label, example) in expressions {
                label { (label) input name=(name) value=(form.text(name)) placeholder=(example) spellcheck="false"; }
            }
            label {
                "Items that were changed again after the period"
                select name="overwrite" {
                    option value="" { "Leave them alone" }
                    option value="yes" selected[form.get("overwrite").is_some()] { "Overwrite them" }
                }
            }
            div.row { button.primary { "Preview" } }
        }
    };
    let body =
        action_form(visit, "preview-rewind", &[("region", region), ("table", name)], content);
    Ok(Page::new(Section::Backups, format!("Rewind {name}"), body))
}

/// What a rewind did, or what a preview has found that it would do.
fn summary(output: &Value, is_preview: bool) -> String {
    let count = |name: &str| plural(output[name].as_u64().unwrap_or_default() as usize, "item");
    let restored = count("restored");
    let recreated = count("recreated");
    let deleted = count("deleted");
    match text(output, "state") {
        _ if is_preview => format!(
            "Nothing has been changed yet. The rewind would restore {restored}, recreate {recreated} and delete {deleted}."
        ),
        "NothingToRewind" => "The period has no change to undo.".to_owned(),
        state => format!(
            "{state}: the rewind restored {restored}, recreated {recreated} and deleted {deleted}."
        ),
    }
}

/// Renders the command's output. A preview also links to `review`, passing the period that it has covered.
pub fn result(output: &Value, review: Option<&str>) -> Html {
    let examples = list(output, "examples");
    let skipped_items = list(output, "left");
    let total: u64 =
        ["changed_later", "invalid", "expired"].iter().filter_map(|it| output[*it].as_u64()).sum();
    let example_rows = html! {
        @for example in examples {
            tr {
                td { (text(example, "action")) }
                @for field in ["key", "current", "rewound"] {
                    td.value { @if example[field].is_null() { "no item" } @else { (plain_item(&example[field])) } }
                }
            }
        }
    };
    let left_rows = html! {
        @for item in skipped_items {
            tr { td.value { (plain_item(&item["key"])) } td { (text(item, "reason")) } }
        }
    };
    let period = link("", &[("to", text(output, "to")), ("until", text(output, "until"))])
        .replacen('?', "&", 1);
    html! {
        section.card {
            h2 { "Result" }
            p { (summary(output, review.is_some())) }
            @if total > 0 { p { @if review.is_some() { "It would leave " } @else { "It left " } (plural(total as usize, "item")) " alone." } }
            @if let Some(review) = review.filter(|_| !examples.is_empty()) { p { a.button.primary href=(format!("{review}{period}")) { "Continue" } } }
        }
        @if !examples.is_empty() {
            section.card {
                h2 { "Examples" }
                (table("Examples", &["Action", "Key", "Now", "Rewound"], example_rows))
            }
        }
        @if !skipped_items.is_empty() {
            section.card {
                h2 { "Left alone" }
                (table("Left alone", &["Key", "Reason"], left_rows))
                @if (skipped_items.len() as u64) < total { p.dim { "These are " (skipped_items.len()) " of " (total) " items. The command lists them all, except deleted items that have expired." } }
            }
        }
    }
}
