//! Coordinates a handover, which returns traffic to a region without losing an update.
//!
//! # Invariants
//!
//! - A handover is completed as proven only if the target has merged every write that the other regions accepted
//!   with a fenced token, and they accept no more.
//! - Nothing is fenced until a rehearsal of the proof has succeeded, because a fence holds traffic.
//!
//! Tested by `cluster_tests/regions/handover.rs` of `meridian-node`, and by the simulation's counters.

use crate::context::Replication;
use crate::failover::handover_proof::Proof;
use crate::regions::record;
use futures_util::future::try_join;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{HandedOver, HandoverOutcome};
use meridian_base::boxed;
use meridian_control::feature_level::Feature;
use meridian_control::global::{Command, Completion, Done, Refusal, RegionStatus};
use meridian_replica::errors::{refused, unavailable};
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

pub(super) fn count(outcome: &'static str) -> metrics::Counter {
    metrics::counter!("meridian_handovers_total", "outcome" => outcome)
}

/// Registers the counters, because Prometheus detects an increase only in a series that it has read before.
pub(crate) fn register_metrics() {
    ["proven", "cancelled", "unproven"].into_iter().for_each(|it| count(it).increment(0));
    meridian_replica::partitions::handover_fence::overrides().increment(0);
}

/// Reports that traffic is about to return without a proof, and returns the warning for the operator. The report
/// precedes the change, so that it exists even if this node fails in between.
pub(super) fn report_unproven(region: &str, reason: &str) -> String {
    count("unproven").increment(1);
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
    /// Why this cluster cannot hand traffic over, if it cannot.
    pub(super) fn without_handovers(&self) -> Option<String> {
        self.feature_level().require(Feature::Handovers).err().map(|error| error.to_string())
    }

    /// Hands traffic over to an Active region, for a router whose fencing token is `token`.
    #[boxed]
    pub async fn hand_over_to_preferred(
        &self,
        region: &str,
        token: u64,
    ) -> Result<HandedOver, AdminError> {
        self.confirm_global().await;
        if let Some(reason) = self.without_handovers() {
            return Err(AdminError::Refused(reason));
        }
        let is_released = || {
            let completed = record(&self.control.global_state(), region)?.handover.completed;
            Ok::<_, AdminError>(completed.is_some_and(|completed| completed.epoch >= token))
        };
        let known = record(&self.control.global_state(), region)?.clone();
        if !known.status.is_active() {
            return Err(AdminError::Refused(format!(
                "{region} is {}: return it to service with `region failback {region}`",
                known.status.name()
            )));
        }
        if !is_released()? {
            self.check_namesakes(region, u64::MAX, false).await?;
            let (epoch, catch_up) = (known.epoch, PREFERENCE_TIMEOUT);
            match self.hand_over(&Attempt { region, epoch, is_failback: false, catch_up }).await {
                Ok(_) => {}
                // Another router's request was faster.
                Err(_) if is_released()? => {}
                Err(HandoverError::Behind(reason) | HandoverError::Unproven(reason)) => {
                    return Err(unavailable(format!(
                        "traffic cannot return to {region} yet: {reason}"
                    )));
                }
                Err(HandoverError::Failed(error)) => return Err(error),
            }
        }
        Ok(HandedOver { region: region.to_owned() })
    }

    /// Makes the region Active and releases its traffic. Returns the new epoch of its record.
    pub(super) async fn hand_over(&self, attempt: &Attempt<'_>) -> Result<u64, HandoverError> {
        let region = attempt.region;
        let rehearsal = RegionsRequest::ReplicationStatus;
        self.prove(region, &rehearsal, attempt.catch_up).await.map_err(HandoverError::Behind)?;
        let (epoch, began) =
            (record(&self.control.global_state(), region)?.handover.epoch, rt::now());
        let fence = RegionsRequest::Fence { region: region.to_owned(), epoch };
        let proven = match rt::is_planted(rt::Planted::ReturnWithoutHandover) {
            true => Ok(self.control.global_state().handover_sources(region)),
            false => self.prove(region, &fence, PROOF_TIMEOUT).await,
        };
        let completed = match proven {
            Ok(sources) => {
                match self.control.global(&self.completion(attempt, epoch, Some(sources))).await {
                    Ok(Err(stale @ Refusal::StaleHandover)) => {
                        Err(HandoverError::Unproven(stale.to_string()))
                    }
                    done => {
                        refused(done).map(|done| new_epoch(done, attempt.epoch)).map_err(Into::into)
                    }
                }
            }
            Err(reason) => Err(HandoverError::Unproven(reason)),
        };
        if completed.is_ok() {
            count("proven").increment(1);
            tracing::info!(region, took = ?began.elapsed(), "traffic is handed over");
        } else {
            self.cancel_handover(region, epoch).await;
        }
        completed
    }

    /// Releases the traffic without a proof.
    pub(super) async fn force_handover(&self, attempt: &Attempt<'_>) -> Result<u64, AdminError> {
        let done = self.control.global(&self.completion(attempt, 0, None)).await;
        Ok(new_epoch(refused(done)?, attempt.epoch))
    }

    /// Returns the regions that the proof covers, or what is missing.
    pub(super) async fn prove(
        &self,
        target: &str,
        request: &RegionsRequest,
        timeout: Duration,
    ) -> Result<BTreeSet<String>, String> {
        let global = self.control.global_state();
        let proof = Proof::new(self, &global, target, timeout)?;
        let sources = global.handover_sources(target);
        // A paused router may still send to a Recovering region, although its group has moved on.
        let fences_target = matches!(request, RegionsRequest::Fence { .. })
            && global.regions()[target].status == RegionStatus::Recovering;
        let fenced = async { if fences_target { proof.fenced(request).await } else { Ok(()) } };
        try_join(proof.delivered(&sources, request), fenced).await?;
        proof.merged().await?;
        Ok(sources)
    }

    fn completion(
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
            at_ms: self.options.clock.now_ms(),
        })
    }

    /// Lets the fenced traffic continue where it is. The fenced regions repeat this if it fails.
    pub(super) async fn cancel_handover(&self, region: &str, handover_epoch: u64) {
        count("cancelled").increment(1);
        let command = Command::CancelHandover { region: region.to_owned(), handover_epoch };
        if let Err(error) = refused(self.control.global(&command).await) {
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
