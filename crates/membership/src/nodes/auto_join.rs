//! Joins a process with `auto_join` and an empty data directory to its cluster. The members' side is in `admission.rs`.
//!
//! # Invariants
//!
//! - The process never bootstraps a cluster, and never chooses between two.
//! - The original directory of an initial member makes no claim: it waits for `cluster init` to complete.
//! - The process stores nothing until its claim is committed. If it restarts before that, it makes a new claim.
//! - A later incarnation begins with a lost log, so it opens no group until its node has left all of them.
//!
//! Tested by `cluster_tests/membership/auto_join.rs` and `cluster_tests/membership/rejoin.rs`.

use crate::bootstrap::record::NodeInfo;
use crate::discovery::seeds::Seeds;
use crate::discovery::survey::Survey;
use crate::legacy;
use crate::nodes::join_obstacle::JoinObstacle;
use crate::nodes::membership::Membership;
use crate::recovery::lost_log;
use bytes::Bytes;
use meridian_control::global::Claim;
use meridian_replica::context::NodeContext;
use meridian_replica::identity::Bootstrap;
use meridian_replica::identity::incarnations;
use meridian_replica::messages::control::{
    Admission, ControlRequest, ControlResponse, decode, encode,
};
use meridian_replica::tasks::backoff::Backoff;
use meridian_runtime as rt;
use meridian_transport::{CallError, Kind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The backoff between attempts, each of which makes a handshake with every seed.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(4);
/// How long a node may take to respond to `Hello`.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a member may take to respond. It queries its peers and proposes to both control groups.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// An available incarnation, and the time since which every attempt has found it available.
#[derive(Clone, Copy)]
struct Vacancy {
    incarnation: u64,
    since: rt::Instant,
}

/// Runs until the node belongs to a cluster.
pub async fn run(membership: Arc<Membership>) {
    let mut vacancy = None;
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    while membership.node.identity_file.cluster().is_none() {
        if let Err(reason) = attempt(&membership, &mut vacancy).await {
            let mut obstacle = membership.join_obstacle.lock().expect("the lock is not poisoned");
            if obstacle.as_ref() != Some(&reason) {
                tracing::info!(why = %reason, "waiting to join the cluster");
                *obstacle = Some(reason);
            }
        }
        // The predecessor's silence is verified at short intervals.
        if vacancy.is_some() {
            backoff.reset();
        }
        backoff.wait().await;
    }
}

/// Asks for admission once. The error describes what the node waits for.
async fn attempt(
    membership: &Arc<Membership>,
    vacancy: &mut Option<Vacancy>,
) -> Result<(), JoinObstacle> {
    let node = &membership.node;
    let before = vacancy.take();
    let silence = node.options.predecessor_silence;
    let members = find_members(membership).await?;
    let has_log = !node.log.known_groups().is_empty();
    // `cluster init` may have reached the node in the meantime. It stores the cluster before the first log entry.
    if node.identity_file.cluster().is_some() {
        return Ok(());
    }
    if has_log {
        return Err(JoinObstacle::LogWithoutCluster);
    }
    let waited = before.filter(|vacancy| vacancy.since.elapsed() >= silence);
    let incarnation = waited.map_or(0, |vacancy| vacancy.incarnation);
    let admission =
        ask(node, &members, Claim { process: membership.guard.starts.tag(), incarnation }).await;
    // This has no effect once the node has been admitted.
    node.peers.identity().refuse_members();
    match admission? {
        Admission::Added => Ok(()),
        Admission::Vacant { incarnation } => {
            let same = before.filter(|vacancy| vacancy.incarnation == incarnation);
            *vacancy = same.or(Some(Vacancy { incarnation, since: rt::now() }));
            Err(JoinObstacle::AwaitingSilence { node: node.id(), silence_s: silence.as_secs() })
        }
        Admission::Granted { claim, invitation } => rejoin(membership, &invitation, claim).await,
    }
}

/// The addresses of the members to ask. These are the members of this region or, if none responds, those of other
/// regions, which can explain the refusal.
async fn find_members(membership: &Membership) -> Result<Vec<String>, JoinObstacle> {
    let node = &membership.node;
    let options = &node.options;
    let seeds = Seeds::resolve(&node.options).await;
    let mut survey = Survey::new(&node.peers, options, None, &seeds.own, HELLO_TIMEOUT);
    let region_peers = |info: &NodeInfo| {
        let others = info.members.iter().filter(|(id, _)| **id != options.node.0);
        let same_region = others.filter(|(_, member)| member.region == options.region);
        same_region.map(|(_, member)| member.addresses.peer.clone()).collect()
    };
    survey.ask(seeds.others().into_iter().collect(), region_peers).await;

    let clusters: BTreeSet<u64> =
        survey.responders().filter_map(|(_, info)| info.cluster()).collect();
    if clusters.len() > 1 {
        let ids: Vec<String> = clusters.iter().map(|id| format!("{id:016x}")).collect();
        return Err(JoinObstacle::SeveralClusters(ids));
    }
    // One address for each node.
    let members = survey.responders().filter(|(_, info)| info.founding.is_some());
    let members: BTreeMap<u64, _> = members.map(|member| (member.1.node, member)).collect();
    if members.is_empty() {
        let failures = survey.responses.values().filter_map(|response| response.as_ref().err());
        let failures = failures.cloned().collect();
        return Err(JoinObstacle::NoMember {
            expected_by: membership.expecting_member(),
            failures,
        });
    }
    let records = members.values().filter_map(|(_, info)| info.founding.as_deref());
    let mut directories = records.filter_map(|record| record.directories.get(&options.node.0));
    if directories.any(|directory| *directory == membership.guard.starts.directory()) {
        return Err(JoinObstacle::BootstrapIncomplete);
    }
    let (same_region, other_regions): (Vec<_>, Vec<_>) =
        members.into_values().partition(|(_, info)| info.founder.region == options.region);
    let chosen = if same_region.is_empty() { other_regions } else { same_region };
    Ok(chosen.into_iter().map(|(address, _)| address.clone()).collect())
}

/// Returns the first admission that a member grants, or else the first refusal.
async fn ask(
    node: &NodeContext,
    members: &[String],
    claim: Claim,
) -> Result<Admission, JoinObstacle> {
    let request = ControlRequest::Join { node: node.id().0, founder: node.bootstrap_node(), claim };
    let request = Bytes::from(encode(&request));
    let mut refusal = None;
    let mut failure = JoinObstacle::NoMember { expected_by: None, failures: Vec::new() };
    for address in members {
        let called = node.peers.call_addr(address, Kind::Control, request.clone(), JOIN_TIMEOUT);
        match called.await.map(|bytes| decode(&bytes)) {
            Ok(Ok(ControlResponse::Join(admission))) => return Ok(admission),
            Ok(_) => failure = JoinObstacle::UnexpectedResponse { address: address.clone() },
            Err(CallError::Refused(reason)) => refusal = refusal.or(Some(reason)),
            Err(source) => failure = JoinObstacle::Call { address: address.clone(), source },
        }
    }
    Err(refusal.map_or(failure, JoinObstacle::Refused))
}

/// Adopts the incarnation that was granted, and starts to rejoin.
async fn rejoin(
    membership: &Arc<Membership>,
    invitation: &Bootstrap,
    claim: Claim,
) -> Result<(), JoinObstacle> {
    legacy::check_bootstrap(&membership.node.identity_file, invitation)
        .map_err(JoinObstacle::StoreIdentity)?;
    let node = &membership.node;
    // No bootstrap record may be adopted between the next two steps: peers would be told the first incarnation.
    let _idle = membership.is_init_unfinished.lock().await;
    node.identity_file
        .rejoin(invitation, claim)
        .map_err(|error| JoinObstacle::StoreIdentity(error.to_string()))?;
    incarnations::load(node.peers.identity(), &node.identity_file);
    let incarnation = claim.incarnation;
    tracing::warn!(
        incarnation,
        event = "new_incarnation",
        "the data directory is empty: rejoining as a new incarnation"
    );
    lost_log::start(&membership.rejoin, claim.process);
    Ok(())
}
