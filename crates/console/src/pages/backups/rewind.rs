//! The form of a rewind, and the items in its result.

use crate::pages::layout::{Page, Section};
use crate::pages::widgets::{action_form, table};
use crate::parameters::link;
use crate::visit::{Refusal, Visit};
use maud::{Markup, html};
use meridian_client::json::{list, text};
use serde_json::Value;

pub fn form(visit: &Visit) -> Result<Page, Refusal> {
    let (region, form) = (visit.region("region")?, &visit.parameters);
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
            label { "Undo the changes after this time, in UTC" input type="datetime-local" step="1" name="to" value=(form.text("to")) required; }
            label { "End of the period in UTC, or empty for now" input type="datetime-local" step="1" name="until" value=(form.text("until")); }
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
    let name = form.text("table");
    let body =
        action_form(visit, "preview-rewind", &[("region", region), ("table", name)], content);
    Ok(Page::new(Section::Backups, format!("Rewind {name}"), body))
}

/// The lists in the command's output. A preview also links to `review`, with its end of the period.
pub fn items(output: &Value, review: Option<&str>) -> Markup {
    let (examples, left) = (list(output, "examples"), list(output, "left"));
    let total: u64 =
        ["changed_later", "invalid"].iter().filter_map(|it| output[*it].as_u64()).sum();
    let example_rows = html! {
        @for example in examples {
            tr {
                td { (text(example, "action")) }
                @for field in ["key", "current", "rewound"] {
                    td.value { @if example[field].is_null() { "no item" } @else { (example[field].to_string()) } }
                }
            }
        }
    };
    let left_rows = html! {
        @for item in left {
            tr { td.value { (item["key"].to_string()) } td { (text(item, "reason")) } }
        }
    };
    let until = link("", &[("until", text(output, "until"))]).replacen('?', "&", 1);
    html! {
        @if !examples.is_empty() {
            section.card {
                h2 { "Examples" }
                (table("Examples", &["Action", "Key", "Now", "Rewound"], example_rows))
                @if let Some(review) = review { p { a.button.primary href=(format!("{review}{until}")) { "Continue" } } }
            }
        }
        @if !left.is_empty() {
            section.card {
                h2 { "Left alone" }
                (table("Left alone", &["Key", "Reason"], left_rows))
                @if (left.len() as u64) < total { p.dim { "These are the first " (left.len()) " of " (total) " items. The command lists them all." } }
            }
        }
    }
}
