//! Marks a region Lost at an operator's request.
//!
//! # Invariants
//!
//! - The last serving region is replaced only if most of its nodes are silent, and by a standby that is Lost or is not
//!   current only with `force`.
//!
//! Tested below, and by `cluster_tests/regions/last_region.rs` of `meridian-node`.

use crate::regions::state::RegionOperations;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{RegionFailed, RegionState};
use meridian_control::global::{Command, GlobalState, RegionRecord, RegionStatus};
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_replication::failover::standby::Standby;
use meridian_replication::regions::record;
use meridian_runtime as rt;
use std::time::Duration;

/// How long a command waits for the global group to elect a leader.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl RegionOperations {
    /// Marks a region Lost. If no other serves its tables, it also reactivates a standby.
    pub async fn region_fail(
        &self,
        region: &str,
        override_epoch: Option<u64>,
        force: bool,
    ) -> Result<RegionFailed, AdminError> {
        self.membership.gate.await_raise().await?;
        let deadline = rt::now() + QUORUM_TIMEOUT;
        let known = loop {
            let is_confirmed = self.replication.confirm_global().await;
            let known = record(&self.node.control.global_state(), region)?.clone();
            if known.status != RegionStatus::Lost {
                break known;
            }
            // A stale state may predate the region's failback.
            if is_confirmed {
                return Ok(failure_response(
                    region,
                    self.confirm_loss(region, &known, override_epoch).await?,
                ));
            }
            if rt::now() >= deadline {
                return Err(unavailable_error(format!(
                    "node {} last saw {region} as Lost, but cannot reach a quorum of the global group to confirm \
                     it: ask another node with --endpoint, or pass --without-majority if the majority is permanently lost",
                    self.node.id()
                )));
            }
            rt::sleep(POLL_INTERVAL).await;
        };
        if !force && self.node.is_region_alive(region) {
            return Err(AdminError::Refused(format!(
                "{region} answers: if it accepts writes, run `region evacuate {region}`, which loses \
                 none; otherwise mark it Lost with --force"
            )));
        }
        let expected = override_epoch.unwrap_or(known.epoch);
        let global = self.node.control.global_state();
        let standby = self.standby_for(&global, region, force).await?;
        let marked = match &standby {
            Some(standby) => self.reactivate(&global, standby, region, expected).await,
            None => self.replication.set_region_status(region, RegionStatus::Lost, expected).await,
        };
        let epoch = match marked {
            Ok(epoch) => epoch,
            Err(AdminError::Unavailable(reason)) => {
                let global = self.replication.await_global_quorum().await.ok();
                let current = global.as_ref().map(|it| record(it, region)).transpose()?;
                let current = current.map(|it| (it.status.clone(), it.epoch));
                resolve_timed_out_proposal(&reason, current, override_epoch)?
            }
            Err(error) => return Err(error),
        };
        let mut response = failure_response(region, epoch);
        if let Some(standby) = standby {
            let missing = standby.missing_writes(region);
            response
                .warnings
                .extend(missing.map(|it| format!("{it}; the failback of {region} merges them")));
            response.reactivated = Some(standby.name);
        }
        Ok(response)
    }

    /// Confirms an automatic loss on behalf of the operator, and returns the epoch of the Lost region.
    async fn confirm_loss(
        &self,
        region: &str,
        known: &RegionRecord,
        override_epoch: Option<u64>,
    ) -> Result<u64, AdminError> {
        if known.automatic_loss.is_none() || override_epoch.is_some_and(|it| it != known.epoch) {
            return Ok(known.epoch);
        }
        let command =
            Command::ConfirmLoss { region: region.to_owned(), expected_epoch: known.epoch };
        admin_result(self.node.control.global(&command).await)?;
        Ok(known.epoch + 1)
    }

    /// The region that must be reactivated, if `failed` is the last that serves its tables.
    async fn standby_for(
        &self,
        global: &GlobalState,
        failed: &str,
        force: bool,
    ) -> Result<Option<Standby>, AdminError> {
        let nodes = Vec::from_iter(global.nodes_of(failed).map(|(id, _)| id));
        if !global.is_last_serving_region(failed) || self.node.is_majority_alive(&nodes) {
            return Ok(None);
        }
        let heard_ms = self.replication.last_heard_ms(global, failed);
        let Some(standby) = self.replication.find_standby(global, failed, heard_ms).await else {
            let mut candidates = global.standbys(failed).into_iter().map(|(name, _)| name);
            return match candidates.find(|name| global.nodes_of(name).next().is_some()) {
                Some(name) if !force => Err(AdminError::Refused(format!(
                    "no other region serves the tables of {failed}, and {name} cannot be reactivated in its place because \
                     it has no quorum: start its nodes, and repeat the command. If its data is gone too, add --force"
                ))),
                _ => Ok(None),
            };
        };
        if force || standby.is_safe() {
            return Ok(Some(standby));
        }
        let problem = if standby.is_current { "is Lost" } else { "is not current" };
        let missing =
            standby.missing_writes(failed).map(|it| format!(": {it}")).unwrap_or_default();
        Err(AdminError::Refused(format!(
            "no other region serves the tables of {failed}, and {name}, which would be reactivated in its place, \
             {problem}{missing}. Bring {failed} back, or add --force to serve without the missing writes. New writes to \
             the same items then overwrite them permanently",
            name = standby.name
        )))
    }

    /// Makes a standby Active and the failed region Lost, and returns the latter's new epoch.
    async fn reactivate(
        &self,
        global: &GlobalState,
        standby: &Standby,
        failed: &str,
        expected_epoch: u64,
    ) -> Result<u64, AdminError> {
        let loss = self.replication.move_command(failed, RegionStatus::Lost, expected_epoch);
        let command =
            global.reactivation_command(&standby.name, loss, self.node.options.clock.now_ms());
        tracing::warn!(
            region = failed,
            standby = standby.name,
            is_current = standby.is_current,
            "reactivating a standby in place of the last serving region"
        );
        admin_result(self.node.control.global(&command).await)?;
        Ok(expected_epoch + 1)
    }
}

fn failure_response(region: &str, epoch: u64) -> RegionFailed {
    RegionFailed {
        region: region.to_owned(),
        state: RegionState::Lost,
        epoch,
        ..RegionFailed::default()
    }
}

/// Resolves a proposal that timed out. `current` is the region's status and epoch, if a quorum has confirmed them since.
fn resolve_timed_out_proposal(
    reason: &str,
    current: Option<(RegionStatus, u64)>,
    override_epoch: Option<u64>,
) -> Result<u64, AdminError> {
    match current {
        Some((RegionStatus::Lost, epoch)) => Ok(epoch),
        Some(_) => Err(unavailable_error(format!(
            "{reason}, but the global group has its majority; repeat the command"
        ))),
        None => Err(no_majority_error(reason, override_epoch)),
    }
}

/// The error for an operator when the global group does not respond.
fn no_majority_error(reason: &str, override_epoch: Option<u64>) -> AdminError {
    let text = match override_epoch {
        None => format!(
            "{reason}: it has lost its majority. If no node of the region will respond again soon, \
             recreate the group without it by passing --without-majority; routers leave a silent \
             region by themselves in any case"
        ),
        Some(_) => format!(
            "{reason}: an epoch does not replace its majority, --without-majority does. Routers leave a silent region \
             by themselves in any case"
        ),
    };
    AdminError::Unavailable(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lost_majority_suggests_recreating_the_global_group() {
        let result = |current| {
            resolve_timed_out_proposal("timed out", current, None).map_err(|it| it.to_string())
        };
        assert_eq!(result(Some((RegionStatus::Lost, 7))), Ok(7));
        assert!(
            !result(Some((RegionStatus::Active, 6))).unwrap_err().contains("--without-majority")
        );
        assert!(result(None).unwrap_err().contains("--without-majority"));
    }
}
