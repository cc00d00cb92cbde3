//! The report as JUnit XML: one test case for the run, one for each trial, objective and judged table.
//!
//! The document has a failure or an error exactly if the verdict is not `Passed`.

use std::fmt::Write as _;

use super::chart::escape;
use super::{Detail, Report};

/// A test case that did not pass: `failure` or `error`, its type, and its message.
type Problem = (&'static str, &'static str, String);

pub(super) fn document(report: &Report) -> String {
    let verdict = report.verdict();
    let ending = report.ending_problem().map(|text| ("error", verdict.name(), text));
    let mut cases: Vec<(String, Option<Problem>)> = vec![("run completed".to_owned(), ending)];
    for (number, trial) in (1..).zip(&report.trials) {
        let problems = trial.failure_reasons();
        let problem = (!problems.is_empty()).then(|| ("failure", "failed", problems.join("; ")));
        cases.push((format!("trial {number}"), problem));
    }
    for check in report.checks().iter().filter(|_| !report.trials.is_empty()) {
        let problem = check.miss().map(|text| ("failure", "objective_missed", text));
        if problem.is_none() && check.met.is_none() {
            continue;
        }
        cases.push((format!("objective {}", check.name), problem));
    }
    for table in report.worst_tables() {
        let problem =
            report.unmet_objective(&table).map(|text| ("failure", "objective_missed", text));
        if problem.is_none() && table.result.is_met.is_none() {
            continue;
        }
        cases.push((format!("table {}", escape(&table.result.table)), problem));
    }
    let count = |element| cases.iter().flat_map(|case| &case.1).filter(|p| p.0 == element).count();
    let tests = cases.len();
    let failures = count("failure");
    let errors = count("error");
    let totals = format!("tests=\"{tests}\" failures=\"{failures}\" errors=\"{errors}\"");
    let suite = escape(&report.title());
    let mut xml = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites name=\"meridian\" {totals}>\n\
         <testsuite name=\"{suite}\" {totals} timestamp=\"{}\">\n<properties>\n\
         <property name=\"verdict\" value=\"{}\"/>\n<property name=\"exit_status\" value=\"{}\"/>\n\
         </properties>\n",
        escape(report.environment.date.trim_end_matches('Z')),
        verdict.name(),
        verdict.exit_status(),
    );
    for (name, problem) in &cases {
        let _ = write!(xml, "<testcase classname=\"{suite}\" name=\"{name}\">");
        if let Some((element, kind, text)) = problem {
            let text = escape(text);
            let _ = write!(xml, "<{element} type=\"{kind}\" message=\"{text}\">{text}</{element}>");
        }
        xml.push_str("</testcase>\n");
    }
    let mut lines = vec![report.statement()];
    lines.extend(report.cluster.as_ref().map(ToString::to_string));
    lines.extend(report.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.push(report.text(Detail::Full, None).render(false));
    let text = escape(&lines.join("\n"));
    xml + &format!("<system-out>{text}</system-out>\n</testsuite>\n</testsuites>\n")
}
