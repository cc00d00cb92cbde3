//! `meridian drill vault-recovery`: a playground is lost with its archive, and new ones recover from its vault.
//!
//! # Invariants
//!
//! - A new playground shares only the vault and its key with the lost one.
//! - Only a difference from the lost cluster fails the drill, never a slow machine.
//!
//! Tested by `tests/operations/backup/test_vault_recovery.py`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use meridian_admin::calls;
use meridian_admin::types::{
    ApplyPlanRequest, BackupPlan, CopyBackupRequest, DescriptionsQuery, MoveRequest,
    RegionDescription, Retention, SetRpoRequest,
};
use meridian_client::cluster_file::Cluster;
use meridian_client::dynamo::Operation;
use serde_json::json;

use crate::cli::args::{ModeArgs, item_bytes};
use crate::cli::durations::parse_duration;
use crate::cli::progress::Progress;
use crate::cluster::admin::{self, Admin};
use crate::cluster::playground::{PlaygroundConfig, VAULT};
use crate::cluster::process;
use crate::driver::trials::{Trials, run_trials};
use crate::driver::{Driver, Playgrounds};
use crate::report::{Environment, Objectives, Report, Trial, TrialReport, count_of, ms};
use crate::restore::bulk::{Action, BatchWriter};
use crate::restore::scan;
use crate::workload::load::{Writers, retry};
use crate::workload::record::{Clock, Key};
use crate::workload::table;

pub const SCENARIO: &str = "vault-recovery";
const TABLE: &str = "vault-recovery";
const RPO_LIMIT_MS: u64 = 60_000;
const FILLING_BATCHES: usize = 8;
/// Longest wait for a change of the cluster that moves no data.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Arguments of `meridian drill vault-recovery`.
#[derive(Debug, Clone, Args)]
pub struct VaultRecoveryArgs {
    /// Number of trials, each with a new playground.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub trials: u32,
    /// Items of the table.
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u32).range(1..=50_000_000))]
    pub items: u32,
    /// Padding of each item, in bytes.
    #[arg(long, default_value_t = 1024, value_parser = item_bytes)]
    pub item_bytes: usize,
    /// Names of the regions. Each has a replica, and the last is the write region.
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "REGION,…",
        default_value = "us-east-1,eu-west-1"
    )]
    pub regions: Vec<String>,
    /// Nodes in each region.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=10))]
    pub nodes_per_region: u16,
    /// Round trip between the regions.
    #[arg(long, default_value = "60ms", value_parser = parse_duration)]
    pub latency: Duration,
    /// Timeout for the backup, its copy and each recovery.
    #[arg(long, default_value = "10m", value_parser = parse_duration)]
    pub recovery_timeout: Duration,
    /// Exit with status 3 if the RTO of a trial is longer.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub rto_max: Option<Duration>,
    /// Where `report.html`, `report.json` and `junit.xml` are written.
    #[arg(long, value_name = "DIR", default_value = "drill-report")]
    pub report: PathBuf,
    #[command(flatten)]
    pub mode: ModeArgs,
}

struct RecoveryTrials<'a> {
    args: VaultRecoveryArgs,
    progress: Progress,
    playgrounds: &'a mut Playgrounds,
    /// The items of the lost cluster.
    expected: scan::Table,
}

pub async fn run(args: VaultRecoveryArgs, driver: &mut Driver<'_>) -> anyhow::Result<()> {
    ensure!(
        driver.cluster_file.is_none(),
        "this drill deletes its cluster, so it takes no --cluster; to rehearse with a real vault, run \
         `meridian admin archive recover` on a new cluster"
    );
    let folder = tempfile::Builder::new().prefix("meridian-vault-").tempdir()?;
    let playground = PlaygroundConfig {
        regions: args.regions.clone(),
        nodes_per_region: args.nodes_per_region,
        latency_ms: u64::try_from(args.latency.as_millis())?,
        vault_dir: Some(folder.path().join("vault")),
        ..PlaygroundConfig::default()
    };
    let items = format!("{}, {} bytes of padding each", args.items, args.item_bytes);
    driver.report = Report {
        scenario: SCENARIO.to_owned(),
        fault: "lost-cluster".to_owned(),
        settings: vec![("trials".to_owned(), args.trials.to_string()), ("items".to_owned(), items)],
        objectives: Objectives { rto_max: args.rto_max, ..Objectives::default() },
        ..Report::default()
    };
    let count = args.trials;
    let plan = vec![
        format!(
            "Start a playground, write {}, and copy a backup to a vault.",
            count_of(u64::from(args.items), "item")
        ),
        format!(
            "Run {}: delete the playground, and recover a new one from the vault.",
            count_of(u64::from(count), "trial")
        ),
        "Check the items, the routes and the backup plan in every region.".to_owned(),
    ];
    let progress = driver.start_progress(RecoveryTrials::steps(count));
    let drill = async |playgrounds: &mut Playgrounds, report: &mut Report| {
        let mut trials = RecoveryTrials {
            args,
            progress: progress.clone(),
            playgrounds,
            expected: scan::Table::default(),
        };
        trials.fill_vault(report).await?;
        run_trials(&mut trials, count, report).await
    };
    driver.with_playgrounds(playground, plan, &progress, drill).await
}

impl Trials for RecoveryTrials<'_> {
    const STEPS_BEFORE: u64 = 3;
    const STEPS_PER_TRIAL: u64 = 3;

    fn progress(&mut self) -> &mut Progress {
        &mut self.progress
    }

    /// Stops the previous playground now, so that its shutdown does not count towards the RTO.
    async fn before_trial(&mut self, _: u32) -> anyhow::Result<()> {
        self.playgrounds.stop().await;
        Ok(())
    }

    async fn run_trial(&mut self, _: u32, _: &mut Report) -> anyhow::Result<TrialReport> {
        self.trial().await
    }

    fn summary(trial: &TrialReport, _: &Report) -> String {
        let rto_ms = trial.trial.rto_ms.unwrap_or(f64::INFINITY);
        format!("every region served after {rto_ms:.0} ms")
    }
}

impl RecoveryTrials<'_> {
    /// Starts the playground that will be lost, fills its table, and copies a backup to the vault.
    async fn fill_vault(&mut self, report: &mut Report) -> anyhow::Result<()> {
        self.progress.step("starting the playground that will be lost");
        let cluster = Cluster::read_validated(&self.playgrounds.start().await?, None)?;
        self.progress.step("writing the items");
        self.expected = self.fill(&cluster).await?;
        report.environment = Environment::survey(&cluster).await;
        self.progress.step("copying a backup to the vault");
        self.back_up_to_vault(&cluster).await
    }

    /// The write region of a table with several replicas.
    fn write_region(&self) -> Option<&String> {
        self.args.regions.last().filter(|_| self.args.regions.len() > 1)
    }

    /// Creates the table with its replicas and routes, and returns what it holds.
    async fn fill(&self, cluster: &Cluster) -> anyhow::Result<scan::Table> {
        let home = cluster.regions.first().context("the playground has no region")?;
        table::prepare(cluster, &home.name, TABLE, 0, &Default::default()).await?;
        let writers = Arc::new(Writers::new(1, 0));
        let bytes = self.args.item_bytes;
        let bulk =
            BatchWriter::new(&home.endpoints, TABLE.to_owned(), bytes, writers, 0, Clock::start())?;
        let puts = (0..self.args.items).map(|number| (Key::Pool(number), Action::Put));
        bulk.parallel(FILLING_BATCHES).perform(puts.collect()).await?;
        let items = scan::read(&home.endpoints, TABLE, bytes).await?;
        if let Some(region) = self.write_region() {
            let admin = first_admin(cluster)?;
            let route =
                MoveRequest { tables: vec![TABLE.to_owned()], write_region: Some(region.clone()) };
            let limit = SetRpoRequest { table: TABLE.to_owned(), rpo_limit_ms: Some(RPO_LIMIT_MS) };
            // A move is refused until the write region has caught up.
            retry(self.args.recovery_timeout, async || {
                admin.send(&calls::move_tables(&route)).await
            })
            .await?;
            retry(CHANGE_TIMEOUT, async || admin.send(&calls::set_rpo_limit(&limit)).await).await?;
        }
        Ok(items)
    }

    /// Applies a plan, copies a backup without waiting for the plan's schedule, and waits for the descriptions.
    async fn back_up_to_vault(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let admin = first_admin(cluster)?;
        let plan = BackupPlan {
            name: "drill".to_owned(),
            tables: vec![TABLE.to_owned()],
            schedules: vec!["@yearly".to_owned()],
            retention: Retention { last: 1, ..Retention::default() },
            vault: Some(VAULT.to_owned()),
            ..BackupPlan::default()
        };
        let apply = calls::apply_backup_plan(&ApplyPlanRequest { plan, confirm: false });
        retry(CHANGE_TIMEOUT, async || admin.send(&apply).await).await?;
        let client = table::client_of(cluster, &self.args.regions[0])?;
        let create = json!({"TableName": TABLE, "BackupName": "drill"});
        retry(CHANGE_TIMEOUT, async || client.call_checked(Operation::CreateBackup, &create).await)
            .await?;
        let copied = async || {
            let backup = admin.send(&calls::backups()).await?.backups.pop();
            let backup = backup.context("the region lists no backup")?;
            if backup.vaults.is_empty() && backup.copying_to.is_empty() {
                let backup = backup.number;
                let vault = VAULT.to_owned();
                admin
                    .send(&calls::copy_backup(&CopyBackupRequest {
                        backup,
                        vault,
                        check_only: false,
                    }))
                    .await?;
            }
            ensure!(!backup.vaults.is_empty(), "the backup was not copied in time");
            Ok(())
        };
        retry(self.args.recovery_timeout, copied).await?;

        let id = admin.status().await?.cluster_id.context("the cluster has no id")?;
        let query = DescriptionsQuery { vault: Some(VAULT.to_owned()), cluster: id };
        let described = async || {
            let all = admin.send(&calls::vault_descriptions(&query)).await?.descriptions;
            // The plan was the last change.
            let is_current =
                |description: &&RegionDescription| !description.cluster.plans.is_empty();
            let current = all.iter().filter(is_current).count();
            ensure!(current == cluster.regions.len(), "a region has not described the cluster");
            Ok(())
        };
        retry(CHANGE_TIMEOUT, described).await
    }

    async fn trial(&mut self) -> anyhow::Result<TrialReport> {
        self.progress.step("starting an empty playground");
        let clock = Clock::start();
        let file = self.playgrounds.start().await?;
        let cluster = Cluster::read_validated(&file, None)?;
        let started = clock.now();
        self.progress.step("recovering from the vault");
        let timeout = self.args.recovery_timeout;
        let ended = tokio::time::timeout(timeout, recover(&file)).await;
        ended.ok().with_context(|| format!("the recovery did not end within {timeout:?}"))??;
        let recovered = clock.now();
        let get = json!({"TableName": TABLE, "Key": {"pk": {"S": Key::Pool(0).to_string()}}});
        for region in &cluster.regions {
            let client = table::client_of(&cluster, &region.name)?;
            let read = async || {
                let response = client.call_checked(Operation::GetItem, &get).await?;
                ensure!(response.get("Item").is_some(), "{} lacks the first item", region.name);
                Ok(())
            };
            retry(CHANGE_TIMEOUT, read).await?;
        }
        let served = clock.now();

        self.progress.step("comparing it with the lost cluster");
        // Only eventually consistent reads stay in a region that is not the write region, and a follower may lag.
        let deadline = tokio::time::Instant::now() + CHANGE_TIMEOUT;
        let (lost, mut findings) = loop {
            let (lost, findings) = self.compare_items(&cluster).await?;
            if findings.is_empty() || tokio::time::Instant::now() >= deadline {
                break (lost, findings);
            }
        };
        let regions_equal = findings.is_empty();
        findings.extend(self.compare_settings(&cluster).await?);
        let megabytes = self.expected.bytes as f64 / 1e6;
        let recover_ms = ms(recovered - started);
        let measures = [
            ("cluster_start_ms", ms(started)),
            ("recover_ms", recover_ms),
            ("restored_mb", megabytes),
            ("restore_mb_per_s", megabytes * 1e3 / recover_ms),
        ];
        let marks = [
            (0, "new playground started"),
            (started, "recovery started"),
            (recovered, "recovery ended"),
            (served, "every region read"),
        ];
        Ok(TrialReport {
            trial: Trial {
                rto_ms: Some(ms(served)),
                rpo_writes: lost,
                lost,
                regions_equal,
                ..Trial::default()
            },
            measures: BTreeMap::from(measures.map(|(name, value)| (name.to_owned(), value))),
            marks: marks.map(|(time, name)| (ms(time) / 1e3, name.to_owned())).into(),
            findings,
            ..TrialReport::default()
        })
    }

    /// Returns how many items the worst region lacks, and a finding for each region that differs.
    async fn compare_items(&self, cluster: &Cluster) -> anyhow::Result<(u64, Vec<String>)> {
        let expected = &self.expected;
        let mut lost_max = 0;
        let mut findings = Vec::new();
        for region in &cluster.regions {
            let found = scan::read_local(&region.endpoints, TABLE, self.args.item_bytes).await?;
            let lost = expected
                .items
                .iter()
                .filter(|(key, item)| found.items.get(*key) != Some(item))
                .count();
            if found.items != expected.items || !found.anomalies.is_empty() {
                let name = &region.name;
                let items = found.items.len() + found.anomalies.len();
                findings.push(format!(
                    "{name} has {items} items, and lacks {lost} of the lost cluster's"
                ));
            }
            lost_max = lost_max.max(lost as u64);
        }
        Ok((lost_max, findings))
    }

    async fn compare_settings(&self, cluster: &Cluster) -> anyhow::Result<Vec<String>> {
        let admin = first_admin(cluster)?;
        let limit_ms = self.write_region().map(|_| RPO_LIMIT_MS);
        let mut findings = Vec::new();
        // The node's replicas of the control groups may lag behind the command.
        let outcome = retry(CHANGE_TIMEOUT, async || {
            let route = admin.send(&calls::regions()).await?.table_routes.pop();
            let table = admin.send(&calls::tables()).await?.tables.pop();
            let plans = admin.send(&calls::backup_plans()).await?.plans;
            let checks = [
                (
                    route.and_then(|route| route.write_region).as_ref() == self.write_region(),
                    "the write region differs",
                ),
                (
                    table.is_some_and(|table| table.rpo_limit_ms == limit_ms),
                    "the RPO limit differs",
                ),
                (matches!(&plans[..], [plan] if plan.paused), "the plan is missing or not paused"),
            ];
            findings =
                checks.iter().filter(|check| !check.0).map(|check| check.1.to_owned()).collect();
            ensure!(findings.is_empty());
            Ok(())
        })
        .await;
        if findings.is_empty() { outcome.map(|()| findings) } else { Ok(findings) }
    }
}

/// A node of the first region.
fn first_admin(cluster: &Cluster) -> anyhow::Result<Admin> {
    let home = cluster.regions.first().context("the playground has no region")?;
    admin::region_admins(cluster, &home.name)?.into_iter().next().context("the region has no node")
}

/// Runs the command that an operator would run.
async fn recover(cluster_file: &Path) -> anyhow::Result<()> {
    let mut command = process::command_without_cluster(std::env::current_exe()?);
    command.args(["admin", "archive", "recover", "--vault", VAULT, "--cluster"]).arg(cluster_file);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
    let printed = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "the recovery failed:\n{}", String::from_utf8_lossy(&printed));
    Ok(())
}
