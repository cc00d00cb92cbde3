//! Successive writes in alternating regions. The later write must win everywhere, and a region that
//! lacks one for long must not report that it is up to date.
//!
//! # Invariants
//!
//! - A write is made only in a region where the previous one is visible, so their order is
//!   unambiguous.
//!
//! Tested by running `drill node-loss --fault clock-ahead`.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use meridian_admin::calls;
use meridian_admin::types::Lag;
use meridian_client::cluster_file::{Cluster, Region};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::cluster::admin::{self, Admin};
use meridian_client::dynamo::{Client, Operation, Outcome};

/// The number of concurrent write chains. It is large enough that most partitions have one.
const CHAINS: u32 = 8;
/// The time within which a write must become visible in the other region.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(30);
/// If a write is missing for this long, the region must report a lag of at least [`LAG_MS_MIN`].
const LAG_CHECK_AFTER: Duration = Duration::from_secs(5);
const LAG_MS_MIN: u64 = 1_000;
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between polls of the lag that a region reports.
const LAG_POLL_INTERVAL: Duration = Duration::from_millis(500);

type Findings = Arc<Mutex<Vec<String>>>;

/// The running write chains.
pub struct WriteChains {
    findings: Findings,
    _tasks: JoinSet<()>,
}

/// One of the two regions between which a chain alternates.
struct ChainEnd {
    region: String,
    client: Client,
    admins: Vec<Admin>,
}

impl ChainEnd {
    fn new(cluster: &Cluster, region: &Region) -> anyhow::Result<ChainEnd> {
        let url = region.endpoints.first().map_or("", String::as_str);
        Ok(ChainEnd {
            region: region.name.clone(),
            client: Client::new(url)?,
            admins: admin::region_admins(cluster, &region.name)?,
        })
    }
}

impl WriteChains {
    /// Starts the chains between the first two regions.
    pub fn start(cluster: &Cluster, table: &str, trial: u32) -> anyhow::Result<WriteChains> {
        let findings = Findings::default();
        let mut tasks = JoinSet::new();
        let [first, other, ..] = cluster.regions.as_slice() else {
            anyhow::bail!("dependent writes require two regions");
        };
        for chain in 0..CHAINS {
            let ends = [ChainEnd::new(cluster, first)?, ChainEnd::new(cluster, other)?];
            let chain = Chain {
                ends,
                table: table.to_owned(),
                key: format!("succession-{trial}-{chain}"),
                findings: Arc::clone(&findings),
            };
            tasks.spawn(chain.run());
        }
        Ok(WriteChains { findings, _tasks: tasks })
    }

    /// Stops the chains, and returns their findings.
    pub fn finish(self) -> Vec<String> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

struct Chain {
    ends: [ChainEnd; 2],
    table: String,
    key: String,
    findings: Findings,
}

impl Chain {
    async fn run(self) {
        for number in 1u64.. {
            let (from, to) = if number % 2 == 1 { (0, 1) } else { (1, 0) };
            self.write(&self.ends[from], number).await;
            if !self.await_visible(&self.ends[to], &self.ends[from].region, number).await {
                return;
            }
        }
    }

    async fn write(&self, end: &ChainEnd, number: u64) {
        let item = json!({ "pk": { "S": self.key }, "n": { "N": number.to_string() } });
        let body = json!({ "TableName": self.table, "Item": item });
        while !matches!(end.client.call(Operation::PutItem, &body).await, Outcome::Ok(_)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a write of the region `origin` is visible in the other region. Returns false after a timeout.
    async fn await_visible(&self, end: &ChainEnd, origin: &str, number: u64) -> bool {
        let key = json!({ "pk": { "S": self.key } });
        let body = json!({ "TableName": self.table, "Key": key, "ConsistentRead": true });
        let written = Instant::now();
        let mut lag_checked = Instant::now();
        loop {
            if let Outcome::Ok(response) = end.client.call(Operation::GetItem, &body).await
                && chain_position(&response) == Some(number)
            {
                return true;
            }
            if written.elapsed() > VISIBILITY_TIMEOUT {
                self.add_finding(format!(
                    "write {number} of {} in {origin} lost the conflict with its predecessor in {}",
                    self.key, end.region
                ));
                return false;
            }
            if written.elapsed() > LAG_CHECK_AFTER && lag_checked.elapsed() > LAG_POLL_INTERVAL {
                lag_checked = Instant::now();
                self.check_lag(end, origin).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn check_lag(&self, end: &ChainEnd, origin: &str) {
        for admin in &end.admins {
            let Ok(response) = admin.send(&calls::lag()).await else { continue };
            let of_table = |lag: &&Lag| lag.table == *self.table && lag.origin == origin;
            let lag_ms = response.lag.iter().find(of_table).and_then(|lag| lag.lag_ms);
            if let Some(ms) = lag_ms.filter(|ms| *ms < LAG_MS_MIN) {
                let missing = LAG_CHECK_AFTER.as_secs();
                let region = &end.region;
                self.add_finding(format!(
                    "{region} reports a lag of {ms} ms, but lacks a write that is {missing} s old"
                ));
            }
            return;
        }
    }

    fn add_finding(&self, finding: String) {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).push(finding);
    }
}

fn chain_position(response: &Value) -> Option<u64> {
    response["Item"]["n"]["N"].as_str()?.parse().ok()
}
