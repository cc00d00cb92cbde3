//! One table in one region: settings, indexes, replicas, consistency and partitions.
//!
//! Tested by `tests/console`.

use super::{consistency, heat_map};
use crate::api::{indexes, key_names, key_type};
use crate::pages::backups::progress;
use crate::pages::format::{self, UNKNOWN, count, known};
use crate::pages::layout::{Page, Section};
use crate::pages::widgets::{self, Tone, action_form, badge, region_tabs, status_badge};
use crate::parameters::link;
use crate::visit::{Refusal, Visit};
use maud::{Markup, html};
use meridian_client::dynamo::Operation;
use meridian_client::json::{list, text};
use meridian_drill::workload::strong::is_strong;
use serde_json::{Value, json};

pub async fn page(visit: &Visit<'_>) -> Result<Page, Refusal> {
    let (region, name) = (visit.chosen_region()?, visit.parameters.text("table"));
    let described = async {
        let (api, request) = (visit.api(region).await?, json!({"TableName": name}));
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
        progress::of(visit, region, name)
    );
    let fields = [("region", region), ("table", name)];
    let body = html! {
        (region_tabs(visit, "/table", region, &[("table", name)]))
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
        (consistency::section(visit, region, name, described.as_ref().map_or(&Value::Null, |all| &all.0)))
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

fn key(table: &Value, of: &Value) -> String {
    if let Some(name) = of["VectorAttribute"]["AttributeName"].as_str() {
        return format!(
            "{name} ({} dimensions, {})",
            of["Dimensions"],
            text(of, "DistanceFunction")
        );
    }
    let attributes =
        key_names(of).into_iter().map(|name| format!("{name} ({})", key_type(table, name)));
    attributes.collect::<Vec<_>>().join(", ")
}

fn settings(table: &Value, expiry: &Value, recovery: &Value) -> Markup {
    let word = |value: &Value| known(value.as_str(), format::words);
    let (expiry, stream, capacity) = (
        &expiry["TimeToLiveDescription"],
        &table["StreamSpecification"],
        &table["ProvisionedThroughput"],
    );
    html! {
        dl.terms {
            dt { "Status" } dd { (status_badge(text(table, "TableStatus"))) }
            dt { "Key" } dd.value { (key(table, table)) }
            dt { "Size" } dd { (known(table["ItemCount"].as_f64(), count)) " items, " (known(table["TableSizeBytes"].as_f64(), format::bytes)) }
            dt { "Capacity" }
            dd {
                @if table["BillingModeSummary"]["BillingMode"] == "PAY_PER_REQUEST" { "On demand" }
                @else { (capacity["ReadCapacityUnits"]) " read and " (capacity["WriteCapacityUnits"]) " write units" }
            }
            dt { "Stream" } dd { @if stream["StreamEnabled"] == true { (word(&stream["StreamViewType"])) } @else { "Disabled" } }
            dt { "Time to live" } dd.value { (word(&expiry["TimeToLiveStatus"])) @if let Some(name) = expiry["AttributeName"].as_str() { " (" (name) ")" } }
            dt { "Point-in-time recovery" } dd { (word(&recovery["PointInTimeRecoveryStatus"])) }
            dt { "Deletion protection" } dd { @if table["DeletionProtectionEnabled"] == true { "Enabled" } @else { "Disabled" } }
            dt { "Created" } dd { (known(table["CreationDateTime"].as_f64(), format::time_of_seconds)) }
        }
    }
}

fn replicas(visit: &Visit, own: &str, table: &Value) -> Markup {
    let name = text(table, "TableName");
    let lag = |origin: &str, target: &str| {
        let lag_ms = visit
            .snapshot
            .region(target)
            .and_then(|view| *view.tables.get(name)?.lag_ms.get(origin)?);
        known(lag_ms, format::milliseconds)
    };
    let rows = html! {
        @for region in visit.snapshot.region_names().into_iter().filter(|region| *region != own) {
            tr data-replica=(region) {
                th scope="row" { (region) }
                @if let Some(replica) = list(table, "Replicas").iter().find(|one| one["RegionName"] == region) {
                    td { @if visit.snapshot.is_down(region) { (badge(Tone::Bad, "Down")) } @else { (status_badge(text(replica, "ReplicaStatus"))) } }
                    td.number { (lag(own, region)) }
                    td.number { (lag(region, own)) }
                } @else if is_strong(table) {
                    @let is_witness = list(table, "GlobalTableWitnesses").iter().any(|one| one["RegionName"] == region);
                    td colspan="3" { @if is_witness { "Witness" } @else { (UNKNOWN) } }
                } @else {
                    td colspan="3" {
                        (action_form(visit, "add-replica", &[("region", own), ("table", name), ("replica", region)], html! {
                            button { "Add replica" span.unseen { " in " (region) } }
                        }))
                    }
                }
            }
        }
    };
    if visit.snapshot.regions.len() < 2 {
        return widgets::empty("The cluster has only one region.");
    }
    widgets::table("Replicas", &["Region", "Status", "#Lag to replica", "#Lag from replica"], rows)
}

fn index_list(table: &Value) -> Markup {
    let vector = table["VectorIndexes"].as_array().into_iter().flatten().map(|it| ("vector", it));
    let all: Vec<_> = indexes(table).chain(vector).collect();
    if all.is_empty() {
        return widgets::empty("The table has no secondary indexes.");
    }
    let rows = html! {
        @for (kind, index) in all {
            tr {
                th.value scope="row" { (text(index, "IndexName")) }
                td { (kind) }
                td { @if let Some(status) = index["IndexStatus"].as_str() { (status_badge(status)) } @else { (UNKNOWN) } }
                td.value { (key(table, index)) }
                td { (format::words(text(&index["Projection"], "ProjectionType"))) }
                td.number { (known(index["ItemCount"].as_f64(), count)) }
                td.number { (known(index["IndexSizeBytes"].as_f64(), format::bytes)) }
            }
        }
    };
    widgets::table(
        "Indexes",
        &["Name", "Kind", "Status", "Key", "Projection", "#Items", "#Size"],
        rows,
    )
}
