//! `meridian drill transactions`: nodes fail while transactions are in progress, and then return.
//!
//! Clients transfer money between accounts and append to lists, with several items per transaction,
//! and read both in transactions. The total must stay constant, the lists must show one serial
//! order, and soon after the node returns no item may still be locked. The failing node coordinates
//! its clients' transactions, so some are interrupted between their phases.
//!
//! # Invariants
//!
//! - A history is never truncated, because unknown transactions of earlier trials may still take
//!   effect.
//!
//! Tested by running it; the verdict on lists in `meridian-checker`.

mod load;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;
use meridian_checker::{Anomaly, check_append};

use crate::faults::timeline::{Course, Timeline};
use crate::measure::user_tables::add_user_tables;
use crate::report::{Trial, TrialReport, ms};
use crate::trials::application_tables::ApplicationTables;
use crate::trials::stage::Stage;
use crate::verify;
use load::{ACCOUNTS, EACH, Load, Tally};
pub use load::{History, seed};
use meridian_client::dynamo::Client;

/// Longest wait for the node to serve again.
const NODE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long something may be held after the node is back.
const STUCK_MS_MAX: f64 = 5_000.0;
/// When waiting for what is held is given up.
const STUCK_TIMEOUT: Duration = Duration::from_secs(30);
/// Anomalies that are named.
const NAMED_MAX: usize = 5;

/// Runs one trial; the history of all trials grows.
pub async fn run(stage: &Stage, number: u32, history: &mut History) -> anyhow::Result<TrialReport> {
    let endpoints = stage.cluster()?.region(&stage.home)?.endpoints.clone();
    let tables = ApplicationTables::start(stage).await?;
    let load = Load::start(stage, &endpoints, stage.trial_seed(number), history.next_element())?;
    stage.warm_up(number).await;
    let timeline = Timeline::new(stage);
    timeline.play(number, usize::try_from(number)?).await?;
    tables.await_recovery(stage, &timeline, std::future::ready(())).await;
    let course = timeline.heal().await?;
    tokio::time::sleep(stage.common.cooldown).await;
    let tables = tables.finish(stage, &course);
    let tally = load.finish(history).await;

    stage.progress.step("waiting until all intents are resolved");
    let client = Client::with_timeout(endpoints.first().context("no endpoint")?, NODE_TIMEOUT)?;
    let (total, free_after_ms) = read_all(stage, &client, course.returned, history).await?;
    stage.progress.step("checking the history");
    let mut findings = judge(total, free_after_ms, history);
    let comparison = verify::compare(&stage.cluster()?, &stage.table).await?;
    findings.extend(comparison.differences.iter().take(NAMED_MAX).cloned());
    let equal = comparison.differences.is_empty();
    let mut report = report(&tally, &course, free_after_ms, equal, findings);
    add_user_tables(&course, &stage.table, &mut report);
    (report.tables, report.warnings) = tables;
    Ok(report)
}

/// Reads all accounts and lists, each kind in one transaction, as soon as none is held; gives the
/// total and how long that took after the return, ms.
async fn read_all(
    stage: &Stage,
    client: &Client,
    returned: u64,
    history: &mut History,
) -> anyhow::Result<(Option<u64>, f64)> {
    let deadline = tokio::time::Instant::now() + STUCK_TIMEOUT;
    loop {
        let total = load::read_total(client, &stage.table).await;
        let lists = load::read_lists(stage.clock, client, &stage.table, &load::all_lists()).await;
        let after = ms(stage.clock.now().saturating_sub(returned));
        match (total, lists) {
            (Some(total), Some(read)) => {
                history.push(read);
                // What was watched before the load ended counts as free.
                let waited = after - stage.common.cooldown.as_secs_f64() * 1000.0;
                return Ok((Some(total), waited.max(0.0)));
            }
            _ if tokio::time::Instant::now() >= deadline => return Ok((None, after)),
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

fn judge(total: Option<u64>, free_after_ms: f64, history: &History) -> Vec<String> {
    let mut findings = Vec::new();
    match total {
        Some(total) if total == ACCOUNTS * EACH => {}
        Some(total) => findings.push(format!("the total is {total}, not {}", ACCOUNTS * EACH)),
        None => findings.push("items were held until the end".to_owned()),
    }
    if free_after_ms > STUCK_MS_MAX {
        findings.push(format!("items were held for {free_after_ms:.0} ms after the return"));
    }
    findings.extend(
        history
            .wrong_totals()
            .take(NAMED_MAX)
            .map(|total| format!("a read returned the total {total}, not {}", ACCOUNTS * EACH)),
    );
    let anomalies = check_append(history.transactions());
    findings.extend(anomalies.iter().take(NAMED_MAX).map(told));
    if anomalies.len() > NAMED_MAX {
        findings.push(format!("and {} more anomalies", anomalies.len() - NAMED_MAX));
    }
    findings
}

fn told(anomaly: &Anomaly) -> String {
    match anomaly {
        Anomaly::Circle(circle) => format!("no serial order: transactions {circle:?} form a cycle"),
        other => format!("{other:?}"),
    }
}

fn report(
    tally: &Tally,
    course: &Course,
    free_after_ms: f64,
    regions_equal: bool,
    findings: Vec<String>,
) -> TrialReport {
    let gap = tally.longest_gap(course.began(), course.returned);
    let lost = u64::try_from(findings.len()).unwrap_or(u64::MAX);
    TrialReport {
        trial: Trial {
            rto_ms: Some(ms(gap)),
            rpo_ms: 0.0,
            rpo_writes: 0,
            stranded: 0,
            merged: 0,
            overwritten: 0,
            lost,
            failed: tally.cancelled + tally.failed,
            unknown: tally.unknown,
            gap_ms_max: ms(gap),
            regions_equal,
        },
        measures: BTreeMap::from([
            ("held_ms".to_owned(), free_after_ms),
            ("transactions_done".to_owned(), tally.done as f64),
            ("transactions_cancelled".to_owned(), tally.cancelled as f64),
        ]),
        buckets: Vec::new(),
        marks: course.marks(),
        findings: [course.findings.clone(), findings].concat(),
        ..TrialReport::default()
    }
}
