//! Reports and starts the comparisons of this node's region, and replaces a replica that differs.
//!
//! # Invariants
//!
//! - Only a replica that a comparison has found to differ is replaced, and only from the majority unless the operator
//!   names the source.
//! - A run lacks every comparison of the catalog that no node has confirmed, whichever node should coordinate it.
//!
//! Tested below and by `cluster_tests/comparison.rs` of `meridian-node`.

use crate::schedule::DIFFERENCES_MAX;
use crate::serve::{call, current_schedule, required_subjects};
use crate::state::Comparator;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{
    ComparisonProgress, Comparisons, ComparisonsStarted, DifferingItems, DifferingReplicas,
    ReplaceReplicaRequest, ReplicaReplaced,
};
use meridian_base::boxed;
use meridian_base::{NodeId, TableId};
use meridian_replica::context::NodeContext;
use meridian_replica::messages::comparison::{
    ComparisonRequest as Request, ComparisonResponse as Response, Difference, Subject,
};
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long `admin status` waits for a node's summary.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the other calls wait for a node.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether the reported differences name the keys of their items.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keys {
    Included,
    Omitted,
}

async fn call_region(
    comparator: &Arc<Comparator>,
    request: &Request,
    timeout: Duration,
) -> Vec<(u64, Option<Response>)> {
    let state = comparator.node.control.region_state();
    let members = state.nodes().iter().filter(|(_, known)| !known.state.is_removed());
    let calls = members.map(|(id, _)| async move {
        (
            id.0,
            rt::timeout(timeout, call(comparator, *id, request.clone()))
                .await
                .ok()
                .and_then(Result::ok),
        )
    });
    join_all(calls).await
}

#[boxed]
pub async fn show(comparator: &Arc<Comparator>, with_keys: bool) -> Comparisons {
    let keys = if with_keys { Keys::Included } else { Keys::Omitted };
    collect(comparator, keys, NODE_TIMEOUT).await
}

/// The results for `admin status`.
#[boxed]
pub async fn for_status(comparator: &Arc<Comparator>) -> Comparisons {
    collect(comparator, Keys::Omitted, STATUS_TIMEOUT).await
}

/// Copies the differences that the other nodes of the region know.
pub(crate) async fn synchronize(comparator: &Arc<Comparator>) {
    collect(comparator, Keys::Omitted, NODE_TIMEOUT).await;
    comparator.save().await;
}

async fn collect(comparator: &Arc<Comparator>, keys: Keys, timeout: Duration) -> Comparisons {
    let with_keys = keys == Keys::Included;
    let node = &comparator.node;
    let mut all = Comparisons::default();
    let mut reported = BTreeSet::new();
    let mut progress =
        ComparisonProgress { region: node.options.region.clone(), ..Default::default() };
    for (id, response) in call_region(comparator, &Request::Summary { with_keys }, timeout).await {
        let Some(Response::Summary(summary)) = response else {
            progress.silent_nodes.push(id);
            continue;
        };
        progress.scheduled += summary.scheduled;
        progress.completed += summary.completed;
        progress.pending += summary.pending;
        progress.overdue += summary.overdue;
        if let Some((Subject { table, partition, .. }, error)) = summary.failure {
            let table = node.table_name(TableId(table));
            progress.last_error = Some(format!("partition {partition} of table {table}: {error}"));
        }
        comparator.schedule().merge(summary.shared);
        for (subject, found) in summary.differences {
            reported.insert(subject);
            add(node, &mut all, subject, found);
        }
    }
    // Add the differences whose coordinator is down, or has not adopted them yet.
    let shared = current_schedule(comparator).map(|schedule| schedule.shared()).unwrap_or_default();
    let others = shared.into_iter().filter(|(subject, _)| !reported.contains(subject));
    let others = others.filter_map(|(subject, result)| Some((subject, result.difference?)));
    others.take(DIFFERENCES_MAX).for_each(|(subject, found)| add(node, &mut all, subject, found));
    all.regions.push(progress);
    all
}

fn add(node: &NodeContext, all: &mut Comparisons, subject: Subject, found: Difference) {
    let id = TableId(subject.table);
    let partition = subject.partition;
    let region = node.options.region.clone();
    let table = node.table_name(id);
    match found {
        Difference::Replicas(groups) => {
            let (majority, minority) = split_majority(&groups);
            all.differing_replicas.push(DifferingReplicas {
                region,
                table,
                partition,
                majority,
                minority,
            });
        }
        Difference::Items(items) => all.differing_items.push(DifferingItems {
            region,
            table,
            partition,
            other_region: subject.region.map(|number| node.region_name(number)).unwrap_or_default(),
            absent: items.absent,
            diverged: items.diverged,
            repaired: items.repaired,
            keys: items.keys.iter().map(|key| node.key_json(id, &key.0)).collect(),
        }),
    }
}

fn split_majority(groups: &[Vec<u64>]) -> (Vec<u64>, Vec<u64>) {
    match groups {
        [largest, rest @ ..] if largest.len() > rest.concat().len() => {
            (largest.clone(), rest.concat())
        }
        _ => (Vec::new(), groups.concat()),
    }
}

/// Starts the comparisons of one table, including its global indexes and its witness, or of all tables.
#[boxed]
pub async fn start(
    comparator: &Arc<Comparator>,
    table: Option<&str>,
    run: Option<u64>,
) -> Result<ComparisonsStarted, AdminError> {
    // The caller skips a region that does not find the table.
    let state = comparator.node.await_region_quorum().await?;
    let ids = |name: &str| {
        let named = state
            .tables()
            .values()
            .filter(|it| it.name == name || it.name.split(['/', '#']).next() == Some(name));
        let ids: Vec<u64> = named.map(|table| table.id.0).collect();
        if ids.is_empty() { Err(AdminError::table_not_found(name)) } else { Ok(ids) }
    };
    let tables = table.map(ids).transpose()?;
    let request = match run {
        Some(run) => Request::Run { run, tables: tables.clone() },
        None => Request::Start { tables: tables.clone() },
    };
    let mut compared = BTreeSet::new();
    for (id, response) in call_region(comparator, &request, NODE_TIMEOUT).await {
        let Some(response) = response else {
            return Err(AdminError::Unavailable(format!(
                "node {id} is down or not ready, so not all comparisons were started; see `meridian admin status`"
            )));
        };
        if let Response::Compared(subjects) = response {
            compared.extend(subjects);
        }
    }
    let remaining = run.map(|_| {
        let required = required_subjects(&comparator.node, tables.as_deref());
        required.iter().filter(|subject| !compared.contains(*subject)).count() as u64
    });
    Ok(ComparisonsStarted { remaining })
}

#[boxed]
pub async fn replace(
    comparator: &Arc<Comparator>,
    request: ReplaceReplicaRequest,
) -> Result<ReplicaReplaced, AdminError> {
    let ReplaceReplicaRequest { partition, node: target, from } = request;
    let mut known =
        collect(comparator, Keys::Omitted, NODE_TIMEOUT).await.differing_replicas.into_iter();
    let Some(found) =
        known.find(|it| it.partition == partition && it.nodes().any(|id| id == target))
    else {
        return Err(AdminError::NotFound(format!(
            "no difference is known for partition {partition} on node {target}; see `meridian admin compare show`"
        )));
    };
    let sources = sources(&found, target, from).map_err(AdminError::Refused)?;
    let replaced = call(comparator, NodeId(target), Request::Replace { partition, sources }).await;
    if let Response::Refused(reason) = replaced.map_err(AdminError::Unavailable)? {
        return Err(AdminError::Refused(format!("node {target}: {reason}")));
    }
    // Every coordinator is a voter. One that misses this request rechecks the difference on its schedule.
    let tables =
        Some(Vec::from_iter(comparator.node.catalog().table(&found.table).map(|table| table.id.0)));
    let voters = Vec::from_iter(found.nodes().map(NodeId));
    join_all(
        voters
            .into_iter()
            .map(|id| call(comparator, id, Request::Start { tables: tables.clone() })),
    )
    .await;
    Ok(ReplicaReplaced { table: found.table, partition, node: target })
}

fn sources(found: &DifferingReplicas, target: u64, from: Option<u64>) -> Result<Vec<u64>, String> {
    let refusal = match from {
        Some(from) if from != target && found.nodes().any(|id| id == from) => {
            return Ok(vec![from]);
        }
        Some(from) => format!("node {from} is not one of the other replicas"),
        None if found.majority.is_empty() => "no majority of the replicas is equal".to_owned(),
        None if found.majority.contains(&target) => {
            format!("node {target} agrees with the majority")
        }
        None => return Ok(found.majority.clone()),
    };
    Err(format!("{refusal}; to replace the replica, name a node with the correct data in --from"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_majority_the_operator_names_the_source() {
        let (majority, minority) = split_majority(&[vec![1], vec![2]]);
        let found = DifferingReplicas { majority, minority, ..Default::default() };
        assert_eq!(sources(&found, 2, Some(1)), Ok(vec![1]));
        for from in [None, Some(2), Some(3)] {
            assert!(sources(&found, 2, from).is_err(), "{from:?}");
        }
    }
}
