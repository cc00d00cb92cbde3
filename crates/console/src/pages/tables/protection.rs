//! A table's objective, what the loss of each region would do to it, and the form that protects it.
//!
//! Tested by `tests/console/test_console_journey.py`.

use crate::pages::format::{self, or_unknown};
use crate::pages::readiness;
use crate::pages::widgets;
use crate::parameters::link;
use crate::visit::PageRequest;
use maud::{Html, html};
use meridian_admin::health::summary::RegionCondition;
use meridian_admin::protection::RECOVERY_DAYS_MAX;
use meridian_admin::tool_tables::is_application_table;
use meridian_admin::types::{TableAssessment, TableOutlook};
use meridian_client::json::list;
use meridian_drill::workload::strong::is_strong;
use serde_json::Value;

/// The table's outlook for the loss of each region, from the prediction that has the current assessments.
fn outlooks<'v>(visit: &'v PageRequest, name: &str) -> Vec<(&'v str, &'v TableOutlook)> {
    let regions = visit.snapshot.readiness.current().into_iter().flat_map(|it| &it.regions);
    let outlooks = regions.filter_map(|region| {
        Some((region.region.as_str(), region.tables.iter().find(|it| it.table == name)?))
    });
    outlooks.collect()
}

pub(super) fn objective(visit: &PageRequest, name: &str) -> String {
    let outlooks = outlooks(visit, name);
    if outlooks.is_empty() {
        return "Unknown".to_owned();
    }
    let objective = outlooks.iter().find_map(|outlook| outlook.1.objective).unwrap_or_default();
    let describe = |label: &str, limit_ms: Option<u64>| {
        Some(format!("{label} at most {}", format::milliseconds(limit_ms? as f64)))
    };
    let limits = [describe("RTO", objective.rto_ms_max), describe("RPO", objective.rpo_ms_max)];
    let limits = Vec::from_iter(limits.into_iter().flatten());
    if limits.is_empty() { "None".to_owned() } else { limits.join(", ") }
}

pub(super) fn outlook_table(visit: &PageRequest, table: &TableAssessment) -> Html {
    let mut outlooks = outlooks(visit, &table.table);
    outlooks.retain(|outlook| !visit.snapshot.is_down(outlook.0));
    let rows = html! {
        @for (region, outlook) in outlooks.iter().copied() {
            tr data-loss=(region) {
                th scope="row" { a href=(link("/readiness", &[("region", region)])) { "Loss of " (region) } }
                td { (readiness::outlook_badge(outlook, Some(table))) }
                td { (outlook.served_in.as_deref().unwrap_or(format::UNKNOWN)) }
                td.number { (or_unknown(outlook.rpo_ms, |ms| format::milliseconds(ms as f64))) }
                td { (readiness::measured_rto(outlook)) }
                td { (readiness::outlook_details(outlook)) }
            }
        }
    };
    let headings = ["Event", "Outlook", "Served in", "#RPO now", "Last measured RTO", "Details"];
    html! { @if !outlooks.is_empty() { (widgets::table("Outlook", &headings, rows)) } }
}

/// Whether the session can use the form. Otherwise replicas are added through the DynamoDB API.
pub(super) fn is_offered(visit: &PageRequest, name: &str) -> bool {
    visit.may_read && is_application_table(name)
}

/// `table` is the description in `region`. The form is not refreshed, because that would discard input.
pub(super) fn form(visit: &PageRequest, region: &str, name: &str, table: &Value) -> Html {
    if table.is_null() || !is_offered(visit, name) {
        return html! {};
    }
    let has_copy = |other: &str| {
        other == region || list(table, "Replicas").iter().any(|it| it["RegionName"] == other)
    };
    let mut regions = visit.snapshot.region_names();
    regions.retain(|name| {
        visit.health().region(name).is_none_or(|it| it.condition != RegionCondition::Witness)
    });
    html! {
        section.card #protect {
            h2 { "Protect this table" }
            form.stack method="get" action="/review/protect" {
                (widgets::hidden_field(&[("region", region), ("table", name)]))
                p.dim { "This adds replicas, point-in-time recovery in every region of the table, and an objective. It removes no protection, and you see the plan first." }
                @if regions.len() > 1 && !is_strong(table) {
                    fieldset.options {
                        legend { "Regions" }
                        @for other in regions {
                            label.option { input type="checkbox" name="replica" value=(other) checked disabled[has_copy(other)]; (other) }
                            // A browser does not submit a disabled field.
                            @if has_copy(other) { (widgets::hidden_field(&[("replica", other)])) }
                        }
                    }
                }
                div.row {
                    label { "RTO objective" input name="rto" placeholder="such as 10s" size="12" autocomplete="off" spellcheck="false"; }
                    label { "RPO objective" input name="rpo" placeholder="such as 2s" size="12" autocomplete="off" spellcheck="false"; }
                    label { "Days of recovery" input name="recovery-days" type="number" min="1" max=(RECOVERY_DAYS_MAX); }
                    button.primary { "Review the plan" }
                }
            }
        }
    }
}
