//! The list of tables, and the form that creates one.
//!
//! Tested by `tests/console`.

pub mod condition;
mod consistency;
pub mod detail;
mod heat_map;
mod protection;
mod triggers;

use super::format::{self, UNKNOWN, count, or_unknown, plural};
use super::layout::{Page, Section};
use super::listing;
use super::widgets::{self, Tone, action_form, badge, paginate, region_tabs};
use crate::api::key_names;
use crate::monitor::snapshot::TableView;
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use maud::{Html, html};
use meridian_client::dynamo::Operation;
use meridian_client::json::{list, text};
use serde_json::Value;

pub async fn page(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    let region = visit.chosen_region()?;
    let names = listing::matching_tables(visit, region).await;
    let (shown, pages) = paginate(visit, names.as_deref().unwrap_or_default());
    let descriptions = listing::call_for_each(visit, region, shown, Operation::DescribeTable).await;
    let rows = html! { @for (name, response) in shown.iter().zip(&descriptions) { (row(visit, region, name, response)) } };
    let body = html! {
        div #down data-live { (condition::down_notice(visit)) }
        (region_tabs(visit, "/tables", region, &[]))
        section.card {
            (listing::filter_form(visit, region))
            @match &names {
                Err(message) => (widgets::error(message)),
                Ok(names) if names.is_empty() => (widgets::empty_state("No tables were found in this region.")),
                Ok(names) => {
                    p.dim { (plural(names.len(), "table")) @if visit.may_read { (widgets::stale_badge(visit, region)) } }
                    (widgets::table("Tables", &["Name", "Condition", "Status", "Key", "#Items", "#Size", "Other regions", "Write region", "#RPO limit", ""], rows))
                    (pages)
                }
            }
        }
    };
    let create = html! { a.button.primary href=(link("/tables/new", &[("region", region)])) { "Create table" } };
    Ok(Page::new(Section::Tables, "Tables", body).with_controls(create).live(visit, 3, &[]))
}

fn row(visit: &PageRequest, region: &str, name: &str, response: &Result<Value, String>) -> Html {
    let table = response.as_ref().map_or(&Value::Null, |response| &response["Table"]);
    let replicas = list(table, "Replicas").iter().map(|replica| text(replica, "RegionName"));
    let polled = visit.snapshot.latest_region(region).and_then(|view| view.tables.get(name));
    let mut replicas: Vec<&str> = match polled.filter(|_| table.is_null()) {
        Some(polled) => polled.replicas.iter().map(String::as_str).collect(),
        None => replicas.collect(),
    };
    replicas.retain(|other| *other != region);
    let fields = [("region", region), ("table", name)];
    html! {
        tr.stale[table.is_null()] {
            th.value scope="row" { a href=(link("/table", &fields)) { (name) } }
            td data-column="condition" { span id={ "condition-" (name) } data-live { (condition::table_badge(visit, name)) } }
            td {
                @match response {
                    Ok(_) => (condition::lifecycle(text(table, "TableStatus"))),
                    Err(message) => span title=(message) { (badge(Tone::Neutral, "Unknown")) },
                }
            }
            td.value { (key_names(table).join(", ")) }
            td.number { (or_unknown(table["ItemCount"].as_f64(), count)) }
            td.number { (or_unknown(table["TableSizeBytes"].as_f64(), format::bytes)) }
            td { @if replicas.is_empty() { (UNKNOWN) } @else { (replicas.join(", ")) } }
            td data-column="write-region" { @if let Some(polled) = polled { (write_region(visit, region, polled)) } @else { (UNKNOWN) } }
            td.number data-column="rpo-limit" { (or_unknown(polled, rpo_limit)) }
            td.actions {
                @if visit.may_read { a.button href=(link("/table/history", &[("table", name)])) { "History" span.unseen { " of " (name) } } " " }
                a.button href=(link("/items", &fields)) { "Items" span.unseen { " of " (name) } }
            }
        }
    }
}

fn write_region(visit: &PageRequest, region: &str, table: &TableView) -> Html {
    let is_global = table.is_strong || table.replicas.len() > 1;
    let write_region_name = table.route.write_region.as_deref().or((!is_global).then_some(region));
    html! {
        (write_region_name.unwrap_or("Any"))
        @if table.route.is_moving { " " (badge(Tone::Warning, "Moving")) }
        @if write_region_name.is_some_and(|name| visit.snapshot.is_down(name)) { " " (badge(Tone::Bad, "Down")) }
    }
}

fn rpo_limit(table: &TableView) -> String {
    match table.rpo_limit_ms {
        _ if table.is_changing_regions => "None (regions are changing)".to_owned(),
        _ if table.is_strong => "0 (strong)".to_owned(),
        Some(ms) => format::milliseconds(ms),
        None => "None".to_owned(),
    }
}

pub fn create_form(visit: &PageRequest) -> Result<Page, Refusal> {
    let region = visit.chosen_region()?;
    let form = &visit.parameters;
    let key = |field: &str, label: &str, is_required: bool| {
        let kind = format!("{field}_type");
        html! {
            div.row {
                label { (label) input name=(field) value=(form.text(field)) required[is_required] spellcheck="false"; }
                label { span { "Type" span.unseen { " of the " (field.replace('_', " ")) } } select name=(kind) {
                    @for (value, name) in [("S", "String"), ("N", "Number"), ("B", "Binary")] {
                        option value=(value) selected[form.text(&kind) == value] { (name) }
                    }
                } }
            }
        }
    };
    let fields = html! {
        div.card.stack {
            label { "Name" input name="table" value=(form.text("table")) required autofocus spellcheck="false"; }
            (key("partition_key", "Partition key", true))
            (key("sort_key", "Sort key (optional)", false))
            p.dim { "The table is created in " (region) " with on-demand capacity. Replicas can be added afterwards." }
            div.row { button.primary { "Create table" } }
        }
    };
    Ok(Page::new(
        Section::Tables,
        "New table",
        action_form(visit, "create-table", &[("region", region)], fields),
    ))
}
