//! The end of a drill's output: its results and its verdict, or the outcome of a dry run.

use std::process::ExitCode;

use meridian_client::readable::{COLUMNS_MAX, Tone, wrap};
use serde_json::json;

use super::ReportTarget;
use crate::cli::args::Output;
use crate::cli::output::print_result;
use crate::cli::page::Page;
use crate::cli::progress::print_message;
use crate::report::{Detail, Ending, Report, history};

/// Writes and prints the report, and returns the exit status.
pub fn results(report: &Report, target: &ReportTarget, output: Output) -> anyhow::Result<ExitCode> {
    let written = report.write(&target.directory);
    let kept = written.is_ok().then(|| history::copy_to_history(&target.directory));
    if let Ending::Error(error) = &report.ending {
        // Without a trial, the error is the whole result.
        if report.trials.is_empty() {
            return Err(refusal(error, output));
        }
        if output == Output::Json || written.is_err() {
            print_message(output, Tone::Bad, "error: ", error);
        }
    }
    written?;
    // The verdict is unaffected, because the report itself has been written.
    if let Some(Err(error)) = kept {
        print_message(output, Tone::Warning, "warning: ", &format!("{error:#}"));
    }
    let detail = if target.mode.details { Detail::Full } else { Detail::Summary };
    let page = report.text(detail, Some(&target.directory.join("report.html")));
    print_result(output, &report.json(), |_| format!("\n{}", page.render_for_stdout()));
    Ok(report.verdict().exit_code())
}

/// Says whether the drill could run. If not, the exit status is the one that the drill would have had.
pub fn dry_run(report: &Report, output: Output) -> anyhow::Result<ExitCode> {
    let mut page = Page::default();
    let mut json = json!({
        "dry_run": true,
        "cluster": report.cluster,
        "scenario": report.scenario,
        "plan": report.plan,
        "warnings": report.warnings,
        "error": null,
    });
    let mut status = report.verdict().exit_code();
    match &report.ending {
        Ending::Completed => {
            page.verdict(
                Tone::Good,
                "The drill can run. This was a dry run, so nothing was changed.",
            );
            status = ExitCode::SUCCESS;
        }
        Ending::Error(error) => return Err(refusal(error, output)),
        Ending::Aborted(reason) | Ending::Skipped(reason) => {
            page.verdict(Tone::Warning, &format!("The drill would not begin: {reason}"));
            json["error"] = json!(reason);
        }
        Ending::Interrupted => {
            page.verdict(Tone::Warning, "The dry run was interrupted.");
            json["error"] = json!("interrupted");
        }
    }
    print_result(output, &json, |_| format!("\n{}", page.render_for_stdout()));
    Ok(status)
}

/// The error of a drill without results. As text, its lines fit beside the prefix that `main` adds.
fn refusal(error: &str, output: Output) -> anyhow::Error {
    if output == Output::Json {
        return anyhow::anyhow!("{error}");
    }
    let indent = " ".repeat("error: ".len());
    let lines = error.lines().flat_map(|line| {
        // The parser of a scenario file points at a column of the preceding line.
        let fits = line.chars().count() + indent.len() <= COLUMNS_MAX;
        if fits { vec![line.to_owned()] } else { wrap(line, COLUMNS_MAX - indent.len()) }
    });
    anyhow::anyhow!("{}", Vec::from_iter(lines).join(&format!("\n{indent}")))
}
