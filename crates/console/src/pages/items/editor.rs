//! Edits an item as DynamoDB's JSON.

use crate::api::{fingerprint, key_names, key_type, parse_object};
use crate::pages::format;
use crate::pages::layout::{Page, Section};
use crate::pages::widgets::action_form;
use crate::parameters::link;
use crate::visit::{Refusal, Visit};
use maud::html;
use serde_json::{Value, json};

/// Opens the item of the parameter `key`, or a new one.
pub async fn page(visit: &Visit<'_>) -> Result<Page, Refusal> {
    let (region, table) = (visit.region("region")?, visit.parameters.text("table"));
    let api = visit.api(region).await?;
    let Some(key) = visit.parameters.get("key") else {
        let description = api.describe(table).await?;
        let attribute = |name| (name, json!({key_type(&description, name): ""}));
        let blank: Value = key_names(&description).into_iter().map(attribute).collect();
        return form(visit, ("", ""), &format::item(&blank));
    };
    let parsed = parse_object("key", key)?;
    match api.item(table, &parsed).await? {
        Some(item) => {
            // The stored key can differ from the given one, as 1 does from 1.0.
            let names = parsed.as_object().into_iter().flat_map(|key| key.keys());
            let stored: Value = names.map(|name| (name, item[name].clone())).collect();
            form(visit, (&stored.to_string(), &fingerprint(&item)), &format::item(&item))
        }
        None => form(visit, ("", ""), &format::item(&parsed)),
    }
}

/// The form as it was submitted.
pub fn submitted(visit: &Visit) -> Result<Page, Refusal> {
    let fields = &visit.parameters;
    form(visit, (fields.text("key"), fields.text("fingerprint")), fields.text("item"))
}

fn form(visit: &Visit, (key, fingerprint): (&str, &str), item: &str) -> Result<Page, Refusal> {
    let (region, table) = (visit.region("region")?, visit.parameters.text("table"));
    let fields = [("region", region), ("table", table), ("key", key), ("fingerprint", fingerprint)];
    let content = html! {
        div.card.stack {
            label.wide {
                span.value { "Item in " (table) ", " (region) }
                textarea name="item" rows="18" required autofocus spellcheck="false" autocomplete="off" { (item) }
            }
            p.dim {
                "The format is DynamoDB's JSON, such as " code { r#""plays": {"N": "1"}"# } ". Binary values are base64. "
                "A changed key creates a new item, and is refused if that item exists."
            }
            div.row {
                button.primary { "Save" }
                a.button href=(link("/items", &fields[..2])) data-back { "Cancel" }
            }
        }
    };
    let title = if key.is_empty() { "New item" } else { "Edit item" };
    Ok(Page::new(Section::Items, title, action_form(visit, "save-item", &fields, content)))
}
