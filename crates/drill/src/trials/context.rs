//! The environment of a drill: the cluster, the table, the clock, and the state that persists
//! between trials.
//!
//! Tested by `rehearsal.rs` on a cluster in memory.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use meridian_admin::calls;
use meridian_admin::client::FaultClient;
use meridian_client::cluster_file::Cluster;
use meridian_client::dynamo::{CALL_TIMEOUT, Client};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::cli::args::{LoadSettings, ScenarioArgs};
use crate::cli::progress::Progress;
use crate::cluster::admin::{self, Admin};
use crate::cluster::ingress::{self, CONNECTION_AGE_MAX, Ingress};
use crate::measure::rpo_rto::{PastTrials, RecoveryRule, SECOND};
use crate::safety::operator::Operator;
use crate::safety::preflight::Survey;
use crate::scenario::{Action, OTHER_REGION, Scenario, Scope, Step};
use crate::workload::load::{Load, Mix, Profile, Writers, eventually, retry};
use crate::workload::record::{Clock, Key, Nanos, Record, nanos};

/// The number of keys in the workloads whose clients share their keys.
pub const POOL_KEYS: u32 = 128;
/// Longest wait for the router to serve, or to return to the region that it used before the drill.
const ROUTER_TIMEOUT: Duration = Duration::from_secs(60);
/// If the cluster serves no request in time for this long before a fault, it cannot sustain the load.
const STARVATION_TIMEOUT: Duration = Duration::from_secs(15);
/// The cluster must have served a request within this time before a fault.
const SERVED_AGE_MAX: Duration = Duration::from_secs(2);

/// The state that the trials of a scenario share.
pub struct TrialContext {
    /// The clock of everything that is measured.
    pub clock: Clock,
    pub scenario: Scenario,
    pub args: ScenarioArgs,
    pub load: LoadSettings,
    /// The latency within which a request counts as served.
    pub latency_limit: Duration,
    pub operator: Rc<Operator>,
    /// The client keeps its connections open, so that no handshake delays a fault after its start time was read.
    pub faults: FaultClient,
    pub survey: Survey,
    pub ingress: Ingress,
    /// The default region of steps, in which the table is also created.
    pub home: String,
    /// Name of the table.
    pub table: String,
    /// The seed of all random choices.
    pub seed: u64,
    /// The write sequence numbers of the clients.
    pub writers: Arc<Writers>,
    /// Every write of the completed trials.
    pub history: Vec<Record>,
    /// The contents and unknown writes that the completed trials of a region drill have left.
    pub past: PastTrials,
    pub progress: Progress,
    pub fault_count: Cell<u32>,
}

impl TrialContext {
    /// The cluster as its file describes it now. Its `router` is the URL of `--via`, if that is given.
    pub fn cluster(&self) -> anyhow::Result<Cluster> {
        let mut cluster = self.operator.access.cluster()?;
        if let Some(via) = &self.args.via {
            cluster.router.clone_from(via);
        }
        Ok(cluster)
    }

    /// A client of the router or load balancer at `url`.
    pub fn client(&self, url: &str, timeout: Duration) -> anyhow::Result<Client> {
        let client = Client::with_timeout(url, timeout)?;
        if self.ingress.is_balanced() {
            return Ok(client.with_connection_age_max(CONNECTION_AGE_MAX));
        }
        Ok(client)
    }

    /// Whether the router's admin API tells where the clients go. Otherwise only their responses do.
    pub fn asks_router(&self, cluster: &Cluster) -> bool {
        !self.ingress.is_balanced() && cluster.router_admin.is_some()
    }

    /// How long a region must have served no client to count as left. Every client sends a request in that time.
    pub fn move_quiet_time(&self) -> Nanos {
        let round_s = f64::from(self.load.clients) / (2.0 * self.load.rate);
        SECOND.max((round_s * SECOND as f64) as Nanos)
    }

    /// The region that a step concerns.
    pub fn region_of(&self, step: &Step) -> anyhow::Result<String> {
        if let (None, Action::Fault { scope: Scope::Node(id), .. }) = (&step.region, &step.action) {
            let node = self.survey.nodes.iter().find(|location| location.node == *id);
            return Ok(node
                .with_context(|| format!("the cluster has no node {id}"))?
                .region
                .clone());
        }
        let cluster = self.cluster()?;
        let name = step.region.as_ref().unwrap_or(&self.home);
        if name == OTHER_REGION && cluster.region(name).is_err() {
            let routed = self.survey.routed.as_ref().unwrap_or(&self.home);
            let others = cluster
                .regions
                .iter()
                .map(|region| &region.name)
                .filter(|region| *region != routed);
            let other = others.min_by_key(|region| **region == self.home).cloned();
            return other.with_context(|| format!("region = \"{name}\" needs a second region"));
        }
        Ok(cluster.region(name)?.name.clone())
    }

    pub fn next_fault_id(&self) -> String {
        self.fault_count.update(|count| count + 1);
        format!("{}-{}", self.table, self.fault_count.get())
    }

    pub fn trial_seed(&self, trial: u32) -> u64 {
        self.seed.wrapping_add(u64::from(trial) << 32)
    }

    /// Starts the load of a trial. Fails if no request is served, because no fault could then be measured.
    pub async fn start_load(&self, mix: Mix, trial: u32) -> anyhow::Result<Load> {
        let cluster = self.cluster()?;
        let LoadSettings { rate, clients, item_bytes, .. } = self.load;
        let regions = cluster.regions.iter().map(|region| region.name.clone()).collect();
        let profile =
            Profile { table: self.table.clone(), rate, clients, item_bytes, mix, regions };
        let load = Load::start_with(
            self.clock,
            &profile,
            self.latency_limit,
            || self.client(&cluster.router, CALL_TIMEOUT),
            &self.writers,
            self.trial_seed(trial),
        )?;
        self.await_served(&load, 0, ROUTER_TIMEOUT).await?;
        Ok(load)
    }

    /// Fails if the cluster has collapsed under the load during the warm-up.
    pub async fn ensure_load_sustained(&self, load: &Load) -> anyhow::Result<()> {
        // A very light load has long gaps between its requests.
        let gap = Duration::try_from_secs_f64(1.0 / self.load.rate).unwrap_or(Duration::MAX);
        let since = self.clock.now().saturating_sub(nanos(SERVED_AGE_MAX.max(gap)));
        self.await_served(load, since, STARVATION_TIMEOUT).await
    }

    async fn await_served(
        &self,
        load: &Load,
        since: Nanos,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        let limit = self.latency_limit;
        let is_served = async || {
            let calls = load.ended_since(since);
            calls.iter().any(|call| call.is_served() && call.latency() <= nanos(limit))
        };
        anyhow::ensure!(
            eventually(timeout, is_served).await,
            "{} at {} served no request within --p99-limit ({limit:?}), so no fault was injected. The \
             cluster does not carry {} writes a second: lower --rate, or check `meridian admin status`",
            self.ingress.name(),
            self.cluster()?.router,
            self.load.rate
        );
        Ok(())
    }

    /// The recovery condition for the given share of the load.
    pub fn recovery_rule(&self, share: f64) -> RecoveryRule {
        let calls = (self.load.rate * 2.0 * self.args.window.as_secs_f64() * share) as usize;
        RecoveryRule {
            window: nanos(self.args.window),
            latency_max: nanos(self.latency_limit),
            calls,
        }
    }

    /// Waits for the warm-up plus a random jitter.
    pub async fn warm_up(&self, trial: u32) {
        self.progress.step("warming up");
        let phase = StdRng::seed_from_u64(!self.trial_seed(trial)).random::<f64>();
        tokio::time::sleep(self.args.warmup + self.args.warmup_jitter.mul_f64(phase)).await;
        self.progress.step("running the scenario");
    }

    /// Waits until the router or load balancer sends clients where it did before the drill.
    pub async fn await_original_region(&self) -> anyhow::Result<()> {
        let cluster = self.cluster()?;
        let Some(region) = &self.survey.routed else { return Ok(()) };
        if cluster.regions.len() > 1 && !self.asks_router(&cluster) {
            let returned = async || {
                let serving = ingress::serving_region(&cluster, &self.table).await?;
                let serving = serving.context("its responses name no region")?;
                anyhow::ensure!(serving == *region, "it sends them to {serving}");
                Ok(())
            };
            let sender = self.ingress.name();
            let failed = || format!("{sender} has not returned the clients to {region}");
            return retry(self.args.recovery_timeout, returned).await.with_context(failed);
        }
        let Some(router) = admin::router_admin(&cluster)? else { return Ok(()) };
        let returned = async || {
            anyhow::ensure!(
                router.router_status().await?.region == *region,
                "the router has not returned to {region}"
            );
            Ok(())
        };
        retry(ROUTER_TIMEOUT, returned).await
    }

    /// Keys of conflicts that the cluster recorded.
    pub async fn conflicting_keys(&self) -> anyhow::Result<BTreeSet<Key>> {
        let mut texts = Vec::new();
        let cluster = self.cluster()?;
        for (_, node) in cluster.nodes() {
            match Admin::of_node(&cluster, node.id)?.send(&calls::conflicts(&self.table)).await {
                Ok(listed) => texts.extend(
                    listed.conflicts.iter().filter_map(|conflict| admin::key_text(&conflict.key)),
                ),
                Err(error) => tracing::debug!(node = node.id, %error, "no conflict log"),
            }
        }
        Ok(texts.iter().filter_map(|text| text.parse().ok()).collect())
    }
}
