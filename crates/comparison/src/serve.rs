//! Sends and handles the messages of comparisons.
//!
//! # Invariants
//!
//! - Items are read only from a view that itself shows the replica to be complete and unsealed.
//! - No message counts as a use of a partition, so none keeps it awake.
//!
//! Tested by `cluster_tests/comparison.rs` of `meridian-node`.

use super::replace::{self, ReplaceError};
use super::schedule::Schedule;
use super::sessions::{Hashing, Session, log_index};
use crate::state::Comparator;
use bytes::Bytes;
use meridian_base::{Hlc, NodeId, PartitionId, TableId, boxed};
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_model::KeyRange;
use meridian_partition::comparison::{DigestPage, digest_of, has_parked, marker, repair_change};
use meridian_partition::{PartitionError, PartitionSpec};
use meridian_replica::context::NodeContext;
use meridian_replica::control::freshness::Freshness;
use meridian_replica::messages::comparison::{
    ComparisonRequest as Request, ComparisonResponse as Response, Hex, ItemDigest, Subject,
};
use meridian_replica::messages::control::{ControlRequest, ControlResponse, decode, encode};
use meridian_runtime as rt;
use meridian_storage::View;
use meridian_transport::Kind;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

/// The timeout of a call, which includes the wait for the receiver's rate limit.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const REPLACE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long [`call_any`] retries, which covers an election or a split.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF: Duration = Duration::from_millis(100);

const NO_REPLICA: &str = "the node has no replica of the partition";
pub(super) const UNEXPECTED: &str = "a node sent an unexpected response";

/// Calls a node, which may be this one.
#[boxed]
pub async fn call(
    comparator: &Arc<Comparator>,
    to: NodeId,
    request: Request,
) -> Result<Response, String> {
    let node = &comparator.node;
    let timeout =
        if matches!(request, Request::Replace { .. }) { REPLACE_TIMEOUT } else { CALL_TIMEOUT };
    let response = async {
        if to == node.id() {
            return rt::timeout(timeout, handle(comparator, to, request))
                .await
                .map_err(|e| e.to_string())?;
        }
        if !node.is_alive(to) {
            return Err("it does not respond".to_owned());
        }
        let message = Bytes::from(encode(&ControlRequest::Comparison(request)));
        let response = node.peers.call(to, Kind::Control, message, timeout).await;
        match decode(&response.map_err(|e| e.to_string())?) {
            Ok(ControlResponse::Comparison(response)) => Ok(response),
            Ok(_) | Err(_) => Err(UNEXPECTED.to_owned()),
        }
    };
    response.await.map_err(|error| format!("node {to}: {error}"))
}

/// Calls the nodes in turn until one succeeds, and leaves that one first for the next call.
pub(super) async fn call_any(
    comparator: &Arc<Comparator>,
    nodes: &mut [NodeId],
    request: Request,
) -> Result<Response, String> {
    let deadline = rt::now() + RETRY_TIMEOUT;
    loop {
        let mut errors = Vec::new();
        for _ in 0..nodes.len() {
            match call(comparator, nodes[0], request.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => errors.push(error),
            }
            nodes.rotate_left(1);
        }
        if rt::now() >= deadline {
            return Err(errors.join("; "));
        }
        rt::sleep(BACKOFF).await;
    }
}

#[boxed]
pub async fn handle(
    comparator: &Arc<Comparator>,
    from: NodeId,
    request: Request,
) -> Result<Response, String> {
    let node = &comparator.node;
    Ok(match request {
        Request::Open { partition, session, awaits_marker: false } => {
            let spec = node.hosting.spec(PartitionId(partition)).ok_or(NO_REPLICA)?;
            let hashing = Hashing::begin(node.engine.view().map_err(|e| e.to_string())?, &spec)?;
            let index = hashing.index.0;
            comparator.sessions.open(from, session, Session::Hashing(hashing));
            Response::Opened(index)
        }
        Request::Open { partition, session, awaits_marker: true } => {
            let hosted = node.hosting.wake(PartitionId(partition)).await.ok_or(NO_REPLICA)?;
            let view = hosted.replica.marked_views().after(marker(session));
            comparator.sessions.open(
                from,
                session,
                Session::AwaitingMarker(hosted.spec.clone(), view),
            );
            Response::Done
        }
        Request::Mark { partition, session } => {
            let hosted = node.hosting.partition(PartitionId(partition)).ok_or(NO_REPLICA)?;
            let term = hosted.group.leader_term().ok_or("it is not the leader")?;
            hosted.group.expedite_commit_notices();
            let proposal = hosted.group.propose_in_term(term, marker(session).into()).await;
            proposal.map_err(|e| e.to_string())?.wait().await.map_err(|e| e.to_string())?;
            Response::Done
        }
        Request::Hash { session } => {
            let (bytes, response) = comparator.sessions.step(from, session).await?;
            comparator.throttle(bytes).await;
            response
        }
        Request::Page { table, start, end, cutoff, hash } => {
            let range = KeyRange { start: start.0, end: end.map(|end| end.0) };
            let page = read_page(comparator, TableId(table), range).await?;
            let differs = page.hash_upto(Hlc(cutoff)) != hash;
            let digests =
                page.upto(Hlc(cutoff)).filter(|_| differs).map(ItemDigest::from).collect();
            Response::Page { end: page.end.map(Hex), digests }
        }
        Request::Read { table, keys } => {
            Response::Digests(read_current(node, TableId(table), keys).await?)
        }
        Request::Fetch { table, key } => {
            let spec = confirm_leader(node, TableId(table), std::slice::from_ref(&key)).await?;
            let repair =
                read(node, spec, move |view, spec| repair_change(view, spec, &key.0)).await?;
            Response::Repair(repair.map(|change| {
                let mut bytes = Vec::new();
                change.encode(&mut bytes);
                Hex(bytes)
            }))
        }
        Request::Start { tables } => {
            // A node that lags would skip the partitions that it does not know yet.
            node.await_region_quorum().await.map_err(|e| e.to_string())?;
            current_schedule(comparator)?.request(tables.as_deref());
            comparator.requested.notify_one();
            comparator.save().await;
            Response::Done
        }
        Request::Run { run, tables } => {
            node.await_region_quorum().await.map_err(|e| e.to_string())?;
            let compared = current_schedule(comparator)?.continue_run(run, tables.as_deref());
            comparator.requested.notify_one();
            comparator.save().await;
            Response::Compared(compared)
        }
        Request::Summary { with_keys } => Response::Summary(
            current_schedule(comparator)?.summary(node.options.clock.now_ms(), with_keys),
        ),
        Request::Replace { partition, sources } => {
            // The replica must be reopened even if the caller gives up.
            let task = rt::spawn(replace::run(
                Arc::clone(&comparator.replicas),
                PartitionId(partition),
                sources,
            ));
            match task.await.map_err(|e| e.to_string())? {
                Ok(()) => Response::Done,
                Err(ReplaceError::Refused(reason)) => Response::Refused(reason.to_owned()),
                Err(error) => return Err(error.to_string()),
            }
        }
    })
}

async fn read<T: Send + 'static>(
    node: &NodeContext,
    spec: PartitionSpec,
    read: impl FnOnce(&dyn View, &PartitionSpec) -> Result<T, PartitionError> + Send + 'static,
) -> Result<T, String> {
    let view = node.engine.view().map_err(|e| e.to_string())?;
    rt::blocking(move || {
        log_index(view.as_ref(), &spec)?;
        read(view.as_ref(), &spec).map_err(|e| e.to_string())
    })
    .await
}

fn replica_at(node: &NodeContext, table: TableId, key: &[u8]) -> Result<PartitionSpec, String> {
    let catalog = node.catalog();
    let record =
        catalog.partition_at(table, key).filter(|it| it.replicas.voters.contains(&node.id()));
    Ok(record.and_then(|record| node.hosting.spec(record.id)).ok_or(NO_REPLICA)?)
}

/// Reads from this node's replica, which may be asleep or behind.
pub async fn read_page(
    comparator: &Comparator,
    table: TableId,
    range: KeyRange,
) -> Result<DigestPage, String> {
    let spec = replica_at(&comparator.node, table, &range.start)?;
    let page = read(&comparator.node, spec, move |view, spec| DigestPage::read(view, spec, &range))
        .await?;
    comparator.throttle(page.bytes).await;
    Ok(page)
}

/// Waits until the replica with these keys has applied everything that was committed before the call.
async fn confirm_leader(
    node: &NodeContext,
    table: TableId,
    keys: &[Hex],
) -> Result<PartitionSpec, String> {
    let spec = replica_at(node, table, &keys.first().ok_or("the request has no key")?.0)?;
    if !keys.iter().all(|key| spec.range.contains(&key.0)) {
        return Err("the partition has been split".to_owned());
    }
    let hosted = node.hosting.wake(spec.partition).await.ok_or(NO_REPLICA)?;
    hosted.barrier.pass().await.map_err(|e| e.to_string())?;
    Ok(spec)
}

async fn read_current(
    node: &NodeContext,
    table: TableId,
    keys: Vec<Hex>,
) -> Result<Vec<Option<ItemDigest>>, String> {
    let spec = confirm_leader(node, table, &keys).await?;
    let digests = read(node, spec, move |view, spec| {
        let digests = keys
            .iter()
            .map(|key| Ok(digest_of(view, spec, &key.0)?.as_ref().map(ItemDigest::from)));
        (!has_parked(view, spec)?).then(|| digests.collect()).transpose()
    });
    Ok(digests
        .await?
        .ok_or("changes from a region whose clock is ahead are waiting to be merged")?)
}

/// The schedule, updated to the catalog. Fails on a node that is replaying old catalogs, which would discard its
/// results.
pub(super) fn current_schedule(
    comparator: &Comparator,
) -> Result<MutexGuard<'_, Schedule>, String> {
    let node = &comparator.node;
    let is_confirmed = node.control.region_freshness.get() == Freshness::Confirmed;
    if !is_confirmed || !node.control.global_state().is_supported() {
        return Err("it has not caught up with its region".to_owned());
    }
    // Read the catalog under the lock, so that an older catalog never follows a newer one.
    let mut schedule = comparator.schedule();
    let (coordinated, all) = subjects(node);
    schedule.assign(coordinated, node.options.clock.now_ms());
    schedule.share(&all);
    Ok(schedule)
}

/// The subjects of these tables, or of all, that the region must compare. The other regions of a strong table compare
/// a partition that has no voter here.
pub(super) fn required_subjects(node: &NodeContext, tables: Option<&[u64]>) -> Vec<Subject> {
    let state = node.control.region_state();
    let mut required = Vec::new();
    for (subject, _) in subjects(node).1 {
        let record = state.partitions().get(&PartitionId(subject.partition));
        let has_voters = record.is_none_or(|it| !it.replicas.voters.is_empty());
        if has_voters && tables.is_none_or(|tables| tables.contains(&subject.table)) {
            required.push(subject);
        }
    }
    required
}

/// The subjects that this node coordinates, and all those of its region with the parents of their partitions.
///
/// The partition's id selects the coordinator among its voters in this region, so an election changes nothing.
fn subjects(node: &NodeContext) -> (Vec<Subject>, Vec<(Subject, Option<u64>)>) {
    let state = node.control.region_state();
    let global = node.control.global_state();
    let mut coordinated = Vec::new();
    let mut all = Vec::new();
    for table in state.tables().values() {
        if matches!(table.status, TableStatus::Creating | TableStatus::Deleting) {
            continue;
        }
        let replicas =
            table.global.iter().filter(|it| it.strong.is_none()).flat_map(|it| &it.replicas);
        let others = replicas
            .filter(|(name, status)| **status == ReplicaStatus::Active && *name != state.name());
        let regions =
            others.filter_map(|(name, _)| global.regions().get(name)).map(|it| Some(it.id.number));
        for record in table.partitions.iter().filter_map(|id| state.partitions().get(id)) {
            let voters = &record.replicas.voters;
            let partition = record.id.0;
            let rank = voters.iter().filter(|voter| **voter < node.id()).count();
            let scopes = regions.clone().chain([None]);
            let subjects = scopes.map(|region| Subject { table: table.id.0, partition, region });
            if voters.contains(&node.id()) && partition % voters.len() as u64 == rank as u64 {
                coordinated.extend(subjects.clone());
            }
            all.extend(subjects.map(|subject| (subject, record.parent.map(|parent| parent.0))));
        }
    }
    (coordinated, all)
}
