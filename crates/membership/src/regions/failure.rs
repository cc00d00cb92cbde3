//! Marks a region Lost at an operator's request.

use crate::regions::state::RegionOperations;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{RegionFailed, RegionState};
use meridian_control::global::RegionStatus;
use meridian_replica::errors::unavailable;
use meridian_replication::regions::record;
use meridian_runtime as rt;
use std::time::Duration;

/// How long a command waits for the global group to elect a leader.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl RegionOperations {
    /// Marks a region Lost.
    pub async fn region_fail(
        &self,
        region: &str,
        override_epoch: Option<u64>,
        force: bool,
    ) -> Result<RegionFailed, AdminError> {
        let deadline = rt::now() + QUORUM_TIMEOUT;
        let known = loop {
            let is_confirmed = self.replication.confirm_global().await;
            let known = record(&self.control.global_state(), region)?.clone();
            if known.status != RegionStatus::Lost {
                break known;
            }
            // A stale state may predate the region's failback.
            if is_confirmed {
                return Ok(RegionFailed {
                    region: region.to_owned(),
                    state: RegionState::Lost,
                    epoch: known.epoch,
                });
            }
            if rt::now() >= deadline {
                return Err(unavailable(format!(
                    "node {} last saw {region} as Lost, but cannot reach a quorum of the global group to confirm \
                     it: ask another node with --endpoint, or pass --without-majority if the majority is permanently lost",
                    self.id()
                )));
            }
            rt::sleep(POLL_INTERVAL).await;
        };
        if !force && self.region_answers(region) {
            return Err(AdminError::Refused(format!(
                "{region} answers: if it accepts writes, run `region evacuate {region}`, which loses \
                 none; otherwise mark it Lost with --force"
            )));
        }
        let expected = override_epoch.unwrap_or(known.epoch);
        if force && expected == known.epoch && !self.region_answers(region) {
            self.activate_successor(region).await?;
        }
        let epoch = match self.replication.move_region(region, RegionStatus::Lost, expected).await {
            Ok(epoch) => epoch,
            Err(AdminError::Unavailable(why)) => {
                let global = self.replication.await_global_quorum().await.ok();
                let current = global.as_ref().map(|it| record(it, region)).transpose()?;
                let current = current.map(|it| (it.status.clone(), it.epoch));
                after_timeout(&why, current, override_epoch)?
            }
            Err(error) => return Err(error),
        };
        Ok(RegionFailed { region: region.to_owned(), state: RegionState::Lost, epoch })
    }

    /// Makes a Recovering region Active if only `failed` takes traffic. Its failback cannot catch up with a region
    /// that is down, and the last serving region cannot become Lost.
    async fn activate_successor(&self, failed: &str) -> Result<(), AdminError> {
        let global = self.control.global_state();
        if global.regions().iter().any(|(name, it)| name != failed && it.status.takes_traffic()) {
            return Ok(());
        }
        for (name, other) in global.regions().iter().filter(|(name, _)| *name != failed) {
            if other.status == RegionStatus::Recovering
                && self.replication.confirmed_standing_of(name).await.is_some()
            {
                tracing::warn!(
                    region = name.as_str(),
                    "activating a recovering region before it has caught up, because no other \
                     region takes traffic"
                );
                self.replication.move_region(name, RegionStatus::Active, other.epoch).await?;
                break;
            }
        }
        Ok(())
    }
}

/// Resolves a proposal that timed out. `current` is the region's status and epoch, if a quorum has confirmed them since.
fn after_timeout(
    why: &str,
    current: Option<(RegionStatus, u64)>,
    override_epoch: Option<u64>,
) -> Result<u64, AdminError> {
    match current {
        Some((RegionStatus::Lost, epoch)) => Ok(epoch),
        Some(_) => Err(unavailable(format!(
            "{why}, but the global group has its majority; repeat the command"
        ))),
        None => Err(no_majority(why, override_epoch)),
    }
}

/// What an operator is told when the global group does not answer.
fn no_majority(why: &str, override_epoch: Option<u64>) -> AdminError {
    let text = match override_epoch {
        None => format!(
            "{why}: it has lost its majority. If no node of the region will respond again soon, \
             recreate the group without it by passing --without-majority; routers leave a silent \
             region by themselves in any case"
        ),
        Some(_) => format!(
            "{why}: an epoch does not replace its majority, --without-majority does. Routers leave a silent region \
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
        let result =
            |current| after_timeout("timed out", current, None).map_err(|it| it.to_string());
        assert_eq!(result(Some((RegionStatus::Lost, 7))), Ok(7));
        assert!(
            !result(Some((RegionStatus::Active, 6))).unwrap_err().contains("--without-majority")
        );
        assert!(result(None).unwrap_err().contains("--without-majority"));
    }
}
