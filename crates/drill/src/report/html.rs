//! The report as one HTML file: verdict, results beside objectives, timeline, then details.
//!
//! # Invariants
//!
//! - Every text that is not markup is escaped.
//!
//! Tested by `report/tests.rs`.

use std::fmt::Write as _;

use super::chart::{STYLE as CHART_STYLE, bars, escape};
use super::figures::{Rows, duration};
use super::timeline::timeline;
use super::{Kind, Report, TrialReport};

const STYLE: &str = include_str!("report.css");

pub(super) fn page(report: &Report) -> String {
    let (title, verdict) = (escape(&report.title()), report.verdict());
    let product = if report.kind() == Kind::Monitor { "Meridian" } else { "Meridian drill:" };
    let mut html = format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>{product} {title}: {label}</title>\n<style>\n{STYLE}{CHART_STYLE}</style>\n</head>\n<body>\n\
         <h1>{product} {title}</h1>\n\
         <header class=\"{tone}\" data-verdict=\"{name}\"><strong>{label}</strong>\
         <p>{statement}</p>{reasons}</header>\n\
         <p class=\"note\">{description}</p><p class=\"note\">{date} · {conditions}</p>\n",
        label = verdict.label(),
        name = verdict.name(),
        tone = ["good", "bad", "doubtful", "doubtful", "doubtful"][verdict as usize],
        statement = escape(&report.statement()),
        reasons = list(&report.reasons()),
        description = escape(&report.description),
        date = escape(&report.environment.date),
        conditions = escape(&report.conditions().join(" · ")),
    );
    let mut section = |heading: &str, body: String| {
        if !body.is_empty() {
            let _ = writeln!(html, "<h2>{heading}</h2>\n{body}");
        }
    };
    section("Warnings", list(&report.warnings));
    section("Results and objectives", table(&report.result_rows()));
    let results = table(&report.table_rows()) + &list(&report.table_notes());
    section("Application tables", results + &table(&report.user_table_rows()));
    if !report.trials.is_empty() {
        section("Timeline", timelines(report));
        section("Trials", overview(report) + &table(&report.trial_rows()));
        section("All figures", table(&report.measure_rows()));
    }
    let mut environment = report.environment.lines();
    environment.extend(report.seed.map(|seed| ("seed".to_owned(), seed.to_string())));
    section("Environment", terms(&environment));
    section("Settings", terms(&report.settings));
    if !report.trials.is_empty() {
        section("Definitions", terms(&report.definitions()));
    }
    html + "</body>\n</html>\n"
}

/// The timeline of the worst trial, and the others folded.
fn timelines(report: &Report) -> String {
    let rto = |one: &TrialReport| one.trial.rto_ms.unwrap_or(f64::INFINITY);
    let badness = |one: &TrialReport| (!one.problems().is_empty(), rto(one).to_bits());
    let trials = || (1..).zip(&report.trials);
    let Some((worst, shown)) = trials().max_by_key(|(_, one)| badness(one)) else {
        return String::new();
    };
    let from_t0 = matches!(report.kind(), Kind::Fault | Kind::Monitor | Kind::RegionRebuild);
    let draw = |one: &TrialReport| timeline(one, from_t0 && !one.has_many_faults());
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
    for (number, one) in trials().filter(|(number, _)| *number != worst) {
        let summary = format!("Trial {number}: RTO {}", duration(rto(one)));
        let _ = writeln!(html, "<details><summary>{summary}</summary>{}</details>", draw(one));
    }
    html + "</details>"
}

fn overview(report: &Report) -> String {
    let checks = report.checks();
    let chart = |(name, title): (&str, &str)| {
        let limit = checks.iter().find(|check| check.name == name).map(|check| check.limit);
        let values = report.values(name);
        let informative = values.len() > 1 && values.iter().any(|value| *value > 0.0);
        informative.then(|| bars(title, "ms", "trial", &values, limit))
    };
    [("rto_ms", "RTO per trial"), ("rpo_ms", "RPO per trial")]
        .into_iter()
        .filter_map(chart)
        .collect()
}

fn list(items: &[String]) -> String {
    let items: String = items.iter().map(|item| format!("<li>{}</li>", escape(item))).collect();
    if items.is_empty() { items } else { format!("<ul>{items}</ul>") }
}

fn terms(terms: &[(String, String)]) -> String {
    let term = |(name, text): &(String, String)| {
        format!("<dt>{}</dt><dd>{}</dd>", escape(name), escape(text))
    };
    let terms: String = terms.iter().map(term).collect();
    if terms.is_empty() { terms } else { format!("<dl>{terms}</dl>") }
}

/// Nothing if there is only a heading.
fn table(rows: &Rows) -> String {
    if rows.len() < 2 {
        return String::new();
    }
    let mut html = String::from("<div class=\"wide\"><table>");
    for (number, row) in rows.iter().enumerate() {
        let element = if number == 0 { "th" } else { "td" };
        html.push_str("<tr>");
        for cell in row {
            let class = match cell.as_str() {
                "met" => " class=\"good\"",
                "MISSED" | "NO" | "never" | "not recovered" => " class=\"bad\"",
                _ => "",
            };
            let _ = write!(html, "<{element}{class}>{}</{element}>", escape(cell));
        }
        html.push_str("</tr>\n");
    }
    html + "</table></div>"
}
