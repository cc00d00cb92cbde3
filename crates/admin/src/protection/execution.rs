//! Carries out a plan.
//!
//! # Invariants
//!
//! - Every change is requested before the first wait, and the cluster finishes a replica without its caller.
//! - Every call can be repeated, so one whose outcome is unknown is sent again.
//!
//! Tested by `tests/operations/security/test_protect.py`.

use super::plan::Plan;
use super::request::Request;
use super::steps::Step;
use super::survey::{READ_TIMEOUT, Survey};
use crate::body::Body;
use crate::calls::{self, Call};
use crate::client::{AdminClient, CallError};
use crate::types::{
    AddReplicaRequest, ConvertRequest, CopyProtections, KeepRecoveryRequest, ProtectionsQuery,
    ReplicaState,
};
use anyhow::{Context as _, anyhow, bail, ensure};
use futures_util::future::BoxFuture;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a call is repeated while its region is unavailable, and how long the result may take to reach all nodes.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Makes the plan's changes, waits for its replicas for at most `timeout`, and returns the plan for the state that
/// results, which has no steps. `survey` must have been gathered from `nodes`. `progress` is told what is being done.
pub fn execute<'a>(
    nodes: &'a [AdminClient],
    survey: &'a Survey,
    request: &'a Request,
    timeout: Duration,
    progress: &'a (dyn Fn(&str) + Sync),
) -> BoxFuture<'a, anyhow::Result<Plan>> {
    Box::pin(async move {
        let execution = Execution { nodes, survey, began: Instant::now(), timeout };
        let plan = Plan::new(survey, request)?;
        for step in &plan.steps {
            progress(&step.to_string());
            execution.begin(step).await.with_context(|| format!("the step \"{step}\" failed"))?;
        }
        for step in &plan.steps {
            if let Step::MakeStrong { source, request } = step {
                execution.finish_conversion(source, request, progress).await?;
            }
            if let Step::AddReplica { source, request, .. }
            | Step::FinishReplica { source, request } = step
            {
                progress(&format!("Copy the items of {} to {}", request.table, request.region));
                execution.finish_replica(source, request).await?;
            }
        }
        confirm(nodes, request).await
    })
}

struct Execution<'a> {
    nodes: &'a [AdminClient],
    survey: &'a Survey,
    began: Instant,
    timeout: Duration,
}

impl Execution<'_> {
    async fn begin(&self, step: &Step) -> anyhow::Result<()> {
        match step {
            Step::ExtendObjective(objective) => {
                let regions = self.survey.protections.keys();
                let region = regions.max_by_key(|it| self.survey.is_active(it));
                let region = region.context("no region responds")?;
                self.send(region, &calls::extend_objective(objective)).await?;
            }
            Step::KeepRecovery { region, request } => {
                self.send(region, &calls::keep_recovery(request)).await?;
            }
            Step::AddReplica { source, request, .. } => {
                self.send(source, &calls::add_replica(request)).await?;
            }
            Step::MakeStrong { source, request } => {
                self.send(source, &calls::convert_tables(request)).await?;
            }
            Step::FinishReplica { .. } => {}
        }
        Ok(())
    }

    async fn finish_conversion(
        &self,
        source: &str,
        request: &ConvertRequest,
        progress: &(dyn Fn(&str) + Sync),
    ) -> anyhow::Result<()> {
        let check = calls::convert_tables(&ConvertRequest { check_only: true, ..request.clone() });
        loop {
            let conversion = self.send(source, &check).await?;
            if conversion.is_complete {
                return Ok(());
            }
            ensure!(
                self.began.elapsed() < self.timeout,
                "the conversion is not complete, so the RPO is not zero yet. The cluster continues it; repeat this to \
                 wait for it, or see `meridian admin operations`"
            );
            if let Some(text) = &conversion.progress {
                progress(text);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn finish_replica(
        &self,
        source: &str,
        request: &AddReplicaRequest,
    ) -> anyhow::Result<()> {
        let AddReplicaRequest { table, region, .. } = request;
        while !self.copy_in(region, table).await?.is_some_and(|copy| copy.is_complete) {
            let replicas = self.copy_in(source, table).await?.map(|copy| copy.replicas);
            let replica = replicas.iter().flatten().find(|it| it.region == *region);
            let has_ended = replica.is_some_and(|it| {
                matches!(it.status, ReplicaState::CreationFailed | ReplicaState::Deleting)
            });
            ensure!(
                replicas.is_some() && !has_ended,
                "the replica of {table} in {region} failed or was deleted; see `meridian admin operations`"
            );
            ensure!(
                self.began.elapsed() < self.timeout,
                "the replica of {table} in {region} is not complete yet. The cluster continues to copy its items; \
                 repeat this to wait for it"
            );
            sleep(POLL_INTERVAL).await;
        }
        // A replica that an API request added has no recovery yet.
        if let Some(days) = request.recovery_days {
            let recovery =
                KeepRecoveryRequest { table: table.clone(), table_id: request.table_id, days };
            self.send(region, &calls::keep_recovery(&recovery)).await?;
        }
        Ok(())
    }

    async fn copy_in(&self, region: &str, table: &str) -> anyhow::Result<Option<CopyProtections>> {
        let query = ProtectionsQuery { tables: Some(table.to_owned()), windows: false };
        Ok(self.send(region, &calls::protections(&query)).await?.tables.pop())
    }

    /// Tries the nodes of a region in turn, until one performs or refuses the call.
    async fn send<R: Body>(&self, region: &str, call: &Call<R>) -> anyhow::Result<R> {
        let clients = self.survey.clients(self.nodes, region);
        let began = Instant::now();
        for client in clients.iter().cycle() {
            match client.send_within(call, READ_TIMEOUT).await {
                Ok(response) => return Ok(response),
                Err(error @ CallError::Refused { status: ..500, .. }) => return Err(error.into()),
                Err(error) if began.elapsed() >= RETRY_TIMEOUT => {
                    return Err(anyhow!(error).context(format!("{region} is unavailable")));
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
        bail!("no node of {region} responds")
    }
}

/// Reads the cluster again until it shows every change.
async fn confirm(nodes: &[AdminClient], request: &Request) -> anyhow::Result<Plan> {
    let query = ProtectionsQuery::default();
    let began = Instant::now();
    loop {
        let plan = Plan::new(&Survey::gather(nodes, &query).await?, request)?;
        let Some(step) = plan.steps.first() else { return Ok(plan) };
        ensure!(
            began.elapsed() < RETRY_TIMEOUT,
            "the cluster has changed meanwhile, and the step \"{step}\" remains; repeat this"
        );
        sleep(POLL_INTERVAL).await;
    }
}
