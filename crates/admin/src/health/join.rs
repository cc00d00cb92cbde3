//! Combines the responses of several regions.
//!
//! Tested below.

use crate::types::{ClusterStatus, NodeStatus, Region, Regions};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Merges statuses, using the first of each region. Of two records of the same thing, the one with the higher epoch or
/// the more recent contact is kept. A region's own account of its health replaces what it reported to the others.
pub fn merged(mut statuses: Vec<ClusterStatus>) -> ClusterStatus {
    // A node that has not joined the cluster cannot represent its region.
    if statuses.iter().any(|status| status.cluster_id.is_some()) {
        statuses.retain(|status| status.cluster_id.is_some());
    }
    let mut regions = BTreeSet::new();
    statuses.retain(|status| regions.insert(status.region.clone()));
    let mut combined = statuses.into_iter().reduce(add_status).unwrap_or_default();
    super::outage::reconcile(&mut combined);
    combined
}

fn add_status(mut combined: ClusterStatus, other: ClusterStatus) -> ClusterStatus {
    combined.keeps_old_backups |= other.keeps_old_backups;
    merge(&mut combined.groups, other.groups, PartialEq::eq, |_, _| false);
    merge(
        &mut combined.regions,
        other.regions,
        |a, b| a.name == b.name,
        |new, old| new.epoch > old.epoch,
    );
    other.nodes.into_iter().for_each(|node| add_node(&mut combined.nodes, node));
    merge(
        &mut combined.health,
        other.health,
        |a, b| a.region == b.region,
        |new, _| new.region == other.region,
    );
    combined.partitions.extend(other.partitions);
    combined.unrouted_partitions.extend(other.unrouted_partitions);
    combined.stalled_operations.extend(other.stalled_operations);
    combined.rpo_limits.extend(other.rpo_limits);
    combined.trimmed_streams.extend(other.trimmed_streams);
    combined.identities.extend(other.identities);
    combined.differing_replicas.extend(other.differing_replicas);
    combined.differing_items.extend(other.differing_items);
    combined.backups.extend(other.backups);
    combined.backup_plans.extend(other.backup_plans);
    combined.triggers.retain(|it| !other.triggers.contains(it));
    combined.triggers.extend(other.triggers);
    combined.table_findings.retain(|it| !other.table_findings.contains(it));
    combined.table_findings.extend(other.table_findings);
    combined.archive_failures.extend(other.archive_failures);
    combined.disk_findings.retain(|it| !other.disk_findings.contains(it));
    combined.disk_findings.extend(other.disk_findings);
    combined.task_findings.extend(other.task_findings);
    combined.exhausted_listeners.extend(other.exhausted_listeners);
    combined.unavailable_tables.extend(other.unavailable_tables);
    combined.stopped_plans.extend(other.stopped_plans);
    combined.currency.extend(other.currency);
    combined
}

fn add_node(nodes: &mut Vec<NodeStatus>, mut node: NodeStatus) {
    let Some(known) = nodes.iter_mut().find(|known| known.id == node.id) else {
        return nodes.push(node);
    };
    if node.silent_ms.map(Reverse) > known.silent_ms.map(Reverse) {
        std::mem::swap(known, &mut node);
    }
    // Only a node's own region knows these flags.
    known.short_of_disk |= node.short_of_disk;
    known.wrong_clock |= node.wrong_clock;
}

/// Keeps the newest record of each region, all notices, and the first value of every other field.
pub fn merged_regions(responses: Vec<Regions>) -> Regions {
    let recency = |region: &Region| (region.epoch, region.silent_ms.map(Reverse));
    let add = |mut combined: Regions, other: Regions| {
        combined.version = combined.version.or(other.version);
        if other.applied > combined.applied {
            (combined.applied, combined.table_routes) = (other.applied, other.table_routes);
        }
        merge(
            &mut combined.regions,
            other.regions,
            |a, b| a.name == b.name,
            |new, old| recency(new) > recency(old),
        );
        merge(&mut combined.notices, other.notices, PartialEq::eq, |_, _| false);
        combined
    };
    responses.into_iter().reduce(add).unwrap_or_default()
}

fn merge<T>(
    list: &mut Vec<T>,
    additions: Vec<T>,
    is_same: fn(&T, &T) -> bool,
    replaces: impl Fn(&T, &T) -> bool,
) {
    for new in additions {
        match list.iter_mut().find(|old| is_same(&new, old)) {
            Some(old) if replaces(&new, old) => *old = new,
            Some(_) => {}
            None => list.push(new),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::fixtures::{node, view};
    use crate::types::Condition::{Damaged, Degraded, Healthy};
    use crate::types::{PartitionStatus, RegionHealth, RegionSummary};

    #[test]
    fn each_region_speaks_once_and_for_its_own_health() {
        let health = |region: &str, condition| RegionHealth {
            region: region.to_owned(),
            condition,
            ..Default::default()
        };
        let status = |region, epoch, health| ClusterStatus {
            cluster_id: Some("c".to_owned()),
            partitions: vec![PartitionStatus { epoch, ..Default::default() }],
            health,
            ..view(1, region, vec![])
        };
        let combined = merged(vec![
            view(1, "eu", vec![]),
            status("eu", 1, vec![health("us", Healthy), health("ap", Damaged)]),
            status("eu", 2, vec![]),
            status("us", 3, vec![health("us", Degraded), health("ap", Healthy)]),
        ]);
        assert_eq!(Vec::from_iter(combined.partitions.iter().map(|one| one.epoch)), [1, 3]);
        assert_eq!(combined.health, [health("us", Degraded), health("ap", Damaged)]);
    }

    #[test]
    fn the_newest_record_is_kept_with_the_faults_of_all() {
        let heard = |ms, short_of_disk| NodeStatus {
            silent_ms: Some(ms),
            short_of_disk,
            ..node(1, "a", true)
        };
        let at = |epoch| vec![RegionSummary { epoch, ..Default::default() }];
        let statuses = [("a", 1, 30), ("b", 2, 0), ("c", 1, 200)].map(|(region, epoch, ms)| {
            ClusterStatus { regions: at(epoch), ..view(1, region, vec![heard(ms, region == "a")]) }
        });
        let combined = merged(statuses.to_vec());
        assert_eq!((combined.regions, combined.nodes), (at(2), vec![heard(0, true)]));

        let responses = [(1, 0), (2, 9), (2, 5), (1, 0)].map(|(epoch, ms)| Regions {
            regions: vec![Region { epoch, silent_ms: Some(ms), ..Default::default() }],
            ..Default::default()
        });
        assert_eq!(merged_regions(responses.to_vec()), responses[2]);
    }
}
