//! A page of items as a table.

use crate::api::{key_names, key_of};
use crate::pages::format::preview;
use crate::pages::widgets;
use crate::parameters::link;
use maud::{Html, html};
use meridian_client::json::text;
use serde_json::Value;

pub const ITEMS_PER_PAGE: usize = 25;
/// Further attributes are shown only on the page of an item.
const COLUMNS_MAX: usize = 12;

/// `description` is that of the table, or null if it is not known.
pub fn table(region: &str, description: &Value, items: &[Value]) -> Html {
    if items.is_empty() {
        return widgets::empty_state("This page has no items.");
    }
    let mut columns = key_names(description);
    for name in items.iter().filter_map(Value::as_object).flat_map(|item| item.keys()) {
        if columns.len() < COLUMNS_MAX && !columns.contains(&name.as_str()) {
            columns.push(name);
        }
    }
    let item_link = |item: &Value| {
        let key = key_of(description, item).filter(|_| !description.is_null())?;
        Some(link(
            "/item",
            &[
                ("region", region),
                ("table", text(description, "TableName")),
                ("key", &key.to_string()),
            ],
        ))
    };
    html! {
        div.scroll tabindex="0" role="region" aria-label="Items" { table.items {
            thead { tr { @for name in &columns { th.value scope="col" { (name) } } } }
            tbody { @for item in items { tr {
                @for (column, name) in columns.iter().enumerate() {
                    @let value = item.get(name).map(preview).unwrap_or_default();
                    td.value { @if let Some(href) = (column == 0).then(|| item_link(item)).flatten() { a href=(href) { (value) } } @else { (value) } }
                }
            } } }
        } }
    }
}
