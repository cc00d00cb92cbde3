//! Coordinates a handover, which returns traffic to a region without losing an update.
//!
//! # Invariants
//!
//! - A handover is completed as proven only if the target has merged every write that the other regions accepted
//!   with a fenced token, and they accept no more.
//! - Nothing is fenced until a dry run of the proof has succeeded, because a fence blocks traffic.
//!
//! Tested by `cluster_tests/regions/handover.rs` of `meridian-node`, and by the simulation's counters.

use crate::context::Replication;
use crate::errors::ProofError;
use crate::failover::handover_proof::Proof;
use crate::regions::record;
use futures_util::future::try_join;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{HandedOver, HandoverOutcome};
use meridian_base::boxed;
use meridian_control::global::operations::Operation;
use meridian_control::global::{Command, Completion, Done, Refusal, RegionStatus};
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_replica::messages::regions::RegionsRequest;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the proof may hold traffic. The fenced regions cancel the attempt after 2 s.
const PROOF_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long the target may take to catch up before a handover that a router requests.
const PREFERENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// One attempt to return traffic to a region.
pub(super) struct Attempt<'a> {
    pub(super) region: &'a str,
    /// The epoch of the region's record, which must not change meanwhile.
    pub(super) epoch: u64,
    pub(super) is_failback: bool,
    /// How long the target may take to catch up before anything is fenced.
    pub(super) catch_up: Duration,
}

pub(super) enum HandoverError {
    /// The target did not catch up, and nothing was fenced.
    Behind(String),
    /// The proof did not complete in time. The attempt is cancelled, and the traffic stays.
    Unproven(String),
    Failed(AdminError),
}

impl From<AdminError> for HandoverError {
    fn from(error: AdminError) -> Self {
        HandoverError::Failed(error)
    }
}

pub(super) fn outcome_counter(outcome: &'static str) -> metrics::Counter {
    metrics::counter!("meridian_handovers_total", "outcome" => outcome)
}

/// Registers the counters, because Prometheus detects an increase only in a series that it has read before.
pub(crate) fn register_metrics() {
    ["proven", "cancelled", "unproven"].into_iter().for_each(|it| outcome_counter(it).increment(0));
    meridian_replica::partitions::handover_fence::override_counter().increment(0);
}

/// Reports that traffic is about to return without a proof, and returns the warning for the operator. The report
/// precedes the change, so that it exists even if this node fails in between.
pub(super) fn report_unproven(region: &str, reason: &str) -> String {
    outcome_counter("unproven").increment(1);
    tracing::warn!(
        event = "handover_overridden",
        region,
        reason,
        "traffic returns without a handover"
    );
    format!(
        "traffic returned to {region} as in a failover, so updates that were in flight may be lost: {reason}"
    )
}

/// A handover has a warning only if it is unproven.
pub(super) fn outcome_of(warning: Option<&str>) -> HandoverOutcome {
    if warning.is_some() { HandoverOutcome::Unproven } else { HandoverOutcome::Proven }
}

impl Replication {
    /// Hands traffic over to an Active region, for a router whose fencing token is `token`.
    #[boxed]
    pub async fn hand_over_to_preferred(
        &self,
        region: &str,
        token: u64,
    ) -> Result<HandedOver, AdminError> {
        self.confirm_global().await;
        let is_released = || {
            let completed = record(&self.node.control.global_state(), region)?.handover.completed;
            Ok::<_, AdminError>(completed.is_some_and(|completed| completed.epoch >= token))
        };
        let known = record(&self.node.control.global_state(), region)?.clone();
        if !known.status.is_active() {
            return Err(AdminError::Refused(format!(
                "{region} is {}: return it to service with `region failback {region}`",
                known.status.name()
            )));
        }
        if !is_released()? {
            let force = false;
            self.check_namesakes(region, u64::MAX, force).await?;
            let epoch = known.epoch;
            let catch_up = PREFERENCE_TIMEOUT;
            match self.hand_over(&Attempt { region, epoch, is_failback: false, catch_up }).await {
                Ok(_) => {}
                // Another router's request has completed the handover.
                Err(_) if is_released()? => {}
                Err(HandoverError::Behind(reason) | HandoverError::Unproven(reason)) => {
                    return Err(unavailable_error(format!(
                        "traffic cannot return to {region} yet: {reason}"
                    )));
                }
                Err(HandoverError::Failed(error)) => return Err(error),
            }
        }
        Ok(HandedOver { region: region.to_owned() })
    }

    /// Makes the region Active and lets its traffic return. Returns the new epoch of its record.
    pub(super) async fn hand_over(&self, attempt: &Attempt<'_>) -> Result<u64, HandoverError> {
        let region = attempt.region;
        let dry_run = RegionsRequest::ReplicationStatus;
        self.prove_with_homes(region, &dry_run, attempt.catch_up)
            .await
            .map_err(|error| HandoverError::Behind(error.to_string()))?;
        if attempt.is_failback {
            self.prove_other_failbacks_delivered(region, attempt.catch_up)
                .await
                .map_err(|error| HandoverError::Behind(error.to_string()))?;
        }
        let epoch = record(&self.node.control.global_state(), region)?.handover.epoch;
        let began = rt::now();
        let fence = RegionsRequest::Fence { region: region.to_owned(), epoch };
        let proven = async {
            rt::planted!(
                ReturnWithoutHandover,
                return Ok(self.node.control.global_state().handover_sources(region))
            );
            self.prove_with_homes(region, &fence, PROOF_TIMEOUT).await
        };
        let completed = match proven.await {
            Ok(sources) => {
                match self
                    .node
                    .control
                    .global(&self.completion_command(attempt, epoch, Some(sources)))
                    .await
                {
                    Ok(Err(stale @ Refusal::StaleHandover)) => {
                        Err(HandoverError::Unproven(stale.to_string()))
                    }
                    done => admin_result(done)
                        .map(|done| new_epoch(done, attempt.epoch))
                        .map_err(Into::into),
                }
            }
            Err(error) => Err(HandoverError::Unproven(error.to_string())),
        };
        if completed.is_ok() {
            outcome_counter("proven").increment(1);
            tracing::info!(region, took = ?began.elapsed(), "traffic is handed over");
        } else {
            self.cancel_handover(region, epoch).await;
        }
        completed
    }

    /// Lets the traffic return without a proof.
    pub(super) async fn force_handover(&self, attempt: &Attempt<'_>) -> Result<u64, AdminError> {
        let done = self.node.control.global(&self.completion_command(attempt, 0, None)).await;
        Ok(new_epoch(admin_result(done)?, attempt.epoch))
    }

    /// Returns the regions that the proof includes.
    pub(super) async fn prove(
        &self,
        target: &str,
        request: &RegionsRequest,
        timeout: Duration,
    ) -> Result<BTreeSet<String>, ProofError> {
        let global = self.node.control.global_state();
        let proof = Proof::new(self, &global, target, timeout)?;
        let sources = global.handover_sources(target);
        // A paused router may still send to a Recovering region, although its group has moved on.
        let fences_target = matches!(request, RegionsRequest::Fence { .. })
            && global.regions()[target].status == RegionStatus::Recovering;
        let fenced =
            async { if fences_target { proof.prove_fenced(request).await } else { Ok(()) } };
        try_join(proof.prove_delivered(&sources, request), fenced).await?;
        proof.prove_merged().await?;
        Ok(sources)
    }

    /// Like [`Replication::prove`], but also for the tables that the target lacks.
    async fn prove_with_homes(
        &self,
        target: &str,
        request: &RegionsRequest,
        timeout: Duration,
    ) -> Result<BTreeSet<String>, ProofError> {
        let shared = self.prove(target, request, timeout);
        let lacking = self.prove_homes(target, request, timeout);
        try_join(shared, lacking).await.map(|(sources, ())| sources)
    }

    /// Proves that the target has the writes of the other Recovering regions. Such a region may have served
    /// while the target was away, but it is not a source, and no survivor relays its writes any more.
    async fn prove_other_failbacks_delivered(
        &self,
        target: &str,
        timeout: Duration,
    ) -> Result<(), ProofError> {
        let global = self.node.control.global_state();
        let recovering =
            global.regions().iter().filter(|(_, it)| it.status == RegionStatus::Recovering);
        let mut others = BTreeSet::from_iter(recovering.map(|(name, _)| name.clone()));
        others.remove(target);
        let proof = Proof::new(self, &global, target, timeout)?.without_relays();
        proof.prove_delivered(&others, &RegionsRequest::ReplicationStatus).await
    }

    fn completion_command(
        &self,
        attempt: &Attempt<'_>,
        handover_epoch: u64,
        proven: Option<BTreeSet<String>>,
    ) -> Command {
        Command::CompleteHandover(Completion {
            region: attempt.region.to_owned(),
            expected_epoch: attempt.epoch,
            handover_epoch,
            proven,
            is_failback: attempt.is_failback,
            at_ms: self.node.options.clock.now_ms(),
        })
    }

    /// Lets the fenced traffic resume in its current region. If this fails, the fenced regions propose the cancellation
    /// again.
    pub(super) async fn cancel_handover(&self, region: &str, handover_epoch: u64) {
        outcome_counter("cancelled").increment(1);
        let command = Command::CancelHandover { region: region.to_owned(), handover_epoch };
        if let Err(error) = admin_result(self.node.control.global(&command).await) {
            tracing::warn!(region, %error, "cannot cancel a handover");
        }
    }
}

/// The epoch of a region's record after a command.
pub(super) fn new_epoch(done: Done, before: u64) -> u64 {
    match done {
        Done::Epoch(epoch) => epoch,
        Done::Changed | Done::Region(_) | Done::Version(_) => before,
    }
}

pub(super) fn recorded_handover(operation: &Operation) -> HandoverOutcome {
    if operation.is_proven { HandoverOutcome::Proven } else { HandoverOutcome::Unproven }
}
