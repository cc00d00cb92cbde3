//! The summary as one HTML file: the verdict of each table, the trend, and then the evidence.
//!
//! # Invariants
//!
//! - Text from the cluster or from a file reaches the page only through `escape`.
//! - The page has no script, and its content security policy lets it load nothing.
//! - Nothing is folded, because folded rows are not printed. Long lists continue in an appendix.
//!
//! Tested by `period_report/tests.rs`, and in Chromium by `tests/console/test_period_report.py`.

use std::fmt::Write as _;

use meridian_admin::types::{Objective, Run, TableObjective};

use super::files::ID_PREFIX;
use super::summary::{Outage, Summary, TableSummary, TableVerdict, TestSummary, Verdict, is_down};
use super::{date_time, trend};
use crate::report::chart::{STYLE as CHART_STYLE, escape};
use crate::report::{count_of, duration};

const REPORT_STYLE: &str = include_str!("../report/report.css");
const STYLE: &str = include_str!("page.css");
/// The rows of a list that precede the next section.
const LEADING_ROWS_MAX: usize = 40;
/// The runs that one cell names.
const LINKS_MAX: usize = 6;
const ABSENT: &str = "–";

/// A heading, and the width of its column in percent.
type Column = (&'static str, u8);

const TABLE_COLUMNS: &[Column] = &[
    ("Table", 20),
    ("Verdict", 17),
    ("Objective", 13),
    ("Worst RTO", 10),
    ("Worst RPO", 10),
    ("RTO trend", 9),
    ("Runs", 21),
];
const RUN_COLUMNS: &[Column] = &[
    ("No.", 6),
    ("Began (UTC)", 13),
    ("Run", 22),
    ("Verdict", 14),
    ("RTO", 9),
    ("RPO", 9),
    ("Details", 27),
];
const OUTAGE_COLUMNS: &[Column] =
    &[("Region", 22), ("Marked Lost (UTC)", 26), ("Failed back (UTC)", 26), ("Observed by", 26)];
const TEST_COLUMNS: &[Column] = &[
    ("Table", 24),
    ("Tests", 14),
    ("Last pass (UTC)", 20),
    ("Longest restore", 12),
    ("Last failure (UTC)", 30),
];
const OBJECTIVE_COLUMNS: &[Column] = &[("Name", 24), ("Limits", 16), ("Selects", 60)];

const DEFINITIONS: [(&str, &str); 9] = [
    ("RTO", "How long a table accepted no writes, as a client measured it."),
    ("RPO", "The time spanned by the acknowledged writes that the surviving regions lacked."),
    (
        "met",
        "At least one run measured the table within its objective, and none missed it. A run that did not affect the table counts.",
    ),
    (
        "missed",
        "In at least one run, the table missed its present objective or the limits of that run.",
    ),
    (
        "not measured",
        "The table has an objective, but no run with a fault measured everything that it limits. An evacuation has no fault.",
    ),
    ("unavailable", "The table stayed down during a run, but missed no objective."),
    ("skipped", "The drill did not begin, and changed nothing."),
    (
        "undone",
        "The drill was killed or cancelled, or lost its lease, and its changes had to be undone. It counts as failed.",
    ),
    (
        "incomplete",
        "Nothing failed or was missed, but no run passed, a table was not measured, or evidence is missing.",
    ),
];

pub(super) fn page(summary: &Summary) -> String {
    let mut html = head(summary);
    let mut section = |id: &str, heading: &str, body: String| {
        if !body.is_empty() {
            let _ = writeln!(html, "<section id=\"{id}\"><h2>{heading}</h2>\n{body}</section>");
        }
    };
    let (tables, more_tables) = split(TABLE_COLUMNS, &summary.tables, table_row, "more-tables");
    let (tests, more_tests) = split(TEST_COLUMNS, &summary.restore_tests, test_row, "more-tests");
    let runs = (1..).zip(&summary.runs).map(|(number, run)| run_row(number, run)).collect();
    let outages = table(OUTAGE_COLUMNS, summary.outages.iter().map(outage_row).collect());
    let objectives = summary.objectives.iter().map(objective_row).collect();

    section("tables", "Verdict per table", or_else(tables, "The cluster has no tables."));
    section("notes", "Notes", list(&summary.notes));
    section("trend", "Trend", trend::charts(&summary.runs));
    let runs = or_else(table(RUN_COLUMNS, runs), "No run is recorded for this period.");
    section("runs", "Drills and observed outages", runs);
    let scope = "Without a monitor, the cluster knows only whether a region is Lost now, and the outage before its \
                 last failback, unless it was evacuated since.";
    let outages = or_else(outages, "None in this period.") + &note(scope);
    section("outages", "Outages that the cluster recorded", outages);
    section("tests", "Restore tests", or_else(tests, "None is recorded for this period."));
    let advice = "None is stored. Set one with meridian admin objective set.";
    section(
        "objectives",
        "Present objectives",
        or_else(table(OBJECTIVE_COLUMNS, objectives), advice),
    );
    section("definitions", "Definitions", terms(&DEFINITIONS));
    section("more-tables", "Verdict per table, continued", more_tables);
    section("more-tests", "Restore tests, continued", more_tests);
    html + "</body>\n</html>\n"
}

fn head(summary: &Summary) -> String {
    let cluster = &summary.cluster;
    let id = cluster.id.as_deref().unwrap_or("unknown");
    let versions = Vec::from_iter(cluster.versions.iter().map(String::as_str)).join(", ");
    let version = format!(
        "{}, feature level {}",
        if versions.is_empty() { "unknown" } else { versions.as_str() },
        cluster.feature_level.unwrap_or(1)
    );
    let period = format!(
        "from {} until {} UTC",
        summary.period.from_ms.map_or_else(|| "the oldest record".to_owned(), date_time),
        date_time(summary.period.until_ms.unwrap_or(summary.created_ms))
    );
    let name = format!("{id} ({})", cluster.regions.join(", "));
    let created =
        format!("{} UTC by meridian {}", date_time(summary.created_ms), summary.created_by);
    let facts = terms(&[
        ("Cluster", name.as_str()),
        ("Version", version.as_str()),
        ("Period", period.as_str()),
        ("Created", created.as_str()),
    ]);
    let tone = match summary.verdict {
        Verdict::Passed => "good",
        Verdict::Incomplete => "doubtful",
        Verdict::Failed | Verdict::ObjectiveMissed => "bad",
    };
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>Meridian recovery report of cluster {id}: {label}</title>\n\
         <style>\n{REPORT_STYLE}{CHART_STYLE}{STYLE}</style>\n</head>\n<body>\n\
         <h1>Meridian recovery report</h1>\n\
         <header class=\"{tone}\"><strong>{label}</strong><p>{statement}</p>{gaps}</header>\n{facts}\n",
        id = escape(id),
        label = summary.verdict.label(),
        statement = escape(&summary.statement()),
        gaps = list(&summary.gaps),
    )
}

fn table_row(table: &TableSummary) -> String {
    let tone = match table.verdict {
        TableVerdict::Missed | TableVerdict::Unavailable => "bad",
        TableVerdict::NotMeasured => "doubtful",
        TableVerdict::Met => "good",
        TableVerdict::NoObjective => "note",
    };
    let mut runs = match table.measured {
        0 => "none".to_owned(),
        measured => format!("{measured}, affected in {}", table.affected),
    };
    runs += &links("missed in", &table.missed_in);
    runs += &links("down in", &table.down_in);
    runs += &small(table.note.as_deref().filter(|_| table.verdict != TableVerdict::Met));
    let rto =
        if table.down_in.is_empty() { time(table.worst_rto_ms) } else { "stayed down".into() };
    row(&[
        escape(&table.table),
        verdict(tone, table.verdict.label()),
        limits(table.objective),
        rto,
        time(table.worst_rpo_ms),
        trend::sparkline(&table.recent_rto_ms),
        runs,
    ])
}

fn run_row(number: usize, run: &Run) -> String {
    let facts = [
        Some(format!("{}{}", if run.is_unattended { "unattended " } else { "" }, run.kind)),
        run.region.clone(),
        run.is_planned.then(|| "planned move".to_owned()),
        run.is_undo_abandoned.then(|| "not completely undone".to_owned()),
        run.version.as_ref().map(|version| format!("release {version}")),
    ];
    let facts = Vec::from_iter(facts.into_iter().flatten()).join(", ");
    let missed = run.tables.iter().filter(|it| it.is_met == Some(false)).count();
    let down = run.tables.iter().filter(|it| is_down(it)).count();
    let tables = (run.tables.len() as u64).saturating_add(run.tables_omitted);
    let mut counts = vec![count_of(tables, "table")];
    for (count, what) in
        [(missed as u64, "missed"), (down as u64, "down"), (run.tables_omitted, "not kept")]
    {
        counts.extend((count > 0).then(|| format!("{count} {what}")));
    }
    let counts = counts.join(", ");
    let details = [
        escape(run.reason.as_deref().unwrap_or_default()),
        small((tables > 0).then_some(counts.as_str())),
        small(run.id.strip_prefix(ID_PREFIX).map(|file| format!("from {file}")).as_deref()),
    ];
    row(&[
        format!("<span id=\"run-{number}\">{number}</span>"),
        date_time(run.began_ms).replace(' ', "<br>"),
        escape(&run.scenario) + &small(Some(facts.as_str())),
        verdict(trend::style(&run.verdict).0, &run.verdict.as_str().replace('_', " ")),
        time(run.rto_ms),
        time(run.rpo_ms),
        details.concat(),
    ])
}

fn outage_row(outage: &Outage) -> String {
    let recorded = &outage.recorded;
    row(&[
        escape(&recorded.region),
        recorded.lost_ms.map_or_else(|| "not marked; routers left it".to_owned(), date_time),
        recorded.returned_ms.map_or_else(|| verdict("bad", "has not returned"), date_time),
        outage
            .run
            .map_or_else(|| verdict("doubtful", "not measured"), |it| format!("run {}", link(it))),
    ])
}

fn test_row(tests: &TestSummary) -> String {
    let mut counts = Vec::new();
    for (count, tone, what) in [(tests.failed, "bad", "failed"), (tests.passed, "good", "passed")] {
        counts.extend((count > 0).then(|| verdict(tone, &format!("{count} {what}"))));
    }
    let at = |ms: Option<u64>| ms.map_or_else(|| ABSENT.to_owned(), date_time);
    row(&[
        escape(&tests.table) + &small(Some(tests.region.as_str())),
        counts.join("<br>"),
        at(tests.last_passed_ms),
        time(tests.longest_restore_ms),
        at(tests.last_failed_ms) + &small(tests.last_error.as_deref()),
    ])
}

fn objective_row(objective: &Objective) -> String {
    let tags = objective.tags.iter().map(|(key, pattern)| format!("{key}={pattern}"));
    let parts = [
        ("names", objective.tables.join(", ")),
        ("tags", Vec::from_iter(tags).join(" and ")),
        ("except", objective.exclude.join(", ")),
    ];
    let parts = parts.iter().filter(|(_, text)| !text.is_empty());
    let parts = parts.map(|(what, text)| format!("{what}: {}", escape(text)));
    let (rto_ms_max, rpo_ms_max) = (objective.rto_ms_max, objective.rpo_ms_max);
    row(&[
        escape(&objective.name),
        limits(TableObjective { rto_ms_max, rpo_ms_max }),
        Vec::from_iter(parts).join("<br>"),
    ])
}

fn limits(objective: TableObjective) -> String {
    let limits = [("RTO", objective.rto_ms_max), ("RPO", objective.rpo_ms_max)];
    let stated = limits.into_iter().filter(|(_, ms)| ms.is_some());
    let lines = Vec::from_iter(stated.map(|(name, ms)| format!("{name} {}", time(ms))));
    if lines.is_empty() { ABSENT.to_owned() } else { lines.join("<br>") }
}

fn time(ms: Option<u64>) -> String {
    ms.map_or_else(|| ABSENT.to_owned(), |ms| duration(ms as f64))
}

fn verdict(tone: &str, text: &str) -> String {
    format!("<b class=\"{tone}\">{}</b>", escape(text))
}

fn small(text: Option<&str>) -> String {
    text.map(|text| format!("<small>{}</small>", escape(text))).unwrap_or_default()
}

fn note(text: &str) -> String {
    format!("<p class=\"note\">{}</p>", escape(text))
}

fn or_else(html: String, text: &str) -> String {
    if html.is_empty() { note(text) } else { html }
}

fn link(number: usize) -> String {
    format!("<a href=\"#run-{number}\">{number}</a>")
}

fn links(label: &str, numbers: &[usize]) -> String {
    if numbers.is_empty() {
        return String::new();
    }
    let shown = Vec::from_iter(numbers.iter().copied().take(LINKS_MAX).map(link)).join(", ");
    let more = match numbers.len().saturating_sub(LINKS_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!("<small>{label} no. {shown}{more}</small>")
}

fn list(items: &[String]) -> String {
    let items = Vec::from_iter(items.iter().map(|item| format!("<li>{}</li>", escape(item))));
    if items.is_empty() { String::new() } else { format!("<ul>{}</ul>", items.concat()) }
}

fn terms(terms: &[(&str, &str)]) -> String {
    let terms =
        terms.iter().map(|(name, text)| format!("<dt>{name}</dt><dd>{}</dd>", escape(text)));
    format!("<dl>{}</dl>", Vec::from_iter(terms).concat())
}

/// The cells are HTML.
fn row(cells: &[String]) -> String {
    format!("<tr><td>{}</td></tr>\n", cells.join("</td><td>"))
}

/// Nothing without rows.
fn table(columns: &[Column], rows: String) -> String {
    if rows.is_empty() {
        return rows;
    }
    let mut html = String::from("<div class=\"wide\"><table><thead><tr>");
    for (heading, width) in columns {
        let _ = write!(html, "<th scope=\"col\" style=\"width:{width}%\">{heading}</th>");
    }
    format!("{html}</tr></thead>\n<tbody>\n{rows}</tbody></table></div>")
}

/// The table of the first items, and that of the others for the section `appendix`.
fn split<T>(
    columns: &[Column],
    items: &[T],
    row: fn(&T) -> String,
    appendix: &str,
) -> (String, String) {
    let (first, others) = items.split_at(items.len().min(LEADING_ROWS_MAX));
    let mut leading = table(columns, first.iter().map(row).collect());
    if !others.is_empty() {
        let _ = write!(
            leading,
            "<p class=\"note\">The worst are listed first. <a href=\"#{appendix}\">{} more</a> follow at the end.</p>",
            others.len()
        );
    }
    (leading, table(columns, others.iter().map(row).collect()))
}
