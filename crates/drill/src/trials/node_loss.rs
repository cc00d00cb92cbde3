//! `meridian drill node-loss`: the node that leads a partition fails and then returns.
//!
//! All clients share a pool of keys and write with and without conditions; the histories of all
//! trials together are checked for linearizability, key by key.
//!
//! Tested by `rehearsal.rs` on a cluster in memory, and by running it; the checks in
//! `meridian-checker`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;

use crate::cluster::admin::{self, PartitionView};
use crate::faults::timeline::{Course, Timeline};
use crate::measure::rpo_rto::{count, longest_gap};
use crate::measure::user_tables::add_user_tables;
use crate::report::{Trial, TrialReport, buckets, ms};
use crate::trials::across_regions::Contenders;
use crate::trials::application_tables::ApplicationTables;
use crate::trials::pool::{self, CONDITIONAL_PERCENT};
use crate::trials::region_trial::partitions_of;
use crate::trials::stage::{POOL_KEYS, Stage};
use crate::verify;
use crate::workload::items;
use crate::workload::load::{Mix, eventually, retry};
use crate::workload::record::{Asked, Fate, Key, Nanos, Record};
use crate::workload::succession::Succession;
use meridian_client::dynamo::Client;

/// Longest wait for every partition to have a leader.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Findings of one kind that are named.
const NAMED_MAX: usize = 5;

/// Gives every key of the pool a first content, as calls of the history.
pub async fn seed_pool(stage: &mut Stage) -> anyhow::Result<()> {
    let client = Client::with_timeout(&stage.cluster()?.router, Duration::from_secs(5))?;
    let seeder = stage.load.clients;
    for key in (0..POOL_KEYS).map(Key::Pool) {
        let put = async || {
            let new = stage.writers.next(seeder);
            let call = items::Call { table: &stage.table, key, item_bytes: stage.load.item_bytes };
            let (started, asked) = (stage.clock.now(), Asked::Put(new));
            let (fate, seen, _) = items::perform(&client, &call, asked).await;
            let (client, intended, ended) = (seeder, started, stage.clock.now());
            let record =
                Record { client, key, asked, fate, seen, intended, started, ended, region: None };
            stage.history.push(record);
            anyhow::ensure!(fate == Fate::Ok, "cannot write key {key} before the load: {fate:?}");
            stage.writers.note(key, Some(new));
            Ok(())
        };
        retry(LEADER_TIMEOUT, put).await?;
    }
    Ok(())
}

/// Runs one trial on the partition whose turn it is.
pub async fn run(stage: &mut Stage, number: u32) -> anyhow::Result<TrialReport> {
    let home = &stage.home.clone();
    let target = target(stage, home, number).await?;
    let mut of_key = partitions_of(stage, home).await?;
    // The keys of a calibration get no load, and must not count towards a partition's share.
    of_key.retain(|key, _| matches!(key, Key::Pool(_)));
    let mix = Mix::Pool { keys: POOL_KEYS, conditional_percent: CONDITIONAL_PERCENT };
    let tables = ApplicationTables::start(stage).await?;
    let load = stage.start_load(mix, number).await?;
    let contenders = Contenders::start(stage, number).await?;
    stage.warm_up(number).await;
    stage.ensure_carried(&load).await?;
    // The leader may have changed while the load warmed up.
    let leader = leader_now(stage, home, &target).await.or(target.leader);
    let mut nodes = stage.survey.nodes.iter().filter(|at| at.region == *home);
    let turn =
        nodes.position(|at| Some(at.node) == leader).context("the partition has no leader")?;
    let succession = match stage.scenario.has_clock_fault() {
        true => Some(Succession::start(&stage.cluster()?, &stage.table, number)?),
        false => None,
    };
    let timeline = Timeline::new(stage);
    timeline.play(number, turn).await?;
    let mine = |record: &Record| of_key.get(&record.key) == Some(&target.partition);
    let rule = stage.rule(share(&of_key, target.partition));
    let own = timeline.await_recovery(|| load.records().into_iter().filter(mine).collect(), &rule);
    tables.await_recovery(stage, &timeline, own).await;
    let course = timeline.heal().await?;
    tokio::time::sleep(stage.common.cooldown).await;
    let tables = tables.finish(stage, &course);
    let (records, contended) = tokio::join!(load.finish(), contenders.finish());
    stage.history.extend(contended.into_iter().flat_map(|contended| contended.calls));
    stage.progress.step("checking the history");
    // Nothing is written any more when the regions are compared.
    let found = succession.map(Succession::finish).unwrap_or_default();
    let mut report = conclude(stage, records, &course, (&of_key, target.partition)).await?;
    report.findings.extend(found);
    add_user_tables(&course, &stage.table, &mut report);
    (report.tables, report.warnings) = tables;
    Ok(report)
}

/// The partition whose turn it is; all partitions have leaders by then.
async fn target(stage: &Stage, home: &str, number: u32) -> anyhow::Result<PartitionView> {
    let cluster = stage.cluster()?;
    let mut found = Vec::new();
    let led = eventually(LEADER_TIMEOUT, async || {
        found = admin::partitions(&cluster, home, &stage.table).await.unwrap_or_default();
        !found.is_empty() && found.iter().all(|partition| partition.leader.is_some())
    })
    .await;
    anyhow::ensure!(led, "not every partition had a leader within {LEADER_TIMEOUT:?}");
    let turn = usize::try_from(number)? % found.len();
    Ok(found.swap_remove(turn))
}

async fn leader_now(stage: &Stage, home: &str, target: &PartitionView) -> Option<u64> {
    let cluster = stage.cluster().ok()?;
    let partitions = admin::partitions(&cluster, home, &stage.table).await.ok()?;
    partitions.into_iter().find(|one| one.partition == target.partition)?.leader
}

/// The share of the load that a partition should get, with some slack for the draw of the keys.
fn share(of_key: &BTreeMap<Key, u64>, partition: u64) -> f64 {
    let held = of_key.values().filter(|one| **one == partition).count();
    0.8 * held as f64 / f64::from(POOL_KEYS)
}

async fn conclude(
    stage: &mut Stage,
    records: Vec<Record>,
    course: &Course,
    (of_key, partition): (&BTreeMap<Key, u64>, u64),
) -> anyhow::Result<TrialReport> {
    let hit: Vec<Record> =
        records.iter().filter(|one| of_key.get(&one.key) == Some(&partition)).copied().collect();
    let writes = |one: &Record| one.write().map(|_| 0);
    let span = (course.began(), course.returning);
    let rto = course.rto(&hit, course.returning, &stage.rule(share(of_key, partition)));
    let write_gap = longest_gap(&hit, span, writes);
    let gap = longest_gap(&records, span, |one| Some(one.client)).max(longest_gap(
        &records,
        span,
        |one| of_key.get(&one.key).copied(),
    ));
    let chart = buckets(&records, &[], course.began());
    let (failed, unknown) = (Fate::Failed, Fate::Unknown);
    let failed = count(&records, failed, (0, Nanos::MAX));
    let unknown = count(&records, unknown, (0, Nanos::MAX));
    stage.history.extend(records);
    let mut findings = course.findings.clone();
    let lost = pool::judge(stage, POOL_KEYS, &mut findings).await?;
    let comparison = verify::compare(&stage.cluster()?, &stage.table).await?;
    findings.extend(comparison.differences.iter().take(NAMED_MAX).cloned());
    Ok(TrialReport {
        trial: Trial {
            rto_ms: rto.map(ms),
            rpo_ms: 0.0,
            rpo_writes: lost,
            stranded: 0,
            merged: 0,
            overwritten: 0,
            lost,
            failed,
            unknown,
            gap_ms_max: ms(gap),
            regions_equal: comparison.differences.is_empty(),
        },
        measures: BTreeMap::from([
            ("partition_write_gap_ms".to_owned(), ms(write_gap)),
            ("return_ms".to_owned(), ms(course.returned - course.returning)),
            ("index_entries".to_owned(), comparison.entries as f64),
        ]),
        buckets: chart,
        marks: course.marks(),
        findings,
        ..TrialReport::default()
    })
}
