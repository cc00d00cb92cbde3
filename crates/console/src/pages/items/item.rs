//! One item, side by side in every region.

use crate::api::{RequestError, get_item, parse_object};
use crate::item_json::Syntax;
use crate::pages::format;
use crate::pages::layout::{Page, Section};
use crate::pages::widgets::{self, Tone, badge, command, review_button};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use futures_util::future::join_all;
use maud::{Html, html};
use meridian_client::dynamo::Operation;
use serde_json::Value;

type Read = Result<Option<Value>, RequestError>;

pub async fn page(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    let chosen_region = visit.chosen_region()?;
    let table = visit.parameters.text("table");
    let key = parse_object("key", visit.parameters.text("key"))?;
    let names = visit.snapshot.region_names();
    let reads =
        join_all(names.iter().map(|region| read(visit, region, table, &key)).collect::<Vec<_>>())
            .await;
    let mut reads: Vec<(&str, Read)> = names.into_iter().zip(reads).collect();
    let lacks_table =
        |read: &Read| read.as_ref().is_err_and(|error| error.has_code("ResourceNotFoundException"));
    reads.retain(|(region, read)| *region == chosen_region || !lacks_table(read));
    let found: Vec<&Option<Value>> =
        reads.iter().filter_map(|(_, read)| read.as_ref().ok()).collect();
    let line = visit
        .api(chosen_region)
        .await
        .map(|api| api.command(Operation::GetItem, &get_item(table, &key)));
    let body = html! {
        p.row {
            span.value { a href=(link("/items", &[("region", chosen_region), ("table", table)])) { (table) } " › " (format::key(&key)) }
            @if found.windows(2).any(|pair| pair[0] != pair[1]) { (badge(Tone::Warning, "Differs between regions")) }
            @else if found.len() > 1 { (badge(Tone::Good, &format!("Identical in {} regions", found.len()))) }
        }
        div.side-by-side { @for (region, read) in &reads { (panel(visit, region, table, &key, read)) } }
        @if let Ok(line) = line { (command(&line)) }
    };
    let fields =
        [("region", chosen_region), ("table", table), ("key", visit.parameters.text("key"))];
    Ok(Page::new(Section::Items, "Item", body).with_controls(syntax_tabs(visit, "/item", &fields)))
}

/// Tabs that link to the page at `path` in each syntax.
pub(super) fn syntax_tabs(visit: &PageRequest, path: &str, fields: &[(&str, &str)]) -> Html {
    let current = Syntax::named(visit.parameters.text("format"));
    let tab = |label: &str, name: &str| {
        let href = link(path, &[fields, &[("format", name)]].concat());
        (label.to_owned(), href, Syntax::named(name) == current)
    };
    widgets::tabs("Format", [tab("Plain JSON", ""), tab("DynamoDB JSON", "dynamodb")])
}

async fn read(visit: &PageRequest<'_>, region: &str, table: &str, key: &Value) -> Read {
    visit.api(region).await?.item(table, key).await
}

fn panel(visit: &PageRequest, region: &str, table: &str, key: &Value, read: &Read) -> Html {
    let key = key.to_string();
    let syntax = visit.parameters.text("format");
    let fields = [("region", region), ("table", table), ("key", &key), ("format", syntax)];
    html! {
        section.card data-region=(region) {
            div.title {
                h2 { (region) }
                @if let Ok(item) = read {
                    div.row {
                        a.button href=(link("/item/edit", &fields)) { (if item.is_some() { "Edit" } else { "Create" }) span.unseen { " in " (region) } }
                        @if item.is_some() { (review_button("delete-item", &fields, "Delete", &format!("in {region}"))) }
                    }
                }
            }
            @match read {
                Ok(Some(item)) => pre.json tabindex="0" { (Syntax::named(syntax).write(item)) },
                Ok(None) => (widgets::empty_state("The item does not exist in this region.")),
                Err(error) => (widgets::error(&error.message)),
            }
        }
    }
}
