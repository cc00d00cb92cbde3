//! Starts the drain of an evacuation once the target has the writes that the clients made in third regions before they
//! moved to the evacuated region. A handover proves only that the evacuated region has those writes, and a drain
//! delivers only that region's own writes.
//!
//! # Invariants
//!
//! - A third region delays an evacuation, but prevents it only with parked changes. A drain that starts without the proof is reported.
//!
//! Tested by `cluster_tests/regions/handover.rs` of `meridian-node`.

use crate::context::Replication;
use crate::errors::ProofError;
use crate::executions::Execution;
use crate::failover::handover::{new_epoch, outcome_counter};
use crate::failover::handover_proof::Proof;
use crate::regions::record;
use meridian_admin::backend::AdminError;
use meridian_control::global::operations::{Evacuate, Work};
use meridian_control::global::{Command, DrainStart, GlobalState, Refusal, RegionStatus};
use meridian_replica::errors::admin_result;
use meridian_replica::messages::regions::RegionsRequest;
use meridian_runtime as rt;
use std::time::Duration;

/// How long the target may take to catch up with third regions before the drain starts anyway.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

impl Replication {
    /// Refuses to drain a region while another region that must receive its writes does not respond.
    pub(super) fn check_regions_respond(
        &self,
        global: &GlobalState,
        region: &str,
        target: &str,
    ) -> Result<(), AdminError> {
        let others = global.regions().iter().filter(|(name, _)| *name != region);
        let others = others.filter(|(_, known)| !known.is_witness);
        let active = others.filter(|(name, known)| known.status.is_active() || *name == target);
        let mut silent =
            active.map(|(name, _)| name).filter(|name| !self.node.is_region_alive(name));
        match silent.next() {
            None => Ok(()),
            Some(name) if name == target => Err(AdminError::Refused(format!(
                "no node of {target} responds: name another region with --to, or wait for it"
            ))),
            Some(name) => Err(AdminError::Refused(format!(
                "no node of {name} responds, and {region} would wait for it: mark it Lost first \
                 with `region fail {name}`"
            ))),
        }
    }

    /// Returns the region's new epoch, and a warning if the target may lack writes of a third region.
    pub(super) async fn start_drain(
        &self,
        region: &str,
        epoch: u64,
        work: &Evacuate,
        execution: &Execution,
    ) -> Result<(u64, Option<String>), AdminError> {
        let target = work.target.as_str();
        let moved = self.describe_unproven_moves(region, target);
        let recorded = |start, warning| {
            let begin = self.begin_command(
                execution,
                region,
                Work::Evacuate(Evacuate { warning, ..work.clone() }),
            );
            Command::If { expected: Vec::new(), commands: vec![start, begin] }
        };
        let draining = RegionStatus::Draining { target: target.to_owned() };
        let deadline = rt::now() + CATCH_UP_TIMEOUT;
        let reason = loop {
            let global = self.node.control.global_state();
            let known = record(&global, region)?;
            let is_legal = known.status.is_active()
                && region != target
                && record(&global, target)?.status.is_active();
            if !is_legal {
                // If the move is not allowed, the global group refuses it and returns the reason.
                return Ok((self.set_region_status(region, draining, epoch).await?, moved));
            }
            let reason = match self.await_third_regions(&global, region, target, deadline).await {
                Ok(()) => {
                    let start = Command::StartDrain(DrainStart {
                        region: region.to_owned(),
                        target: target.to_owned(),
                        expected_epoch: epoch,
                        completed: known.handover.completed,
                        at_ms: self.node.options.clock.now_ms(),
                    });
                    match self.node.control.global(&recorded(start, moved.clone())).await {
                        Ok(Err(Refusal::StaleHandover)) => {
                            format!("traffic is still moving to {region}")
                        }
                        done => return Ok((new_epoch(admin_result(done)?, epoch), moved)),
                    }
                }
                Err(error) => error.to_string(),
            };
            rt::sleep(POLL_INTERVAL).await;
            if rt::now() >= deadline {
                break reason;
            }
        };
        let parked = self.parked_changes().await;
        if let Some(parked) =
            parked.iter().find(|it| it.target == target && !it.involves_lost_region)
        {
            return Err(AdminError::Refused(format!("{region} cannot be evacuated: {parked}")));
        }
        outcome_counter("unproven").increment(1);
        tracing::warn!(region, reason, "the target of an evacuation is behind a third region");
        let warning = format!(
            "{target} had not caught up with the other regions, so updates from before the traffic moved to {region} \
             may be lost: {reason}{}",
            moved.map(|it| format!("; {it}")).unwrap_or_default()
        );
        let start = recorded(self.move_command(region, draining, epoch), Some(warning.clone()));
        Ok((new_epoch(admin_result(self.node.control.global(&start).await)?, epoch), Some(warning)))
    }

    async fn await_third_regions(
        &self,
        global: &GlobalState,
        region: &str,
        target: &str,
        deadline: rt::Instant,
    ) -> Result<(), ProofError> {
        if let Some(other) = global.region_draining_to(region) {
            return Err(ProofError::DrainInProgress {
                other: other.to_owned(),
                region: region.to_owned(),
            });
        }
        let mut sources = global.handover_sources(target);
        if global.regions()[region].handover.completed.is_none() {
            // Without a handover, the region's clients can have come only by a failover.
            sources.retain(|name| name == region || self.node.notices.has_notice_in_force(name));
        }
        let mut lost = global.regions().iter().filter(|(_, it)| it.status == RegionStatus::Lost);
        // The evacuated region may be degraded, so the proof includes it only if it relays the writes of a Lost region.
        if lost.all(|(name, _)| global.tables_of(name).next().is_none()) {
            sources.remove(region);
        }
        let proof =
            Proof::new(self, global, target, deadline.saturating_duration_since(rt::now()))?;
        proof.prove_delivered(&sources, &RegionsRequest::ReplicationStatus).await
    }
}
