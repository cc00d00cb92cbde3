//! The additional load of a trial on a strong table. Clients of every node and of the router contend for a few keys,
//! and their history must be linearizable.
//!
//! Tested by `rehearsal.rs`, and on real processes by `tests/operations/regions/test_strong.py`.

use std::time::Duration;

use futures_util::future::join_all;

use crate::cluster::admin;
use crate::report::TrialReport;
use crate::trials::context::TrialContext;
use crate::trials::pool::{self, CONDITIONAL_PERCENT};
use crate::workload::load::{Load, Mix, Profile, retry};
use crate::workload::record::Record;

const KEYS: u32 = 16;
/// The rate of all these clients, as a share of the drill's. It is small, so that the leaders stay with the router.
const RATE_SHARE: f64 = 0.2;
/// Longest wait for the leaders to follow the router's clients.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct CrossRegionClients {
    loads: Vec<Load>,
    led_percent: f64,
}

/// The results of the contending clients of a trial.
pub struct CrossRegionResult {
    pub calls: Vec<Record>,
    /// The share of the partitions that the router's region led at the start.
    led_percent: f64,
}

impl CrossRegionClients {
    /// Starts the clients if the table is strong. The trial's load must be running, because it attracts the leaders.
    pub async fn start(context: &TrialContext, trial: u32) -> anyhow::Result<CrossRegionClients> {
        if !context.args.consistency.is_strong() {
            return Ok(CrossRegionClients::default());
        }
        let cluster = context.cluster()?;
        let nodes = cluster.regions.iter().flat_map(|region| &region.endpoints);
        let urls: Vec<&String> = nodes.chain([&cluster.router]).collect();
        let profile = Profile {
            table: context.table.clone(),
            rate: context.load.rate * RATE_SHARE / urls.len() as f64,
            clients: 1,
            item_bytes: context.load.item_bytes,
            mix: Mix::Pool { keys: KEYS, conditional_percent: CONDITIONAL_PERCENT },
            regions: Vec::new(),
        };
        let start = |(number, url): (u64, &String)| {
            let seed = context.trial_seed(trial) ^ (number << 16);
            Load::start(context.clock, &profile, url, &context.writers, seed)
        };
        let loads = (1..).zip(urls).map(start).collect::<anyhow::Result<_>>()?;
        Ok(CrossRegionClients { loads, led_percent: await_leaders(context).await? })
    }

    /// Stops starting calls.
    pub fn stop(&self) {
        for load in &self.loads {
            load.stop();
        }
    }

    pub async fn finish(self) -> Option<CrossRegionResult> {
        let calls = join_all(self.loads.into_iter().map(Load::finish)).await;
        (!calls.is_empty())
            .then(|| CrossRegionResult { calls: calls.concat(), led_percent: self.led_percent })
    }
}

/// Waits until the router's region leads every partition, so that its loss is the worst case. Returns the percentage
/// that it leads in the end.
async fn await_leaders(context: &TrialContext) -> anyhow::Result<f64> {
    let cluster = context.cluster()?;
    let mut percent = 0.0;
    let region = cluster.region(context.survey.routed.as_ref().unwrap_or(&context.home))?;
    let is_local = |leader: u64| region.nodes.iter().any(|node| node.id == leader);
    let have_followed = async || {
        let partitions = admin::partitions(&cluster, &region.name, &context.table).await?;
        let local =
            partitions.iter().filter(|partition| partition.leader.is_some_and(is_local)).count();
        percent = 100.0 * local as f64 / partitions.len() as f64;
        anyhow::ensure!(local == partitions.len(), "other regions lead partitions of the table");
        Ok(())
    };
    if let Err(reason) = retry(LEADERS_TIMEOUT, have_followed).await {
        context.progress.println(&format!("the trial begins although {reason:#}"));
    }
    Ok(percent)
}

impl CrossRegionResult {
    /// Adds the calls to the history, checks the whole history, and adds the result to the report.
    pub async fn judge(
        self,
        context: &mut TrialContext,
        report: &mut TrialReport,
    ) -> anyhow::Result<()> {
        let served = self.calls.iter().filter(|call| call.is_served()).count();
        if served == 0 {
            report
                .findings
                .push("no request was served that could show linearizability".to_owned());
        }
        report.measures.insert("requests_across_regions".to_owned(), served as f64);
        report.measures.insert("leaders_in_region_percent".to_owned(), self.led_percent);
        context.history.extend(self.calls);
        report.trial.lost += pool::judge(context, KEYS, &mut report.findings).await?;
        Ok(())
    }
}
