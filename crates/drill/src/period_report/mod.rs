//! `meridian report`: one page about the drills, outages, restore tests and objectives of a period.
//!
//! `cluster` and `files` collect the `evidence`. `events` groups it, and `observations` turns each event into figures.
//! `tables`, `outages` and `summary` judge them, and `html`, `trend` and `text` show the result.
//!
//! # Invariants
//!
//! - It changes nothing in the cluster, and replaces no file that another command wrote.
//! - What could not be read, or was dropped from a bounded history, is named in the report.
//!
//! Tested by `period_report/tests` without a cluster, and by `tests/console/test_period_report.py`.

mod cells;
mod cluster;
mod events;
mod evidence;
mod files;
mod html;
mod observations;
mod outages;
mod summary;
mod tables;
#[cfg(test)]
mod tests;
mod text;
mod trend;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use clap::Args;
use meridian_client::cluster_file::Cluster;
use meridian_client::operator_key;
use meridian_client::readable::Tone;
use meridian_control::time::iso_label;
use serde_json::json;

use crate::cli::args::{GlobalOptions, Output};
use crate::cli::progress::print_message;
use crate::cli::times::{parse_end_time_ms, parse_time_ms};
use crate::report::history::{REPORT_FILE, parse_report, read_report};
use evidence::Period;
use summary::Summary;

/// The field `kind` of `report.json`, which distinguishes the file from the report of a drill or an outage.
const KIND: &str = "period_report";
const PAGE_FILE: &str = "report.html";

/// Arguments of `meridian report`.
#[derive(Debug, Clone, Args)]
pub struct ReportArgs {
    /// The start of the period: a date in UTC such as 2027-01-01, an RFC 3339 time, or an age such as 90d
    /// [default: everything that is recorded].
    #[arg(long, value_name = "TIME", value_parser = period_start)]
    pub from: Option<u64>,
    /// The end of the period; a date includes that day [default: now].
    #[arg(long, value_name = "TIME", value_parser = period_end)]
    pub until: Option<u64>,
    /// Where `report.html` and `report.json` are written.
    #[arg(long, value_name = "DIR", default_value = "recovery-report")]
    pub report: PathBuf,
    /// Also count the reports that drills or monitors of any release wrote into this directory; may be repeated.
    #[arg(long, value_name = "DIR")]
    pub include: Vec<PathBuf>,
    /// Exit with status 1 if a run or a restore test failed, 3 if an objective was missed, and 4 if evidence is
    /// missing.
    #[arg(long)]
    pub check: bool,
    /// The file that contains the cluster secret [default: $MERIDIAN_ADMIN_SECRET_FILE].
    #[arg(long, value_name = "FILE")]
    pub cluster_secret_file: Option<PathBuf>,
    /// Authenticate with an access key instead, as printed by `admin key add --output json`. It needs the
    /// permission `read`.
    #[arg(long, value_name = "FILE", conflicts_with = "cluster_secret_file")]
    pub access_key_file: Option<PathBuf>,
}

fn period_start(text: &str) -> Result<u64, String> {
    parse_time_ms(period_bound(text)?)
}

fn period_end(text: &str) -> Result<u64, String> {
    parse_end_time_ms(period_bound(text)?)
}

/// Here `0` is an age, and a year or a date without dashes must not be taken for seconds since 1970.
fn period_bound(text: &str) -> Result<&str, String> {
    match text {
        "0" => Ok("now"),
        _ if text.len() <= "20270101".len() && text.parse::<u64>().is_ok() => {
            Err("write a date such as 2027-01-01, or an age such as 90d".to_owned())
        }
        _ => Ok(text),
    }
}

fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// `2027-01-01 07:30:00`, in UTC.
fn date_time(ms: u64) -> String {
    iso_label(ms).split('.').next().unwrap_or_default().replace('T', " ")
}

/// Writes the report. Without `--check`, the exit status indicates only whether the report was written.
pub async fn run(args: ReportArgs, globals: GlobalOptions) -> anyhow::Result<ExitCode> {
    let file = globals.cluster.context("report needs --cluster FILE or MERIDIAN_CLUSTER")?;
    let period = Period { from_ms: args.from, until_ms: args.until };
    let now_ms = unix_ms(SystemTime::now());
    ensure!(
        period.from_ms.unwrap_or(0) <= period.until_ms.unwrap_or(now_ms),
        "the period is empty, because --from is later than its end"
    );
    check_directory(&args.report)?;
    operator_key::install(args.access_key_file.as_deref())?;
    let known = Cluster::read_validated(&file, args.cluster_secret_file.as_deref())?;
    let mut evidence = cluster::collect(&known, period).await?;
    files::include(&args.include, period, &mut evidence)?;
    let summary = Summary::new(evidence, period, now_ms);
    write(&summary, &args.report)
        .with_context(|| format!("cannot write the report to {}", args.report.display()))?;

    // The text lists the gaps itself.
    let gaps = summary.gaps.iter().filter(|_| globals.output == Output::Json);
    for warning in gaps.chain(&summary.notes) {
        print_message(globals.output, Tone::Warning, "warning: ", warning);
    }
    let verdict = summary.verdict;
    let html_file = args.report.join(PAGE_FILE);
    let page = html_file.display().to_string();
    let json = json!({"verdict": verdict, "is_green": summary.is_green(), "statement": summary.statement(), "page": page});
    text::page(&summary, &file, &html_file).print(globals.output, &json);
    Ok(ExitCode::from(if args.check { verdict.exit_status() } else { 0 }))
}

fn check_directory(directory: &Path) -> anyhow::Result<()> {
    let content = read_report(&directory.join(REPORT_FILE)).unwrap_or_default();
    let earlier = parse_report(&content).unwrap_or_default();
    let is_used = [REPORT_FILE, PAGE_FILE].iter().any(|name| directory.join(name).exists());
    ensure!(
        !is_used || earlier["kind"] == KIND,
        "{} has a report that `meridian report` did not write; name another directory with --report. To count \
         the report of a drill or a monitor, give its directory with --include",
        directory.display()
    );
    Ok(())
}

/// Writes the report. The JSON file comes first, because it marks the directory as the output of this command.
fn write(summary: &Summary, directory: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(directory)?;
    let json = serde_json::to_string_pretty(summary)? + "\n";
    for (name, text) in [(REPORT_FILE, json), (PAGE_FILE, html::page(summary))] {
        let partial = directory.join(format!(".{name}.partial"));
        std::fs::write(&partial, text)?;
        std::fs::rename(&partial, directory.join(name))?;
    }
    Ok(())
}
