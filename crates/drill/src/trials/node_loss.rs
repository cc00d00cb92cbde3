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
use crate::faults::timeline::{Timeline, TrialLog};
use crate::measure::rpo_rto::{count, longest_gap};
use crate::measure::user_tables::add_user_tables;
use crate::report::{Trial, TrialReport, buckets, ms};
use crate::trials::across_regions::CrossRegionClients;
use crate::trials::application_tables::ApplicationTables;
use crate::trials::client_region::{self, Presence};
use crate::trials::context::{POOL_KEYS, TrialContext};
use crate::trials::pool::{self, CONDITIONAL_PERCENT};
use crate::trials::recovery::Recovery;
use crate::trials::region_trial::partitions_of;
use crate::verify;
use crate::workload::items;
use crate::workload::load::{Mix, eventually, retry};
use crate::workload::record::{CallStatus, ItemRequest, Key, PendingCall, Record};
use crate::workload::write_chains::WriteChains;
use meridian_client::dynamo::Client;

/// Longest wait for every partition to have a leader.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of findings of one kind that a report lists.
const LISTED_MAX: usize = 5;

/// Writes every key of the pool once, and adds those calls to the history.
pub async fn seed_pool(context: &mut TrialContext) -> anyhow::Result<()> {
    let client = Client::with_timeout(&context.cluster()?.router, Duration::from_secs(5))?;
    let seeder = context.load.clients;
    for key in (0..POOL_KEYS).map(Key::Pool) {
        let put = async || {
            let new = context.writers.next(seeder);
            let call =
                items::Call { table: &context.table, key, item_bytes: context.load.item_bytes };
            let pending =
                PendingCall::unscheduled(seeder, key, ItemRequest::Put(new), context.clock.now());
            let result = items::perform(&client, &call, pending.request, &[]).await;
            context.history.push(pending.complete(result, context.clock.now()));
            let status = result.status;
            anyhow::ensure!(
                status == CallStatus::Ok,
                "cannot write key {key} before the load: {status:?}"
            );
            context.writers.record_content(key, Some(new));
            Ok(())
        };
        retry(LEADER_TIMEOUT, put).await?;
    }
    Ok(())
}

/// Runs one trial. Successive trials target the partitions in turn.
pub async fn run(context: &mut TrialContext, number: u32) -> anyhow::Result<TrialReport> {
    let home = &context.home.clone();
    let target = choose_partition(context, home, number).await?;
    let mut partition_of_key = partitions_of(context, home).await?;
    // The keys of a calibration get no load, and must not count towards a partition's share.
    partition_of_key.retain(|key, _| matches!(key, Key::Pool(_)));
    let mix = Mix::Pool { keys: POOL_KEYS, conditional_percent: CONDITIONAL_PERCENT };
    let tables = ApplicationTables::start(context).await?;
    let load = context.start_load(mix, number).await?;
    let cross_region_clients = CrossRegionClients::start(context, number).await?;
    context.warm_up(number).await;
    context.ensure_load_sustained(&load).await?;
    client_region::ensure_unmoved(context, &load.records())?;
    // The leader may have changed while the load warmed up.
    let leader = leader_now(context, home, &target).await.or(target.leader);
    let mut nodes = context.survey.nodes.iter().filter(|location| location.region == *home);
    let turn = nodes
        .position(|location| Some(location.node) == leader)
        .context("the partition has no leader")?;
    let write_chains = match context.scenario.has_clock_fault() {
        true => Some(WriteChains::start(&context.cluster()?, &context.table, number)?),
        false => None,
    };
    let timeline = Timeline::new(context);
    timeline.play(number, turn).await?;
    let is_on_target =
        |record: &Record| partition_of_key.get(&record.key) == Some(&target.partition);
    let rule = context.recovery_rule(load_share(&partition_of_key, target.partition));
    let load_recovery = timeline
        .await_recovery(|| load.records().into_iter().filter(is_on_target).collect(), &rule);
    let recovery = tables.await_recovery(context, &timeline, load_recovery).await;
    let presence = Presence::check(context, &load.records(), &timeline.log())?;
    if recovery == Recovery::TimedOut {
        load.stop();
        cross_region_clients.stop();
    }
    let log = recovery.explain(timeline.heal().await)?;
    tokio::time::sleep(context.args.cooldown).await;
    let tables = tables.finish(context, &log).await;
    let (records, cross_region_result) = tokio::join!(load.finish(), cross_region_clients.finish());
    context.history.extend(
        cross_region_result.into_iter().flat_map(|cross_region_result| cross_region_result.calls),
    );
    context.progress.step("checking the history");
    // All writers must have stopped before the regions are compared.
    let found = write_chains.map(WriteChains::finish).unwrap_or_default();
    let evaluated = evaluate_trial(context, records, &log, &partition_of_key, target.partition);
    let mut report = recovery.explain(evaluated.await)?;
    recovery.add_to(&mut report);
    report.findings.extend(found);
    add_user_tables(&log, &context.table, &mut report);
    tables.add_to(&mut report);
    presence.add_to(&mut report);
    Ok(report)
}

/// Waits until every partition has a leader, and returns the partition that this trial targets.
async fn choose_partition(
    context: &TrialContext,
    home: &str,
    number: u32,
) -> anyhow::Result<PartitionView> {
    let cluster = context.cluster()?;
    let mut found = Vec::new();
    let has_leaders = eventually(LEADER_TIMEOUT, async || {
        found = admin::partitions(&cluster, home, &context.table).await.unwrap_or_default();
        !found.is_empty() && found.iter().all(|partition| partition.leader.is_some())
    })
    .await;
    anyhow::ensure!(has_leaders, "not every partition had a leader within {LEADER_TIMEOUT:?}");
    let turn = usize::try_from(number)? % found.len();
    Ok(found.swap_remove(turn))
}

async fn leader_now(context: &TrialContext, home: &str, target: &PartitionView) -> Option<u64> {
    let cluster = context.cluster().ok()?;
    let partitions = admin::partitions(&cluster, home, &context.table).await.ok()?;
    partitions.into_iter().find(|partition| partition.partition == target.partition)?.leader
}

/// The share of the load that a partition should get, reduced to allow for the random choice of keys.
fn load_share(partition_of_key: &BTreeMap<Key, u64>, partition: u64) -> f64 {
    let held = partition_of_key.values().filter(|holder| **holder == partition).count();
    0.8 * held as f64 / f64::from(POOL_KEYS)
}

async fn evaluate_trial(
    context: &mut TrialContext,
    records: Vec<Record>,
    log: &TrialLog,
    partition_of_key: &BTreeMap<Key, u64>,
    partition: u64,
) -> anyhow::Result<TrialReport> {
    let target_records: Vec<Record> = records
        .iter()
        .filter(|record| partition_of_key.get(&record.key) == Some(&partition))
        .copied()
        .collect();
    let writes = |record: &Record| record.write().map(|_| 0);
    let span = log.began()..=log.healing_began;
    let rto = log.rto(
        &target_records,
        log.healing_began,
        &context.recovery_rule(load_share(partition_of_key, partition)),
    );
    let write_gap = longest_gap(&target_records, span.clone(), writes);
    let gap = longest_gap(&records, span.clone(), |record| Some(record.client)).max(longest_gap(
        &records,
        span,
        |record| partition_of_key.get(&record.key).copied(),
    ));
    let chart = buckets(&records, &[], log.began());

    let failed = count(&records, CallStatus::Failed, ..);
    let unknown = count(&records, CallStatus::Unknown, ..);
    context.history.extend(records);
    let mut findings = log.findings.clone();
    let lost = pool::judge(context, POOL_KEYS, &mut findings).await?;
    let comparison = verify::compare(&context.cluster()?, &context.table).await?;
    findings.extend(comparison.differences.iter().take(LISTED_MAX).cloned());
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
            ("return_ms".to_owned(), ms(log.returned - log.healing_began)),
            ("index_entries".to_owned(), comparison.entries as f64),
        ]),
        buckets: chart,
        marks: log.marks(),
        findings,
        ..TrialReport::default()
    })
}
