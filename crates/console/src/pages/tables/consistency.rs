//! A table's consistency between regions, and the forms that change it. They are not live, which would discard input.
//!
//! Tested by `tests/console`.

use crate::monitor::snapshot::TableView;
use crate::pages::format;
use crate::pages::widgets::{self, status_badge};
use crate::visit::Visit;
use maud::{Markup, html};
use meridian_client::json::{list, text};
use meridian_drill::workload::strong::is_strong;
use serde_json::Value;

/// Empty if the table has no other region and cannot become strong. `table` is null if it could not be described.
pub fn section(visit: &Visit, region: &str, name: &str, table: &Value) -> Markup {
    let fields = widgets::hidden(&[("region", region), ("table", name)]);
    let body = if is_strong(table) {
        Some(strong(table, fields))
    } else if table["TableStatus"] == "ACTIVE" && table["Replicas"].is_null() {
        regional(visit, region, fields)
    } else {
        asynchronous(visit, region, name, fields)
    };
    html! { @if let Some(body) = body { section.card { h2 { "Consistency between regions" } (body) } } }
}

fn strong(table: &Value, fields: Markup) -> Markup {
    let witness = list(table, "GlobalTableWitnesses").first();
    let regions = list(table, "Replicas").iter().chain(witness).map(|one| text(one, "RegionName"));
    let role = if witness.is_some() { "witness" } else { "replica" };
    let members: Vec<_> =
        ["second", "third"].into_iter().zip(regions).chain([("role", role)]).collect();
    html! {
        p #consistency data-live {
            "Strong, with an RPO of zero."
            @if let Some(witness) = witness {
                " The witness is " (text(witness, "RegionName")) ". " (status_badge(text(witness, "WitnessStatus")))
            }
        }
        form.row method="get" action="/review/make-regional" {
            (fields) (widgets::hidden(&members))
            button { "Remove the other regions" }
        }
    }
}

fn regional(visit: &Visit, region: &str, fields: Markup) -> Option<Markup> {
    let mut others = visit.snapshot.region_names();
    others.retain(|other| *other != region);
    let choice = |field: &str, label: &str, chosen: &str| {
        html! { label { (label) select name=(field) { @for other in &others { option selected[*other == chosen] { (other) } } } } }
    };
    Some(html! {
        p { "The table exists in one region. While it is empty, it can become strongly consistent across three." }
        form.row method="get" action="/review/make-strong" {
            (fields)
            (choice("second", "Second region", others.first()?))
            (choice("third", "Third region", others.get(1)?))
            label { "Role of the third" select name="role" { option { "replica" } option { "witness" } } }
            button { "Make strong" }
        }
    })
}

/// None if the session may not see the cluster.
fn asynchronous(visit: &Visit, region: &str, name: &str, fields: Markup) -> Option<Markup> {
    let table = visit.snapshot.latest_region(region)?.tables.get(name)?;
    (table.replicas.len() > 1 && !table.is_strong).then(|| {
        html! {
            p #consistency data-live {
                @if let Some(ms) = table.rpo_limit_ms { "Bounded, with an RPO limit of " (format::milliseconds(ms)) "." }
                @else { "Eventual, without an RPO limit." }
            }
            form.row method="get" action="/review/set-rpo" {
                (fields)
                label { "RPO limit, such as 10s, or off" input name="limit" required autocomplete="off" spellcheck="false"; }
                button { "Set RPO limit" }
            }
            (route(table, &fields))
        }
    })
}

/// The write region and the read share.
fn route(table: &TableView, fields: &Markup) -> Markup {
    let (write_region, share) =
        (table.route.write_region.as_ref(), table.route.read_share.as_ref());
    let choice = |label: &str, chosen: Option<&String>| {
        html! { label { (label) select name="to" { @for one in &table.replicas { option selected[Some(one) == chosen] { (one) } } } } }
    };
    let removal = |action: &str, field: &str, label: &str| {
        html! { form.row method="get" action=(action) { (fields) (widgets::hidden(&[(field, "true")])) button { (label) } } }
    };
    html! {
        p #write-region data-live {
            @if let Some(region) = write_region { "The write region is " (region) "." }
            @else { "Every region accepts writes." }
            @if table.route.is_moving { " A move is holding writes and strong reads." }
        }
        form.row method="get" action="/review/move-table" {
            (fields) (choice("Write region", write_region))
            button { "Move table" }
        }
        @if write_region.is_some() { (removal("/review/move-table", "anywhere", "Remove write region")) }
        p #read-share data-live {
            @if let Some(share) = share {
                "Routers send " (share.percent) "% of eventually consistent reads to " (share.region) "."
            } @else { "The table has no read share." }
        }
        form.row method="get" action="/review/share-reads" {
            (fields) (choice("Read region", share.map(|share| &share.region)))
            label { "Percentage of reads" input name="percent" type="number" min="1" max="100" required; }
            button { "Share reads" }
        }
        @if share.is_some() { (removal("/review/share-reads", "off", "Remove read share")) }
    }
}
