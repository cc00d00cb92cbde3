//! The report as one HTML file: verdict, results beside objectives, timeline, then folded details.
//!
//! # Invariants
//!
//! - Every text that is not markup is escaped.
//!
//! Tested by `report/tests`.

use std::fmt::Write as _;

use meridian_client::readable::Tone;

use super::chart::{STYLE as CHART_STYLE, bars_of_width, escape, for_both_widths};
use super::figures::{Rows, count_of, duration};
use super::markup::{list, open_card_table, prose};
use super::text::tone_of;
use super::timeline::timeline;
use super::{Kind, Report, TrialReport, Verdict};

const STYLE: &str = include_str!("report.css");
/// The application tables that are shown without unfolding.
const LEADING_ROWS_MAX: usize = 20;

/// How a table is shown on a narrow screen.
#[derive(Clone, Copy)]
enum Layout {
    Columns,
    Cards,
}

pub(super) fn page(report: &Report) -> String {
    let title = escape(&report.title());
    let verdict = report.verdict();
    let product = if report.kind() == Kind::Monitor { "Meridian" } else { "Meridian drill:" };
    let mut html = format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>{product} {title}: {label}</title>\n<style>\n{CHART_STYLE}{STYLE}</style>\n</head>\n<body>\n\
         <h1>{product} {title}</h1>\n\
         <header class=\"{tone}\" data-verdict=\"{name}\"><strong>{label}</strong>\
         <p>{statement}</p>{reasons}</header>\n\
         <p class=\"note\">{description}</p><p class=\"note\">{date} · {conditions}</p>\n",
        label = verdict.label(),
        name = verdict.name(),
        tone = tone(report),
        statement = escape(&report.statement()),
        reasons = list(&report.reasons()),
        description = escape(&report.description),
        date = escape(&report.environment.date.replace('T', " ").replace('Z', " UTC")),
        conditions = escape(&report.conditions().join(" · ")),
    );
    if let Some(cluster) = &report.cluster {
        let _ = writeln!(html, "<p class=\"note\">{}</p>", prose(&cluster.to_string()));
    }
    html += &section("Not measured", &list(&report.unmeasured()));
    let warnings = report.slow_clients_caveat().into_iter().chain(report.warnings.iter().cloned());
    html += &section("Warnings", &list(&Vec::from_iter(warnings)));
    html +=
        &section("Results and objectives", &table(&report.result_rows(|_| true), Layout::Columns));
    html += &section("Application tables", &application_tables(report));
    if !report.trials.is_empty() {
        html += &section("Timeline", &timelines(report));
    }
    html += &section("Details", &details(report));
    html + "</body>\n</html>\n"
}

/// Returns an empty string for an empty body, as does [`folded`].
fn section(heading: &str, body: &str) -> String {
    if body.is_empty() { String::new() } else { format!("<h2>{heading}</h2>\n{body}\n") }
}

fn folded(summary: &str, body: &str) -> String {
    if body.is_empty() {
        return String::new();
    }
    format!("<details><summary>{summary}</summary>\n{body}</details>\n")
}

/// The worst tables, the others folded, and the notes about them.
fn application_tables(report: &Report) -> String {
    let mut rows = report.table_rows();
    let mut others = rows.split_off(rows.len().min(LEADING_ROWS_MAX + 1));
    let summary = count_of(others.len() as u64, "more table");
    others.insert(0, rows[0].clone());
    table(&rows, Layout::Cards)
        + &folded(&summary, &table(&others, Layout::Cards))
        + &list(&report.table_notes())
}

/// What most readers do not need, each part folded.
fn details(report: &Report) -> String {
    let cards = |rows: Rows| table(&rows, Layout::Cards);
    let mut html = folded("Plan", &list(&report.plan));
    html += &folded("Stranded writes of application tables", &cards(report.user_table_rows()));
    html += &folded("Probes and application requests", &cards(report.traffic_rows()));
    html += &folded("Copies", &cards(report.assessment_rows()));
    if !report.trials.is_empty() {
        let charts = for_both_widths(|width| overview(report, width));
        html += &folded("Trials", &(charts + &cards(report.trial_rows())));
        html += &folded("All figures", &table(&report.measure_rows(), Layout::Columns));
    }
    let mut environment = report.environment.lines();
    environment.extend(report.seed.map(|seed| ("seed".to_owned(), seed.to_string())));
    html += &folded("Environment", &definition_list(&environment));
    html += &folded("Settings", &definition_list(&report.settings));
    if !report.trials.is_empty() {
        html += &folded("Definitions", &definition_list(&report.definitions()));
    }
    html
}

fn tone(report: &Report) -> &'static str {
    match report.verdict() {
        Verdict::Failed => "bad",
        _ if report.is_green() => "good",
        _ => "doubtful",
    }
}

/// The timeline of the worst trial, followed by the other timelines in collapsed sections.
fn timelines(report: &Report) -> String {
    let rto = |result: &TrialReport| result.trial.rto_ms.unwrap_or(f64::INFINITY);
    let severity =
        |result: &TrialReport| (!result.failure_reasons().is_empty(), rto(result).to_bits());
    let trials = || (1..).zip(&report.trials);
    let Some((worst, shown)) = trials().max_by_key(|(_, result)| severity(result)) else {
        return String::new();
    };
    let from_t0 = matches!(report.kind(), Kind::Fault | Kind::Monitor | Kind::RegionRebuild);
    let draw = |result: &TrialReport| timeline(result, from_t0 && !result.has_many_faults());
    let t0 = match report.kind() {
        Kind::Monitor => "the last response before the outage",
        Kind::Growth => "the start of the load",
        Kind::VaultRecovery => "the start of the new cluster",
        _ => "the start of the fault",
    };
    if report.trials.len() == 1 {
        return format!("<p class=\"note\">Seconds after T0, {t0}.</p>{}", draw(shown));
    }
    let mut html = format!(
        "<p class=\"note\">Trial {worst}, the worst of {}. Seconds after T0, {t0}.</p>{}\
         <details><summary>Timelines of the other trials</summary>",
        report.trials.len(),
        draw(shown)
    );
    for (number, result) in trials().filter(|(number, _)| *number != worst) {
        let summary = format!("Trial {number}: RTO {}", duration(rto(result)));
        let _ = writeln!(html, "<details><summary>{summary}</summary>{}</details>", draw(result));
    }
    html + "</details>"
}

fn overview(report: &Report, width: f64) -> String {
    let checks = report.checks();
    let chart = |(name, title): (&str, &str)| {
        let limit = checks.iter().find(|check| check.name == name).map(|check| check.limit);
        let values = report.values(name);
        let informative = values.len() > 1 && values.iter().any(|value| *value > 0.0);
        informative.then(|| bars_of_width(title, "ms", "trial", &values, limit, width))
    };
    [("rto_ms", "RTO per trial"), ("rpo_ms", "RPO per trial")]
        .into_iter()
        .filter_map(chart)
        .collect()
}

fn definition_list(terms: &[(String, String)]) -> String {
    let term = |(name, text): &(String, String)| {
        format!("<dt>{}</dt><dd>{}</dd>", escape(name), escape(text))
    };
    let terms: String = terms.iter().map(term).collect();
    if terms.is_empty() { terms } else { format!("<dl>{terms}</dl>") }
}

/// Returns an empty string if there is only a heading row.
fn table(rows: &Rows, layout: Layout) -> String {
    if rows.len() < 2 {
        return String::new();
    }
    let start = match layout {
        Layout::Columns => "<table>".to_owned(),
        Layout::Cards => open_card_table(rows[0].iter().map(String::as_str)),
    };
    let mut html = format!("<div class=\"wide\">{start}");
    for (number, row) in rows.iter().enumerate() {
        let element = if number == 0 { "th" } else { "td" };
        html.push_str("<tr>");
        for cell in row {
            let class = match tone_of(cell) {
                Tone::Good => " class=\"good\"",
                Tone::Bad => " class=\"bad\"",
                Tone::Warning => " class=\"doubtful\"",
                _ => "",
            };
            let _ = write!(html, "<{element}{class}>{}</{element}>", escape(cell));
        }
        html.push_str("</tr>\n");
    }
    html + "</table></div>"
}
