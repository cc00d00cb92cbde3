//! One table in one region: protection, settings, indexes, replicas, consistency and partitions.
//!
//! Tested by `tests/console`.

use super::{condition, consistency, heat_map, protection};
use crate::api::{indexes, key_names, key_type};
use crate::pages::backups::progress;
use crate::pages::format::{self, UNKNOWN, count, or_unknown};
use crate::pages::layout::{Page, Section};
use crate::pages::widgets::{self, Tone, action_form, badge, region_tabs, status_badge};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use maud::{Html, html};
use meridian_client::dynamo::Operation;
use meridian_client::json::{list, text};
use meridian_client::readable;
use meridian_drill::workload::strong::is_strong;
use serde_json::{Value, json};

pub async fn page(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    let region = visit.chosen_region()?;
    let name = visit.parameters.text("table");
    let described = async {
        let api = visit.api(region).await?;
        let request = json!({"TableName": name});
        let (table, expiry, recovery) = tokio::join!(
            api.describe(name),
            api.call(Operation::DescribeTimeToLive, &request),
            api.recovery(name)
        );
        Ok::<_, String>((table?, expiry.unwrap_or_default(), recovery.unwrap_or_default()))
    };
    let (described, partitions, restore) = tokio::join!(
        described,
        heat_map::section(visit, region, name),
        progress::render(visit, region, name)
    );
    let description = described.as_ref().map_or(&Value::Null, |all| &all.0);
    let fields = [("region", region), ("table", name)];
    let body = html! {
        (region_tabs(visit, "/table", region, &[("table", name)]))
        div #condition data-live { (condition::section(visit, name)) }
        (protection::form(visit, region, name, description))
        div #restore data-live { @if let Some(progress) = restore { section.card { h2 { "Restore" } (progress) } } }
        div #description data-live {
            @match &described {
                Err(message) => (widgets::error(message)),
                Ok((table, expiry, recovery)) => {
                    div.halves {
                        section.card { h2 { "Settings" } (settings(table, expiry, recovery)) }
                        section.card { h2 { "Replicas" } (replicas(visit, region, table)) }
                    }
                    section.card { h2 { "Indexes" } (index_list(table)) }
                }
            }
        }
        (consistency::section(visit, region, name, description))
        div #triggers data-live { (super::triggers::section(visit, region, name)) }
        div #partitions data-live { (partitions) }
    };
    let controls = html! {
        @if visit.may_read { a.button href=(link("/table/history", &[("table", name)])) { "History" } }
        a.button href=(link("/backups", &fields)) { "Backups" }
        a.button.primary href=(link("/items", &fields)) { "Browse items" }
    };
    Ok(Page::new(Section::Tables, name, body).with_controls(controls).live(visit, 2, &[]))
}

fn key(table: &Value, description: &Value) -> String {
    if let Some(name) = description["VectorAttribute"]["AttributeName"].as_str() {
        return format!(
            "{name} ({} dimensions, {})",
            description["Dimensions"],
            text(description, "DistanceFunction")
        );
    }
    let attributes = key_names(description)
        .into_iter()
        .map(|name| format!("{name} ({})", key_type(table, name)));
    attributes.collect::<Vec<_>>().join(", ")
}

fn settings(table: &Value, expiry: &Value, recovery: &Value) -> Html {
    let word = |value: &Value| or_unknown(value.as_str(), format::sentence_case);
    let expiry = &expiry["TimeToLiveDescription"];
    let stream = &table["StreamSpecification"];
    let capacity = &table["ProvisionedThroughput"];
    html! {
        dl.terms {
            dt { "Status" } dd { (condition::lifecycle(text(table, "TableStatus"))) }
            dt { "Key" } dd.value { (key(table, table)) }
            dt { "Size" } dd { (or_unknown(table["ItemCount"].as_f64(), count)) " items, " (or_unknown(table["TableSizeBytes"].as_f64(), format::bytes)) }
            dt { "Capacity" }
            dd {
                @if table["BillingModeSummary"]["BillingMode"] == "PAY_PER_REQUEST" { "On demand" }
                @else { (capacity["ReadCapacityUnits"]) " read and " (capacity["WriteCapacityUnits"]) " write units" }
            }
            dt { "Stream" } dd { @if stream["StreamEnabled"] == true { (word(&stream["StreamViewType"])) } @else { "Disabled" } }
            dt { "Time to live" } dd.value { (word(&expiry["TimeToLiveStatus"])) @if let Some(name) = expiry["AttributeName"].as_str() { " (" (name) ")" } }
            dt { "Point-in-time recovery" } dd { (word(&recovery["PointInTimeRecoveryStatus"])) }
            dt { "Deletion protection" } dd { @if table["DeletionProtectionEnabled"] == true { "Enabled" } @else { "Disabled" } }
            dt { "Created" } dd { (or_unknown(table["CreationDateTime"].as_f64(), format::time_of_seconds)) }
        }
    }
}

fn replicas(visit: &PageRequest, chosen_region: &str, table: &Value) -> Html {
    let name = text(table, "TableName");
    let lag = |origin: &str, target: &str| {
        let lag_ms = visit
            .snapshot
            .region(target)
            .and_then(|view| *view.tables.get(name)?.lag_ms.get(origin)?);
        or_unknown(lag_ms, readable::lag)
    };
    let rows = html! {
        @for region in visit.snapshot.region_names().into_iter().filter(|region| *region != chosen_region) {
            tr data-replica=(region) {
                th scope="row" { (region) }
                @if let Some(replica) = list(table, "Replicas").iter().find(|member| member["RegionName"] == region) {
                    td { @if visit.snapshot.is_down(region) { (badge(Tone::Bad, "Down")) } @else { (status_badge(text(replica, "ReplicaStatus"))) } }
                    td.number { (lag(chosen_region, region)) }
                    td.number { (lag(region, chosen_region)) }
                } @else if is_strong(table) {
                    @let is_witness = list(table, "GlobalTableWitnesses").iter().any(|member| member["RegionName"] == region);
                    td colspan="3" { @if is_witness { "Witness" } @else { (UNKNOWN) } }
                } @else if protection::is_offered(visit, name) {
                    td.dim colspan="3" { "No replica" }
                } @else {
                    td colspan="3" {
                        (action_form(visit, "add-replica", &[("region", chosen_region), ("table", name), ("replica", region)], html! {
                            button { "Add replica" span.unseen { " in " (region) } }
                        }))
                    }
                }
            }
        }
    };
    if visit.snapshot.regions.len() < 2 {
        return widgets::empty_state("The cluster has only one region.");
    }
    widgets::table("Replicas", &["Region", "Status", "#Lag to replica", "#Lag from replica"], rows)
}

fn index_list(table: &Value) -> Html {
    let vector = table["VectorIndexes"].as_array().into_iter().flatten().map(|it| ("vector", it));
    let all: Vec<_> = indexes(table).chain(vector).collect();
    if all.is_empty() {
        return widgets::empty_state("The table has no secondary indexes.");
    }
    let rows = html! {
        @for (kind, index) in all {
            tr {
                th.value scope="row" { (text(index, "IndexName")) }
                td { (kind) }
                td { @if let Some(status) = index["IndexStatus"].as_str() { (status_badge(status)) } @else { (UNKNOWN) } }
                td.value { (key(table, index)) }
                td { (format::sentence_case(text(&index["Projection"], "ProjectionType"))) }
                td.number { (or_unknown(index["ItemCount"].as_f64(), count)) }
                td.number { (or_unknown(index["IndexSizeBytes"].as_f64(), format::bytes)) }
            }
        }
    };
    widgets::table(
        "Indexes",
        &["Name", "Kind", "Status", "Key", "Projection", "#Items", "#Size"],
        rows,
    )
}
