//! A table's consistency between regions, and the forms that change it. The forms are not refreshed, because that would
//! discard input.
//!
//! Tested by `tests/console`.

use crate::actions::EVERY_REGION;
use crate::monitor::snapshot::TableView;
use crate::pages::format;
use crate::pages::widgets::{self, status_badge};
use crate::visit::PageRequest;
use maud::{Html, html};
use meridian_client::json::{list, text};
use meridian_drill::workload::strong::is_strong;
use serde_json::Value;

/// Empty if the table has no other region and cannot become strong. `table` is null if it could not be described.
pub fn section(visit: &PageRequest, region: &str, name: &str, table: &Value) -> Html {
    let fields = widgets::hidden_field(&[("region", region), ("table", name)]);
    let body = if is_strong(table) {
        Some(strong_section(table, fields))
    } else if table["TableStatus"] == "ACTIVE" && table["Replicas"].is_null() {
        regional_section(visit, region, fields)
    } else {
        asynchronous_section(visit, region, name, fields)
    };
    html! { @if let Some(body) = body { section.card { h2 { "Consistency between regions" } (body) } } }
}

fn strong_section(table: &Value, fields: Html) -> Html {
    let witness = list(table, "GlobalTableWitnesses").first();
    let regions =
        list(table, "Replicas").iter().chain(witness).map(|member| text(member, "RegionName"));
    let role = if witness.is_some() { "witness" } else { "replica" };
    let members: Vec<_> =
        ["second", "third"].into_iter().zip(regions).chain([("role", role)]).collect();
    html! {
        p #consistency data-live {
            @if table["TableStatus"] == "ACTIVE" { "Strong, with an RPO of zero." }
            @else { "Strong. An RPO of zero is guaranteed only while all three regions are active." }
            @if let Some(witness) = witness {
                " The witness is " (text(witness, "RegionName")) ". " (status_badge(text(witness, "WitnessStatus")))
            }
        }
        form.row method="get" action="/review/make-regional" {
            (fields) (widgets::hidden_field(&members))
            button { "Remove the other regions" }
        }
    }
}

fn regional_section(visit: &PageRequest, region: &str, fields: Html) -> Option<Html> {
    let mut others = visit.snapshot.region_names();
    others.retain(|other| *other != region);
    let choice = |field: &str, label: &str, chosen: &str| {
        html! { label { (label) select name=(field) { @for other in &others { option selected[*other == chosen] { (other) } } } } }
    };
    Some(html! {
        p { "The table exists in one region. While it serves, it can become strongly consistent across three." }
        form.row method="get" action="/review/make-strong" {
            (fields)
            (choice("second", "Second region", others.first()?))
            (choice("third", "Third region", others.get(1)?))
            label { "Role of the third" select name="role" { option { "replica" } option { "witness" } } }
            button { "Make strong" }
        }
    })
}

/// Renders the section for a table with asynchronous replicas. Returns `None` if the session may not see the cluster.
fn asynchronous_section(
    visit: &PageRequest,
    region: &str,
    name: &str,
    fields: Html,
) -> Option<Html> {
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
fn route(table: &TableView, fields: &Html) -> Html {
    let write_region = table.route.write_region.as_ref();
    let share = table.route.read_share.as_ref();
    let options = |chosen: Option<&String>| {
        html! { @for replica in &table.replicas { option selected[Some(replica) == chosen] { (replica) } } }
    };
    html! {
        p #write-region data-live {
            @if let Some(region) = write_region { "The write region is " (region) "." }
            @else { "Every region accepts writes." }
            @if table.route.is_moving { " A move is holding writes and strong reads." }
        }
        form.row method="get" action="/review/move-table" {
            (fields)
            label { "Write region" select name="to" {
                option value=(EVERY_REGION) selected[write_region.is_none()] { "Every region" }
                (options(write_region))
            } }
            button { "Change write region" }
        }
        p #read-share data-live {
            @if let Some(share) = share {
                "Routers send " (share.percent) "% of eventually consistent reads to " (share.region) "."
            } @else { "The table has no read share." }
        }
        form.row method="get" action="/review/share-reads" {
            (fields)
            label { "Read region" select name="to" required {
                @if share.is_none() { option value="" { "None" } }
                (options(share.map(|share| &share.region)))
            } }
            label { "Percentage of reads" input name="percent" type="number" min="1" max="100" value=[share.map(|share| share.percent)] required; }
            button { "Share reads" }
        }
        @if share.is_some() {
            form.row method="get" action="/review/share-reads" { (fields) (widgets::hidden_field(&[("off", "true")])) button { "Remove read share" } }
        }
    }
}
