//! Scans and queries of a table or an index, one page at a time.
//!
//! Tested by `tests/console`.

pub mod editor;
pub mod item;
pub mod partiql;
mod results;
mod select;

use super::layout::{Page, Section};
use super::listing;
use super::widgets::{self, command, hidden_field, region_tabs, table_field, tabs};
use crate::api::{indexes, key_type, parse_object};
use crate::parameters::{Parameters, link};
use crate::visit::{PageRequest, Refusal};
use maud::{Html, html};
use meridian_client::dynamo::Operation;
use meridian_client::json::{list, text};
use serde_json::{Value, json};

const COMPARISONS: [&str; 6] = ["=", "<", "<=", ">", ">=", "begins_with"];

pub async fn page(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    let region = visit.chosen_region()?;
    let chosen = visit.parameters.get("table");
    let names = match chosen {
        Some(_) => Ok(Vec::new()),
        None => listing::tables(visit, region).await,
    };
    let table = match names.as_deref() {
        Ok([only]) => only.as_str(),
        _ => chosen.unwrap_or_default(),
    };
    let content = match &names {
        Err(message) => widgets::error(message),
        Ok(names) if table.is_empty() => table_list(visit, region, names),
        Ok(_) => {
            browse(visit, region, table).await.unwrap_or_else(|message| widgets::error(&message))
        }
    };
    let fields = [("region", region), ("table", table)];
    let body = html! {
        (region_tabs(visit, "/items", region, &[("table", table)]))
        section.card {
            form.row { (hidden_field(&[("region", region)])) (table_field(table, listing::polled_tables(visit, region))) button { "Open" } }
        }
        section.card { (content) }
    };
    let controls = html! {
        a.button href=(link("/partiql", &fields)) { "PartiQL" }
        @if !table.is_empty() { a.button.primary href=(link("/item/edit", &fields)) { "New item" } }
    };
    Ok(Page::new(Section::Items, "Items", body).with_controls(controls))
}

fn table_list(visit: &PageRequest, region: &str, names: &[String]) -> Html {
    if names.is_empty() {
        return html! {
            (widgets::empty_state("This region has no tables."))
            a.button.primary href=(link("/tables/new", &[("region", region)])) { "Create table" }
        };
    }
    let (shown, pages) = widgets::paginate(visit, names);
    html! {
        h2 { "Choose a table" }
        ul.findings #tables {
            @for name in shown { li.value { a href=(link("/items", &[("region", region), ("table", name)])) { (name) } } }
        }
        (pages)
    }
}

async fn browse(visit: &PageRequest<'_>, region: &str, name: &str) -> Result<Html, String> {
    let api = visit.api(region).await?;
    let form = &visit.parameters;
    let table = api.describe(name).await?;
    let index = indexes(&table)
        .map(|(_, index)| index)
        .find(|index| index["IndexName"] == form.text("index"));
    let schema = list(index.unwrap_or(&table), "KeySchema");
    let (operation, request) = request(form, &table, index)?;
    let response = api.call(operation, &request).await;
    let index_tab = |label: &str, index: &str| {
        (
            label.to_owned(),
            link("/items", &[("region", region), ("table", name), ("index", index)]),
            form.text("index") == index,
        )
    };
    let index_tabs = indexes(&table)
        .map(|(_, index)| text(index, "IndexName"))
        .map(|index| index_tab(index, index));
    let page_link = |start: &str| {
        form.link_with("/items", &[("region", region), ("table", name), ("start", start)])
    };
    Ok(html! {
        @if indexes(&table).next().is_some() { (tabs("Index", [index_tab("Table", "")].into_iter().chain(index_tabs))) }
        form.row {
            (hidden_field(&[("region", region), ("table", name), ("index", form.text("index"))]))
            @for (position, part) in schema.iter().enumerate() { (key_field(form, &table, position, part)) }
            button.primary { "Query" }
            a.button href=(link("/items", &[("region", region), ("table", name), ("index", form.text("index"))])) { "Scan" }
        }
        @match &response {
            Err(error) => (widgets::error(&error.message)),
            Ok(response) => {
                (results::table(region, &table, list(response, "Items")))
                nav.row aria-label="Pages" {
                    @if form.get("start").is_some() { a.button href=(page_link("")) { "First page" } }
                    @if let Some(last) = response.get("LastEvaluatedKey") { a.button href=(page_link(&last.to_string())) { "Next page" } }
                }
            }
        }
        (command(&api.command(operation, &request)))
    })
}

fn key_field(form: &Parameters, table: &Value, position: usize, part: &Value) -> Html {
    let name = text(part, "AttributeName");
    let field = format!("key{position}");
    let comparison = format!("comparison{position}");
    let kind = match key_type(table, name) {
        "N" => "number",
        "B" => "base64",
        _ => "string",
    };
    html! {
        @if part["KeyType"] == "RANGE" {
            label { "Comparison" select name=(comparison) {
                @for option in COMPARISONS { option selected[form.text(&comparison) == option] { (option) } }
            } }
        }
        label { span.value { (name) " (" (kind) ")" } input name=(field) value=(form.text(&field)) required[part["KeyType"] == "HASH"] spellcheck="false"; }
    }
}

/// A query if a key field is filled in, and otherwise a scan.
fn request(
    form: &Parameters,
    table: &Value,
    index: Option<&Value>,
) -> Result<(Operation, Value), String> {
    let mut request = json!({"TableName": table["TableName"], "Limit": results::ITEMS_PER_PAGE});
    if let Some(index) = index {
        request["IndexName"] = index["IndexName"].clone();
    }
    if let Some(start) = form.get("start") {
        request["ExclusiveStartKey"] = parse_object("start key", start)?;
    }
    let mut conditions = Vec::new();
    for (position, part) in list(index.unwrap_or(table), "KeySchema").iter().enumerate() {
        let name = text(part, "AttributeName");
        let Some(value) = form.get(&format!("key{position}")) else {
            continue;
        };
        request["ExpressionAttributeNames"][format!("#k{position}")] = json!(name);
        request["ExpressionAttributeValues"][format!(":k{position}")] =
            json!({key_type(table, name): value});
        let chosen = COMPARISONS
            .into_iter()
            .find(|operator| *operator == form.text(&format!("comparison{position}")));
        conditions.push(match chosen.unwrap_or("=") {
            "begins_with" => format!("begins_with(#k{position}, :k{position})"),
            operator => format!("#k{position} {operator} :k{position}"),
        });
    }
    if conditions.is_empty() {
        return Ok((Operation::Scan, request));
    }
    request["KeyConditionExpression"] = json!(conditions.join(" AND "));
    Ok((Operation::Query, request))
}
