//! Waits for a playground to be ready.

use super::supervisor::Supervisor;
use anyhow::{Context, bail};
use meridian_admin::calls;
use meridian_admin::client::CallError;
use meridian_admin::types::{ClusterStatus, InitRequest, RoleRequest};
use std::time::Duration;
use tokio::time::Instant;

/// Timeout for the cluster to become ready.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for one poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for bootstrapping the cluster.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);

/// Bootstraps the cluster, unless the data directory already holds one.
pub(super) async fn bootstrap(supervisor: &Supervisor) -> anyhow::Result<()> {
    let slots: Vec<_> = supervisor.shape().nodes().collect();
    let first = slots.first().context("the playground has no nodes")?;
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let status = supervisor.admin(first, POLL_TIMEOUT).send(&calls::status()).await;
        if status.as_ref().is_ok_and(|s| s.cluster_id.is_some()) {
            return Ok(());
        }
        let init = calls::init_cluster(&InitRequest { nodes: Some(slots.len() as u64) });
        let failure = match supervisor.admin(first, BOOTSTRAP_TIMEOUT).send(&init).await {
            Ok(_) => return Ok(()),
            Err(error @ CallError::Refused { status: 400 | 403 | 404, .. }) => {
                return Err(error).context("the cluster cannot be bootstrapped");
            }
            Err(error) => error,
        };
        if Instant::now() > deadline {
            return Err(failure).context("the cluster was not bootstrapped in time");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until every group of every region has a leader.
pub(super) async fn wait(supervisor: &Supervisor) -> anyhow::Result<()> {
    let deadline = Instant::now() + READY_TIMEOUT;
    for region in supervisor.shape().all_regions() {
        let slots: Vec<_> = supervisor.shape().nodes().filter(|s| s.region == *region).collect();
        loop {
            let mut problem = "no node answers".to_owned();
            for slot in &slots {
                match supervisor.admin(slot, POLL_TIMEOUT).send(&calls::status()).await {
                    Ok(status) => match leaderless_group(&status) {
                        None => problem.clear(),
                        Some(group) => {
                            problem = format!("{group} has no leader at node {}", slot.id)
                        }
                    },
                    Err(error) => problem = error.to_string(),
                }
                if !problem.is_empty() {
                    break;
                }
            }
            if problem.is_empty() {
                break;
            }
            if Instant::now() > deadline {
                bail!("region {region} is not ready after {READY_TIMEOUT:?}: {problem}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Assigns the witness role, unless the region has it from an earlier run.
pub(super) async fn declare_witness(supervisor: &Supervisor) -> anyhow::Result<()> {
    let Some(witness) = &supervisor.shape().witness else { return Ok(()) };
    let first = supervisor.shape().nodes().next().context("the playground has no nodes")?;
    let call = calls::set_region_role(witness, &RoleRequest { is_witness: true });
    let deadline = Instant::now() + READY_TIMEOUT;
    while let Err(error) = supervisor.admin(&first, BOOTSTRAP_TIMEOUT).send(&call).await {
        if matches!(error, CallError::Refused { status: 400..500, .. }) || Instant::now() > deadline
        {
            return Err(error).with_context(|| format!("cannot make {witness} a witness"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Describes a group that has no leader according to a node's status, if there is one.
fn leaderless_group(status: &ClusterStatus) -> Option<String> {
    if let Some(waiting) = &status.ready {
        return Some(format!("a group ({waiting})"));
    }
    if let Some(group) = status.groups.iter().find(|group| group.leader.is_none()) {
        return Some(format!("the {} group", group.group));
    }
    let partition = status.partitions.iter().find(|one| one.info.leader.is_none())?;
    Some(format!("partition {} of table {:?}", partition.info.partition, partition.table_name()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::{GroupStatus, Partition, PartitionStatus};

    #[test]
    fn what_has_no_leader_is_named() {
        let named = |global, region, leader| {
            let group =
                |name: &str, leader| GroupStatus { group: name.into(), region: None, leader };
            let info = Partition { partition: 17, leader, ..Default::default() };
            leaderless_group(&ClusterStatus {
                groups: vec![group("global", global), group("region", region)],
                partitions: vec![PartitionStatus {
                    info,
                    table: Some("t".into()),
                    has_majority: true,
                    ..Default::default()
                }],
                ..Default::default()
            })
        };
        assert_eq!(named(Some(1), Some(1), Some(1)), None);
        assert_eq!(named(None, Some(1), Some(1)).unwrap(), "the global group");
        assert_eq!(named(Some(1), None, Some(1)).unwrap(), "the region group");
        assert_eq!(named(Some(1), Some(1), None).unwrap(), "partition 17 of table \"t\"");
    }
}
