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
//! Tested by running the drill. The check of the lists is tested in `meridian-checker`.

mod load;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;
use meridian_checker::{Anomaly, check_append};

use crate::faults::timeline::{Timeline, TrialLog};
use crate::measure::user_tables::add_user_tables;
use crate::report::{Trial, TrialReport, ms};
use crate::trials::application_tables::ApplicationTables;
use crate::trials::context::TrialContext;
use crate::verify;
use load::{ACCOUNTS, INITIAL_BALANCE, Load, Tally};
pub use load::{History, seed};
use meridian_client::dynamo::Client;

/// Longest wait for the node to serve again.
const NODE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an item may remain locked after the node has returned.
const LOCKED_MS_MAX: f64 = 5_000.0;
/// Longest wait for locked items.
const LOCKED_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of anomalies that a report lists.
const LISTED_MAX: usize = 5;

/// Runs one trial, and appends its transactions to the history of all trials.
pub async fn run(
    context: &TrialContext,
    number: u32,
    history: &mut History,
) -> anyhow::Result<TrialReport> {
    let endpoints = context.cluster()?.region(&context.home)?.endpoints.clone();
    let tables = ApplicationTables::start(context).await?;
    let load =
        Load::start(context, &endpoints, context.trial_seed(number), history.next_element())?;
    context.warm_up(number).await;
    let timeline = Timeline::new(context);
    timeline.play(number, usize::try_from(number)?).await?;
    tables.await_recovery(context, &timeline, std::future::ready(())).await;
    let log = timeline.heal().await?;
    tokio::time::sleep(context.args.cooldown).await;
    let tables = tables.finish(context, &log).await;
    let tally = load.finish(history).await;

    context.progress.step("waiting until all intents are resolved");
    let client = Client::with_timeout(endpoints.first().context("no endpoint")?, NODE_TIMEOUT)?;
    let (total, locked_ms) = read_all(context, &client, log.returned, history).await?;
    context.progress.step("checking the history");
    let mut findings = judge(total, locked_ms, history);
    let comparison = verify::compare(&context.cluster()?, &context.table).await?;
    findings.extend(comparison.differences.iter().take(LISTED_MAX).cloned());
    let equal = comparison.differences.is_empty();
    let mut report = report(&tally, &log, locked_ms, equal, findings);
    add_user_tables(&log, &context.table, &mut report);
    tables.add_to(&mut report);
    if tally.done == 0 {
        report
            .findings
            .push("no transaction was committed, so the history proves nothing".to_owned());
    }
    Ok(report)
}

/// Reads all accounts in one transaction and all lists in another, as soon as no item is locked. Returns the total
/// balance, and the milliseconds for which items were locked after the node's return.
async fn read_all(
    context: &TrialContext,
    client: &Client,
    returned: u64,
    history: &mut History,
) -> anyhow::Result<(Option<u64>, f64)> {
    let deadline = tokio::time::Instant::now() + LOCKED_TIMEOUT;
    loop {
        let total = load::read_total(client, &context.table).await;
        let lists =
            load::read_lists(context.clock, client, &context.table, &load::all_lists()).await;
        let after = ms(context.clock.now().saturating_sub(returned));
        match (total, lists) {
            (Some(total), Some(read)) => {
                history.push(read);
                // No reads were attempted during the cooldown, so that time does not count as locked.
                let waited = after - context.args.cooldown.as_secs_f64() * 1000.0;
                return Ok((Some(total), waited.max(0.0)));
            }
            _ if tokio::time::Instant::now() >= deadline => return Ok((None, after)),
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

fn judge(total: Option<u64>, locked_ms: f64, history: &History) -> Vec<String> {
    let mut findings = Vec::new();
    match total {
        Some(total) if total == ACCOUNTS * INITIAL_BALANCE => {}
        Some(total) => {
            findings.push(format!("the total is {total}, not {}", ACCOUNTS * INITIAL_BALANCE))
        }
        None => findings.push("items were held until the end".to_owned()),
    }
    if locked_ms > LOCKED_MS_MAX {
        findings.push(format!("items were held for {locked_ms:.0} ms after the return"));
    }
    findings.extend(history.wrong_totals().take(LISTED_MAX).map(|total| {
        format!("a read returned the total {total}, not {}", ACCOUNTS * INITIAL_BALANCE)
    }));
    let anomalies = check_append(history.transactions());
    findings.extend(anomalies.iter().take(LISTED_MAX).map(describe));
    if anomalies.len() > LISTED_MAX {
        findings.push(format!("and {} more anomalies", anomalies.len() - LISTED_MAX));
    }
    findings
}

fn describe(anomaly: &Anomaly) -> String {
    match anomaly {
        Anomaly::Cycle(circle) => format!("no serial order: transactions {circle:?} form a cycle"),
        other => format!("{other:?}"),
    }
}

fn report(
    tally: &Tally,
    log: &TrialLog,
    locked_ms: f64,
    regions_equal: bool,
    findings: Vec<String>,
) -> TrialReport {
    let gap = tally.longest_gap(log.began(), log.returned);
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
            ("held_ms".to_owned(), locked_ms),
            ("transactions_done".to_owned(), tally.done as f64),
            ("transactions_cancelled".to_owned(), tally.cancelled as f64),
        ]),
        buckets: Vec::new(),
        marks: log.marks(),
        findings: [log.findings.clone(), findings].concat(),
        ..TrialReport::default()
    }
}
