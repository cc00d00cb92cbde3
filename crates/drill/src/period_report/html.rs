//! The summary as one HTML file: the verdict of each table, the trend, and then the evidence.
//!
//! # Invariants
//!
//! - Text from the cluster or from a file reaches the page only through `escape`.
//! - Only a table that is protected now is shown in green.
//! - The page has no script, and its content security policy lets it load nothing.
//! - Nothing is folded, because folded rows are not printed. Long lists continue in an appendix.
//!
//! Tested by `period_report/tests`, and in Chromium by `tests/console/test_period_report.py`.

use std::fmt::Write as _;

use meridian_admin::types::{
    Figure, Objective, Run, TableAssessment, TableCondition, TableObjective,
};

use super::cells::{
    ABSENT, limits, milliseconds, missed_only_run_limits, run_rpo, time, worst_rpo, worst_rto,
};
use super::files::ID_PREFIX;
use super::observations::{is_down, value_of};
use super::outages::{Outage, OutageTable};
use super::summary::{Summary, TestSummary, Verdict};
use super::tables::{TableSummary, TableVerdict};
use super::{date_time, trend};
use crate::report::chart::{STYLE as CHART_STYLE, escape};
use crate::report::count_of;
use crate::report::markup::{NEXT_STEP, list, open_card_table, prose};

const REPORT_STYLE: &str = include_str!("../report/report.css");
const STYLE: &str = include_str!("page.css");
/// The number of rows of a list that are shown in its section. Further rows go to an appendix.
const LEADING_ROWS_MAX: usize = 40;
/// The runs that one cell names.
const LINKS_MAX: usize = 6;

/// A heading, and the width of its column in percent.
type Column = (&'static str, u8);

const TABLE_COLUMNS: &[Column] = &[
    ("Table", 20),
    ("Verdict", 17),
    ("Objective", 13),
    ("Worst RTO", 10),
    ("Worst RPO", 10),
    ("RTO trend", 9),
    ("Events", 21),
];
const CONDITION_COLUMNS: &[Column] =
    &[("Table", 20), ("Condition", 14), ("Copies", 22), ("Risk and next step", 44)];
const RUN_COLUMNS: &[Column] = &[
    ("No.", 6),
    ("Began (UTC)", 13),
    ("Run", 22),
    ("Verdict", 14),
    ("RTO", 9),
    ("RPO, at most", 9),
    ("Details", 27),
];
const RECORD_COLUMNS: &[Column] = &[
    ("No.", 6),
    ("Region", 16),
    ("Began (UTC)", 13),
    ("Marked Lost", 13),
    ("Failed back", 13),
    ("Verdict", 14),
    ("Cause", 25),
];
const EFFECT_COLUMNS: &[Column] = &[
    ("Record", 9),
    ("Table", 23),
    ("RTO", 18),
    ("Stranded writes", 18),
    ("RPO", 18),
    ("Objective", 14),
];
const TEST_COLUMNS: &[Column] = &[
    ("Table", 24),
    ("Tests", 14),
    ("Last pass (UTC)", 20),
    ("Longest restore", 12),
    ("Last failure (UTC)", 30),
];
const OBJECTIVE_COLUMNS: &[Column] = &[("Name", 24), ("Limits", 16), ("Selects", 60)];

const DEFINITIONS: [(&str, &str); 12] = [
    ("RTO", "How long a table accepted no writes, as a client measured it."),
    ("RPO", "The time spanned by the acknowledged writes that the surviving regions lacked."),
    ("figures of a run", "They are upper bounds, because a run observes its tables at intervals."),
    (
        "stranded writes",
        "The acknowledged writes that only the absent region had. They are counted when it returns.",
    ),
    (
        "met",
        "The table lost a region in a drill or an outage, and stayed within its objective. No event missed the objective or left it undecided, and no evidence is missing.",
    ),
    (
        "missed",
        "In at least one event, the table missed its present objective or the limits of a run.",
    ),
    (
        "not measured",
        "The table has an objective, but the evidence does not decide it. An evacuation, a fault of a link or a node, and the loss of a region without a copy of the table cannot meet an objective.",
    ),
    ("unavailable", "The table stayed down during an event, but missed no objective."),
    (
        "had no traffic",
        "The routers reported that no table with a copy in the region had requests during the outage. It neither meets nor misses an objective.",
    ),
    ("skipped", "The drill did not begin, and changed nothing."),
    (
        "undone",
        "The drill was killed or cancelled, or lost its lease, and its changes had to be undone. It counts as failed.",
    ),
    (
        "incomplete",
        "Nothing failed or was missed, but no run or outage passed, a table was not measured, or evidence is missing.",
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
    let mut assessments =
        Vec::from_iter(summary.tables.iter().filter_map(|it| it.assessment.as_ref()));
    assessments.sort_by_key(|assessment| assessment.condition == TableCondition::Protected);
    let (conditions, more_conditions) =
        split(CONDITION_COLUMNS, &assessments, |it| condition_row(it), "more-conditions");
    let (effects, more_effects) =
        split(EFFECT_COLUMNS, &effect_rows(summary), String::clone, "more-effects");
    let records = |list: &[Outage]| table(RECORD_COLUMNS, list.iter().map(record_row).collect());
    let objectives = summary.objectives.iter().map(objective_row).collect();

    section("tables", "Verdict per table", html_or_note(tables, "The cluster has no tables."));
    section("conditions", "Present condition of the tables", conditions);
    section("notes", "Notes", list(&summary.notes));
    section("trend", "Trend", trend::charts(summary));
    let runs = html_or_note(table(RUN_COLUMNS, runs), "No run is recorded for this period.");
    section("runs", "Drills and observed outages", runs);
    let outages = html_or_note(records(&summary.outages), "None is recorded for this period.");
    section("outages", "Outages that the cluster recorded", outages);
    section("planned-moves", "Planned moves", records(&summary.planned_moves));
    section("drill-outages", "Outages that drills caused", records(&summary.drill_outages));
    section("effects", "Effect on the tables that had traffic", effects);
    section("tests", "Restore tests", html_or_note(tests, "None is recorded for this period."));
    let advice = "None is stored. Set one with `meridian protect TABLE --rto 10s --rpo 2s`.";
    section(
        "objectives",
        "Present objectives",
        html_or_note(table(OBJECTIVE_COLUMNS, objectives), advice),
    );
    section("definitions", "Definitions", definition_list(&DEFINITIONS));
    section("more-tables", "Verdict per table, continued", more_tables);
    section("more-conditions", "Present condition of the tables, continued", more_conditions);
    section("more-effects", "Effect on the tables, continued", more_effects);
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
        cluster.feature_level
    );
    let period = summary.describe_period();
    let name = format!("{id} ({})", cluster.regions.join(", "));
    let created =
        format!("{} UTC by meridian {}", date_time(summary.created_ms), summary.created_by);
    let facts = definition_list(&[
        ("Cluster", name.as_str()),
        ("Version", version.as_str()),
        ("Period", period.as_str()),
        ("Created", created.as_str()),
    ]);
    let tone = match summary.verdict {
        Verdict::Passed if summary.is_green() => "good",
        Verdict::Passed | Verdict::Incomplete => "doubtful",
        Verdict::Failed | Verdict::ObjectiveMissed => "bad",
    };
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>Meridian recovery report of cluster {id}: {label}</title>\n\
         <style>\n{CHART_STYLE}{REPORT_STYLE}{STYLE}</style>\n</head>\n<body>\n\
         <h1>Meridian recovery report</h1>\n\
         <header class=\"{tone}\"><strong>{label}</strong><p>{statement}</p>{gaps}</header>\n{facts}\n",
        id = escape(id),
        label = summary.verdict.label(),
        statement = escape(&summary.statement()),
        gaps = list(&summary.gaps),
    )
}

fn table_row(table: &TableSummary) -> String {
    let condition = table.assessment.as_ref().map(|assessment| &assessment.condition);
    let is_protected = condition == Some(&TableCondition::Protected);
    let tone = match table.verdict {
        TableVerdict::Missed | TableVerdict::Unavailable => "bad",
        TableVerdict::Met if is_protected => "good",
        TableVerdict::Met | TableVerdict::NotMeasured => "doubtful",
        TableVerdict::NoObjective => "note",
    };
    let mut verdict = verdict_badge(tone, table.verdict.label());
    verdict += &small(missed_only_run_limits(table).then_some("the limits of a run"));
    if !is_protected {
        let condition = condition.map_or("not assessed", TableCondition::as_str);
        verdict += &small(Some(&format!("now {}", condition.replace('_', " "))));
    }
    let history = &table.history;
    let mut events = match history.measured {
        0 => "none".to_owned(),
        measured => format!(
            "{measured}, affected in {}, lost a region in {}",
            history.affected, history.region_losses
        ),
    };
    events += &links("missed in", "run", &history.missed_in);
    events += &links("missed in", "record", &history.missed_in_records);
    events += &links("down in", "run", &history.down_in);
    events += &links("down in", "record", &history.down_in_records);
    events += &small(history.note.as_deref().filter(|_| table.verdict != TableVerdict::Met));
    row(&[
        escape(&table.table),
        verdict,
        limits(table.objective, "<br>"),
        worst_rto(table),
        worst_rpo(table),
        trend::sparkline(&history.recent_rto_ms),
        events,
    ])
}

fn condition_row(assessment: &TableAssessment) -> String {
    let tone = match assessment.condition {
        TableCondition::Protected => "good",
        TableCondition::Down => "bad",
        _ => "doubtful",
    };
    let copies = assessment.copies.iter();
    let copies = copies.map(|copy| escape(&format!("{} ({})", copy.region, copy.condition)));
    let served = format!("served in {}", assessment.served_in.join(", "));
    let protections = format!("Protected by: {}", assessment.protections.join("; "));
    let next_step = assessment.next_step.as_ref().map(|step| format!("{NEXT_STEP}{step}"));
    row(&[
        escape(&assessment.table),
        verdict_badge(tone, &assessment.condition.as_str().replace('_', " ")),
        Vec::from_iter(copies).join("<br>")
            + &small((!assessment.served_in.is_empty()).then_some(served.as_str())),
        escape(assessment.risk.as_deref().unwrap_or(ABSENT))
            + &small((!assessment.protections.is_empty()).then_some(protections.as_str()))
            + &small(next_step.as_deref()),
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
    let missed = run.tables.iter().filter(|table| table.is_met == Some(false)).count();
    let down = run.tables.iter().filter(|table| is_down(table)).count();
    let tables = (run.tables.len() as u64).saturating_add(run.tables_omitted);
    let mut counts = vec![count_of(tables, "table")];
    for (count, what) in
        [(missed as u64, "missed"), (down as u64, "down"), (run.tables_omitted, "not kept")]
    {
        counts.extend((count > 0).then(|| format!("{count} {what}")));
    }
    let counts = counts.join(", ");
    let details = [
        prose(run.reason.as_deref().unwrap_or_default()),
        small((tables > 0).then_some(counts.as_str())),
        small(run.id.strip_prefix(ID_PREFIX).map(|file| format!("from {file}")).as_deref()),
    ];
    row(&[
        format!("<span id=\"run-{number}\">{number}</span>"),
        date_time(run.began_ms).replace(' ', "<br>"),
        escape(&run.scenario) + &small(Some(facts.as_str())),
        verdict_badge(trend::run_style(run).0, &run.verdict.as_str().replace('_', " ")),
        time(run.rto_ms),
        run_rpo(run),
        details.concat(),
    ])
}

fn record_row(outage: &Outage) -> String {
    let moment = |ms: u64| date_time(ms).replace(' ', "<br>");
    let number = outage.number;
    let mut verdict = match outage.verdict {
        Some(verdict) => verdict_badge(trend::outage_style(verdict).0, verdict.label()),
        None => ABSENT.to_owned(),
    };
    verdict += &links("see", "run", outage.run.as_slice());
    let drill = outage.drill.as_ref().map(|id| format!("caused by {id}"));
    row(&[
        format!("<span id=\"record-{number}\">{number}</span>"),
        escape(&outage.region) + &small(Some(&outage.kind.as_str().replace('_', " "))),
        moment(outage.began_ms),
        outage.lost_ms.map_or_else(|| "no".to_owned(), moment),
        outage.returned_ms.map_or_else(|| verdict_badge("bad", "has not returned"), moment),
        verdict,
        prose(&outage.cause)
            + &small(drill.as_deref())
            + &small(outage.incomplete_reason.as_deref()),
    ])
}

/// A row for each table of each record. The real outages come first.
fn effect_rows(summary: &Summary) -> Vec<String> {
    let mut rows = Vec::new();
    for outage in summary.outages.iter().chain(&summary.planned_moves).chain(&summary.drill_outages)
    {
        rows.extend(outage.tables.iter().map(|table| effect_row(outage.number, table)));
    }
    rows
}

fn effect_row(record: usize, table: &OutageTable) -> String {
    let failed = table.failed_requests.lower_bound();
    let failed = (failed > 0).then(|| {
        format!("failed requests: {}", table.failed_requests.describe(|count| count.to_string()))
    });
    let failback = &table.failback_interruption_ms;
    let failback = (value_of(failback) > Some(0))
        .then(|| format!("in the failback: {}", failback.describe(milliseconds)));
    row(&[
        link("record", record),
        escape(&table.table) + &small(table.lost_copy.then_some("lost a copy")),
        figure(&table.rto_ms, milliseconds)
            + &small(failed.as_deref())
            + &small(failback.as_deref()),
        figure(&table.stranded, |count| count.to_string()),
        figure(&table.rpo_ms, milliseconds),
        match table.is_met {
            Some(true) => "met".to_owned(),
            Some(false) => verdict_badge("bad", "missed"),
            None => ABSENT.to_owned(),
        },
    ])
}

fn test_row(tests: &TestSummary) -> String {
    let mut counts = Vec::new();
    for (count, tone, what) in [(tests.failed, "bad", "failed"), (tests.passed, "good", "passed")] {
        counts.extend((count > 0).then(|| verdict_badge(tone, &format!("{count} {what}"))));
    }
    let format_time = |ms: Option<u64>| ms.map_or_else(|| ABSENT.to_owned(), date_time);
    row(&[
        escape(&tests.table) + &small(Some(tests.region.as_str())),
        counts.join("<br>"),
        format_time(tests.last_passed_ms),
        time(tests.longest_restore_ms),
        format_time(tests.last_failed_ms) + &small(tests.last_error.as_deref()),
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

    row(&[
        escape(&objective.name),
        limits(
            TableObjective { rto_ms_max: objective.rto_ms_max, rpo_ms_max: objective.rpo_ms_max },
            "<br>",
        ),
        Vec::from_iter(parts).join("<br>"),
    ])
}

/// A figure, with the reason why it has no value below it.
fn figure(figure: &Figure, format: fn(u64) -> String) -> String {
    match figure {
        Figure::Unbounded { reason } => "unbounded".to_owned() + &small(Some(reason.as_str())),
        Figure::Unknown { reason } => "unknown".to_owned() + &small(Some(reason.as_str())),
        known => known.describe(format),
    }
}

fn verdict_badge(tone: &str, text: &str) -> String {
    format!("<b class=\"{tone}\">{}</b>", escape(text))
}

fn small(text: Option<&str>) -> String {
    text.map(|text| format!("<small>{}</small>", prose(text))).unwrap_or_default()
}

fn note(text: &str) -> String {
    format!("<p class=\"note\">{}</p>", prose(text))
}

fn html_or_note(html: String, text: &str) -> String {
    if html.is_empty() { note(text) } else { html }
}

/// `kind` is `run` or `record`.
fn link(kind: &str, number: usize) -> String {
    format!("<a href=\"#{kind}-{number}\">{number}</a>")
}

fn links(label: &str, kind: &str, numbers: &[usize]) -> String {
    if numbers.is_empty() {
        return String::new();
    }
    let shown = numbers.iter().take(LINKS_MAX).map(|number| link(kind, *number));
    let shown = Vec::from_iter(shown).join(", ");
    let more = match numbers.len().saturating_sub(LINKS_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!("<small>{label} {kind} {shown}{more}</small>")
}

fn definition_list(terms: &[(&str, &str)]) -> String {
    let terms =
        terms.iter().map(|(name, text)| format!("<dt>{name}</dt><dd>{}</dd>", escape(text)));
    format!("<dl>{}</dl>", Vec::from_iter(terms).concat())
}

/// The cells are HTML.
fn row(cells: &[String]) -> String {
    format!("<tr><td>{}</td></tr>\n", cells.join("</td><td>"))
}

/// Returns an empty string if there are no rows.
fn table(columns: &[Column], rows: String) -> String {
    if rows.is_empty() {
        return rows;
    }
    let start = open_card_table(columns.iter().map(|column| column.0));
    let mut html = format!("<div class=\"wide\">{start}<thead><tr>");
    for (heading, width) in columns {
        let _ = write!(html, "<th scope=\"col\" style=\"width:{width}%\">{heading}</th>");
    }
    format!("{html}</tr></thead>\n<tbody>\n{rows}</tbody></table></div>")
}

/// Returns a table of the first items, and a table of the remaining items for the section `appendix`.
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
            "<p class=\"note\">The most important are listed first. <a href=\"#{appendix}\">{} more</a> follow at the end.</p>",
            others.len()
        );
    }
    (leading, table(columns, others.iter().map(row).collect()))
}
