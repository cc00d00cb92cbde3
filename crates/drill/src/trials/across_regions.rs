//! What a region trial adds for a strong table: clients of every node and of the router contend for a few keys,
//! and their history must be linearizable.
//!
//! Tested by `rehearsal.rs`, and on real processes by `tests/operations/regions/test_strong.py`.

use std::time::Duration;

use futures_util::future::join_all;

use crate::cluster::admin;
use crate::report::TrialReport;
use crate::trials::pool::{self, CONDITIONAL_PERCENT};
use crate::trials::stage::Stage;
use crate::workload::load::{Load, Mix, Profile, retry};
use crate::workload::record::Record;

const KEYS: u32 = 16;
/// The rate of all these clients, as a share of the drill's. It is small, so that the leaders stay with the router.
const RATE_SHARE: f64 = 0.2;
/// Longest wait for the leaders to follow the router's clients.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Contenders(Vec<Load>);

impl Contenders {
    /// Starts none unless the table is strong.
    pub fn start(stage: &Stage, trial: u32) -> anyhow::Result<Option<Contenders>> {
        if !stage.common.consistency.is_strong() {
            return Ok(None);
        }
        let cluster = stage.cluster()?;
        let nodes = cluster.regions.iter().flat_map(|region| &region.endpoints);
        let urls: Vec<&String> = nodes.chain([&cluster.router]).collect();
        let profile = Profile {
            table: stage.table.clone(),
            rate: stage.load.rate * RATE_SHARE / urls.len() as f64,
            clients: 1,
            item_bytes: stage.load.item_bytes,
            mix: Mix::Pool { keys: KEYS, conditional_percent: CONDITIONAL_PERCENT },
            regions: Vec::new(),
        };
        let start = |(number, url): (u64, &String)| {
            let seed = stage.trial_seed(trial) ^ (number << 16);
            Load::start(stage.clock, &profile, url, &stage.writers, seed)
        };
        Ok(Some(Contenders((1..).zip(urls).map(start).collect::<anyhow::Result<_>>()?)))
    }

    pub async fn finish(self) -> Vec<Record> {
        join_all(self.0.into_iter().map(Load::finish)).await.concat()
    }
}

/// Waits until the router's region leads every partition, so that its loss is the worst case. Returns the percentage
/// that it leads in the end.
pub async fn await_leaders(stage: &Stage) -> anyhow::Result<f64> {
    let (cluster, mut percent) = (stage.cluster()?, 0.0);
    let region = cluster.region(stage.survey.routed.as_ref().unwrap_or(&stage.home))?;
    let is_local = |leader: u64| region.nodes.iter().any(|node| node.id == leader);
    let have_followed = async || {
        let partitions = admin::partitions(&cluster, &region.name, &stage.table).await?;
        let local = partitions.iter().filter(|one| one.leader.is_some_and(is_local)).count();
        percent = 100.0 * local as f64 / partitions.len() as f64;
        anyhow::ensure!(local == partitions.len(), "other regions lead partitions of the table");
        Ok(())
    };
    if let Err(why) = retry(LEADERS_TIMEOUT, have_followed).await {
        stage.progress.say(&format!("the trial begins although {why:#}"));
    }
    Ok(percent)
}

/// Adds the calls to the history, and what the whole history shows to the report.
pub async fn judge(
    stage: &mut Stage,
    calls: Vec<Record>,
    report: &mut TrialReport,
) -> anyhow::Result<()> {
    let served = calls.iter().filter(|call| call.served()).count();
    if served == 0 {
        report.findings.push("no request was served that could show linearizability".to_owned());
    }
    report.measures.insert("requests_across_regions".to_owned(), served as f64);
    stage.history.extend(calls);
    report.trial.lost += pool::judge(stage, KEYS, &mut report.findings).await?;
    Ok(())
}
