//! Displays the assessments of the tables.
//!
//! # Invariants
//!
//! - Only a current assessment that says `protected` is green.
//!
//! Tested by `tests/console/test_console_conditions.py`.

use super::protection;
use crate::pages::format::{self, UNKNOWN};
use crate::pages::widgets::{self, Tone, badge};
use crate::visit::PageRequest;
use maud::{Html, html};
use meridian_admin::health::{assessments, format_table_names};
use meridian_admin::tool_tables::is_application_table;
use meridian_admin::types::{CopyCondition, Figure, TableAssessment, TableCondition, TableCopy};
use meridian_client::readable;
use std::collections::BTreeSet;

fn condition_badge(condition: &TableCondition) -> Html {
    match condition {
        TableCondition::Protected => badge(Tone::Good, "Protected"),
        TableCondition::SingleCopy => badge(Tone::Warning, "Single copy"),
        TableCondition::AtRisk => badge(Tone::Warning, "At risk"),
        TableCondition::Down => badge(Tone::Bad, "Down"),
        TableCondition::Unknown | TableCondition::Other(_) => badge(Tone::Neutral, "Unknown"),
    }
}

/// A table's `TableStatus`. `Active` says nothing about its protection, so it has no color.
pub(super) fn lifecycle(status: &str) -> Html {
    if status == "ACTIVE" {
        html! { "Active" }
    } else {
        widgets::status_badge(status)
    }
}

/// The current assessments, or why there are none.
fn current<'v>(visit: &'v PageRequest) -> Result<&'v [TableAssessment], String> {
    if !visit.may_read {
        return Err("The assessment requires the permission read.".to_owned());
    }
    visit.snapshot.current_assessments().ok_or_else(|| match visit.snapshot.readiness.error() {
        Some(error) => format!("The tables could not be assessed: {error}."),
        None => "Waiting for the next assessment.".to_owned(),
    })
}

fn find<'v>(visit: &'v PageRequest, name: &str) -> Result<&'v TableAssessment, String> {
    if !is_application_table(name) {
        return Err("The tables of drills and monitors are not assessed.".to_owned());
    }
    let all = current(visit)?;
    let position = all.binary_search_by(|table| table.table.as_str().cmp(name));
    position.map(|it| &all[it]).map_err(|_| "The last assessment lacks this table.".to_owned())
}

fn unknown(reason: &str) -> Html {
    html! { p { (condition_badge(&TableCondition::Unknown)) " " span.dim { (reason) } } }
}

fn list(names: &[String]) -> String {
    if names.is_empty() { UNKNOWN.to_owned() } else { names.join(", ") }
}

pub(super) fn table_badge(visit: &PageRequest, name: &str) -> Html {
    match find(visit, name) {
        Ok(table) => html! { span title=[&table.risk] { (condition_badge(&table.condition)) } },
        Err(reason) => {
            html! { span title=(reason) { (condition_badge(&TableCondition::Unknown)) } }
        }
    }
}

/// Names the tables that are down, in whichever region they are.
pub(super) fn down_notice(visit: &PageRequest) -> Html {
    let all = current(visit).unwrap_or_default().iter();
    let down = all.filter(|table| table.condition == TableCondition::Down);
    let names: BTreeSet<&str> = down.map(|it| it.table.as_str()).collect();
    html! {
        @if !names.is_empty() { (widgets::error(&format!("No region serves {}.", format_table_names(&names)))) }
    }
}

/// All tables, grouped by their condition.
pub fn summary(visit: &PageRequest) -> Html {
    html! {
        h2 { "Table conditions" }
        @match current(visit).map(assessments::groups) {
            Err(reason) => (unknown(&reason)),
            Ok(groups) if groups.is_empty() => (widgets::empty_state("No region that responds has a table.")),
            Ok(groups) => {
                ul.findings { @for group in &groups {
                    li {
                        p { (condition_badge(&group.first.condition)) " " (format_table_names(&group.tables)) }
                        p.dim {
                            "Copies in " (assessments::regions(group.first).join(", "))
                            @if !group.first.served_in.is_empty() { "; served in " (list(&group.first.served_in)) }
                        }
                    }
                } }
            }
        }
    }
}

fn copy_state(copy: &TableCopy) -> String {
    match (&copy.condition, &copy.lag_ms) {
        (CopyCondition::Current | CopyCondition::Behind, Figure::Measured { value }) => {
            readable::lag(*value as f64)
        }
        (CopyCondition::Behind, lag) => {
            format!("behind by {}", lag.describe(|ms| format::milliseconds(ms as f64)))
        }
        (condition, _) => condition.to_string(),
    }
}

/// The whole assessment of one table, with its objective and its outlook.
pub(super) fn section(visit: &PageRequest, name: &str) -> Html {
    html! {
        section.card {
            @match find(visit, name) {
                Err(reason) => { h2 { "Protection" } (unknown(&reason)) }
                Ok(table) => {
                    div.title { h2 { "Protection" } (condition_badge(&table.condition)) }
                    dl.terms {
                        @if let Some(risk) = &table.risk { dt { "Risk" } dd { span.sentence.value { (risk) "." } } }
                        dt { "Served in" } dd { (list(&table.served_in)) }
                        dt { "Copies" }
                        dd { @for copy in &table.copies { div { (copy.region) @if table.copies.len() > 1 || copy.condition != CopyCondition::Current { ": " (copy_state(copy)) } } } }
                        dt { "Protected by" }
                        dd { @if table.protections.is_empty() { "Nothing" } @for protection in &table.protections { div { span.sentence { (protection) } } } }
                        dt { "Objective" } dd #objective { (protection::objective(visit, name)) }
                        // The form below is the step for a table with a single copy.
                        @if let Some(step) = table.next_step.as_ref().filter(|_| table.condition != TableCondition::SingleCopy) {
                            dt { "Next step" } dd.value { (widgets::message(step)) }
                        }
                    }
                    (protection::outlook_table(visit, table))
                }
            }
        }
    }
}
