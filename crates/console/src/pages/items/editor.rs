//! Edits an item as plain JSON or as DynamoDB JSON.

use super::item::syntax_tabs;
use crate::api::{fingerprint, key_names, key_type, parse_object};
use crate::item_json::Syntax;
use crate::pages::layout::{Page, Section};
use crate::pages::widgets::action_form;
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use maud::html;
use serde_json::{Value, json};

/// Opens the item of the parameter `key`, or a new one.
pub async fn page(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    let region = visit.region("region")?;
    let table = visit.parameters.text("table");
    let api = visit.api(region).await?;
    let syntax = Syntax::named(visit.parameters.text("format"));
    let Some(key) = visit.parameters.get("key") else {
        let description = api.describe(table).await?;
        let attribute = |name| match key_type(&description, name) {
            "N" => (name, json!({"N": "0"})),
            kind => (name, json!({kind: ""})),
        };
        let blank: Value = key_names(&description).into_iter().map(attribute).collect();
        return form(visit, "", "", &syntax.write(&blank));
    };
    let parsed = parse_object("key", key)?;
    match api.item(table, &parsed).await? {
        Some(item) => {
            // The stored key can differ from the given one, as 1 does from 1.0.
            let names = parsed.as_object().into_iter().flat_map(|key| key.keys());
            let stored: Value = names.map(|name| (name, item[name].clone())).collect();
            form(visit, &stored.to_string(), &fingerprint(&item), &syntax.write(&item))
        }
        None => form(visit, "", "", &syntax.write(&parsed)),
    }
}

/// The form as it was submitted.
pub fn submitted_form(visit: &PageRequest) -> Result<Page, Refusal> {
    let fields = &visit.parameters;
    form(visit, fields.text("key"), fields.text("fingerprint"), fields.text("item"))
}

fn form(visit: &PageRequest, key: &str, fingerprint: &str, item: &str) -> Result<Page, Refusal> {
    let region = visit.region("region")?;
    let table = visit.parameters.text("table");
    let format = visit.parameters.text("format");
    let fields = [
        ("region", region),
        ("table", table),
        ("key", key),
        ("fingerprint", fingerprint),
        ("format", format),
    ];
    let content = html! {
        div.card.stack {
            label.wide {
                span.value { "Item in " (table) ", " (region) }
                textarea name="item" rows="18" required autofocus spellcheck="false" autocomplete="off" { (item) }
            }
            p.dim {
                @if Syntax::named(format) == Syntax::Plain {
                    "Write plain JSON, such as " code { r#""plays": 1"# } ". Numbers keep all their digits. Binary values and sets are written as "
                    code { r#"{"$binary": "AQI="}"# } ", " code { r#"{"$stringSet": ["a"]}"# } ", " code { r#"{"$numberSet": [1]}"# } " and "
                    code { r#"{"$binarySet": ["AQI="]}"# } ". "
                } @else {
                    "Write DynamoDB JSON, such as " code { r#""plays": {"N": "1"}"# } ". Binary values are base64. "
                }
                "A changed key creates a new item, and is refused if that item exists."
            }
            div.row {
                button.primary { "Save" }
                a.button href=(link("/items", &fields[..2])) data-back { "Cancel" }
            }
        }
    };
    let title = if key.is_empty() { "New item" } else { "Edit item" };
    let page = Page::new(Section::Items, title, action_form(visit, "save-item", &fields, content));
    Ok(page.with_controls(syntax_tabs(visit, "/item/edit", &fields[..3])))
}
