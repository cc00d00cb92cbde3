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

/// Chains of writes, so that most partitions have one.
const CHAINS: u32 = 8;
/// Longest time after which a later write must show.
const SHOWN_WITHIN: Duration = Duration::from_secs(30);
/// A write that is missing for so long means a lag of more than [`LAG_MS_MIN`].
const MISSING_LONG: Duration = Duration::from_secs(5);
const LAG_MS_MIN: u64 = 1_000;
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between polls of the lag that a region reports.
const LAG_POLL_INTERVAL: Duration = Duration::from_millis(500);

type Findings = Arc<Mutex<Vec<String>>>;

/// The chains while they go on.
pub struct Succession {
    findings: Findings,
    _tasks: JoinSet<()>,
}

/// One end of a chain.
struct End {
    region: String,
    client: Client,
    admins: Vec<Admin>,
}

impl End {
    fn new(cluster: &Cluster, region: &Region) -> anyhow::Result<End> {
        let url = region.endpoints.first().map_or("", String::as_str);
        Ok(End {
            region: region.name.clone(),
            client: Client::new(url)?,
            admins: admin::of_region(cluster, &region.name)?,
        })
    }
}

impl Succession {
    /// Starts the chains between the first two regions.
    pub fn start(cluster: &Cluster, table: &str, trial: u32) -> anyhow::Result<Succession> {
        let findings = Findings::default();
        let mut tasks = JoinSet::new();
        let [one, other, ..] = cluster.regions.as_slice() else {
            anyhow::bail!("dependent writes require two regions");
        };
        for chain in 0..CHAINS {
            let ends = [End::new(cluster, one)?, End::new(cluster, other)?];
            let chain = Chain {
                ends,
                table: table.to_owned(),
                key: format!("succession-{trial}-{chain}"),
                findings: Arc::clone(&findings),
            };
            tasks.spawn(chain.run());
        }
        Ok(Succession { findings, _tasks: tasks })
    }

    /// Ends them; gives what was wrong.
    pub fn finish(self) -> Vec<String> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

struct Chain {
    ends: [End; 2],
    table: String,
    key: String,
    findings: Findings,
}

impl Chain {
    async fn run(self) {
        for number in 1u64.. {
            let (from, to) = if number % 2 == 1 { (0, 1) } else { (1, 0) };
            self.write(&self.ends[from], number).await;
            if !self.is_shown(&self.ends[to], &self.ends[from].region, number).await {
                return;
            }
        }
    }

    async fn write(&self, end: &End, number: u64) {
        let item = json!({ "pk": { "S": self.key }, "n": { "N": number.to_string() } });
        let body = json!({ "TableName": self.table, "Item": item });
        while !matches!(end.client.call(Operation::PutItem, &body).await, Outcome::Ok(_)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a region shows a write of another; false when it does not.
    async fn is_shown(&self, end: &End, origin: &str, number: u64) -> bool {
        let key = json!({ "pk": { "S": self.key } });
        let body = json!({ "TableName": self.table, "Key": key, "ConsistentRead": true });
        let (written, mut asked) = (Instant::now(), Instant::now());
        loop {
            if let Outcome::Ok(answer) = end.client.call(Operation::GetItem, &body).await
                && shown(&answer) == Some(number)
            {
                return true;
            }
            if written.elapsed() > SHOWN_WITHIN {
                self.found(format!(
                    "write {number} of {} in {origin} lost the conflict with its predecessor in {}",
                    self.key, end.region
                ));
                return false;
            }
            if written.elapsed() > MISSING_LONG && asked.elapsed() > LAG_POLL_INTERVAL {
                asked = Instant::now();
                self.check_lag(end, origin).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn check_lag(&self, end: &End, origin: &str) {
        for admin in &end.admins {
            let Ok(said) = admin.send(&calls::lag()).await else { continue };
            let of_table = |lag: &&Lag| lag.table == *self.table && lag.origin == origin;
            let lag_ms = said.lag.iter().find(of_table).and_then(|lag| lag.lag_ms);
            if let Some(ms) = lag_ms.filter(|ms| *ms < LAG_MS_MIN) {
                let missing = MISSING_LONG.as_secs();
                let region = &end.region;
                self.found(format!(
                    "{region} reports a lag of {ms} ms, but lacks a write that is {missing} s old"
                ));
            }
            return;
        }
    }

    fn found(&self, finding: String) {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).push(finding);
    }
}

fn shown(answer: &Value) -> Option<u64> {
    answer["Item"]["n"]["N"].as_str()?.parse().ok()
}
