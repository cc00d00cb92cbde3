//! How a process with `auto_join` and an empty data directory gets into its cluster. The members' side is in
//! `admission.rs`.
//!
//! # Invariants
//!
//! - It never bootstraps a cluster, and never chooses between two.
//! - The original directory of an initial member makes no claim: it waits for `cluster init` to complete.
//! - It stores nothing until its claim is committed. A process that restarts before that makes a new claim.
//! - A later incarnation begins with a lost log, so it opens no group until its node has left all of them.
//!
//! Tested by `cluster_tests/membership/auto_join.rs` and `cluster_tests/membership/rejoin.rs`.

use crate::bootstrap::record::Heard;
use crate::discovery::seeds::Seeds;
use crate::discovery::survey::Survey;
use crate::nodes::membership::Membership;
use crate::recovery::lost_log;
use bytes::Bytes;
use meridian_control::feature_level::{Feature, FeatureLevel};
use meridian_control::global::Claim;
use meridian_replica::identity::Bootstrap;
use meridian_replica::identity::incarnations;
use meridian_replica::messages::control::{
    Admission, Contact, ControlAnswer, ControlRequest, decode, encode,
};
use meridian_replica::tasks::backoff::Backoff;
use meridian_runtime as rt;
use meridian_transport::{CallError, FEATURE_LEVELS, Kind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The backoff between attempts, each of which makes a handshake with every seed.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(4);
/// How long a node may take to say who it is.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a member may take to respond. It queries its peers and proposes to both control groups.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// An incarnation that is free, and since when every attempt has found it so.
#[derive(Clone, Copy)]
struct Vacancy {
    incarnation: u64,
    since: rt::Instant,
}

/// Runs until the node belongs to a cluster.
pub async fn run(node: Arc<Membership>) {
    let (mut vacancy, mut backoff) = (None, Backoff::new(BACKOFF_MIN, BACKOFF_MAX));
    while node.identity_file.cluster().is_none() {
        if let Err(why) = attempt(&node, &mut vacancy).await {
            let mut obstacle = node.join_obstacle.lock().expect("no holder panics");
            if obstacle.as_ref() != Some(&why) {
                tracing::info!(why, "waiting to join the cluster");
                *obstacle = Some(why);
            }
        }
        // The predecessor's silence is verified at short intervals.
        if vacancy.is_some() {
            backoff.reset();
        }
        backoff.wait().await;
    }
}

/// Asks for admission once; fails with what the node waits for.
async fn attempt(node: &Arc<Membership>, vacancy: &mut Option<Vacancy>) -> Result<(), String> {
    let (before, silence) = (vacancy.take(), node.options.predecessor_silence);
    let members = find_members(node).await?;
    let has_log = !node.log.known().is_empty();
    // `cluster init` may have reached the node in the meantime. It stores the cluster before the first log entry.
    if node.identity_file.cluster().is_some() {
        return Ok(());
    }
    if has_log {
        return Err(
            "its data directory holds a Raft log, but node.json names no cluster: restore \
                    node.json, or empty the directory"
                .into(),
        );
    }
    let waited = before.filter(|vacancy| vacancy.since.elapsed() >= silence);
    let incarnation = waited.map_or(0, |vacancy| vacancy.incarnation);
    let admission =
        ask(node, &members, Claim { process: node.guard.starts.tag(), incarnation }).await;
    // This has no effect once the node has been admitted.
    node.peers.identity().refuse_members();
    match admission? {
        Admission::Added => Ok(()),
        Admission::Vacant { incarnation } => {
            let same = before.filter(|vacancy| vacancy.incarnation == incarnation);
            *vacancy = same.or(Some(Vacancy { incarnation, since: rt::now() }));
            Err(format!(
                "node {} is a member, and this data directory is empty: it rejoins once the previous process has \
                 been silent for {} s",
                node.id(),
                silence.as_secs()
            ))
        }
        Admission::Granted { claim, invitation } => rejoin(node, &invitation, claim).await,
    }
}

/// The addresses of the members to ask: those of this region, or if none responds any other, which can say why.
async fn find_members(node: &Membership) -> Result<Vec<String>, String> {
    let (options, seeds) = (&node.options, Seeds::resolve(&node.options).await);
    let mut survey = Survey::new((&node.peers, options), None, &seeds.own, HELLO_TIMEOUT);
    let region_peers = |heard: &Heard| {
        let others = heard.members.iter().filter(|(id, _)| **id != options.node.0);
        let near = others.filter(|(_, member)| member.region == options.region);
        near.map(|(_, member)| member.addresses.peer.clone()).collect()
    };
    survey.ask(seeds.others().into_iter().collect(), region_peers).await;

    let clusters: BTreeSet<u64> = survey.heard().filter_map(|(_, heard)| heard.cluster()).collect();
    if clusters.len() > 1 {
        let ids: Vec<String> = clusters.iter().map(|id| format!("{id:016x}")).collect();
        return Err(format!(
            "its seeds belong to the clusters {}: correct `seeds`",
            ids.join(", ")
        ));
    }
    // One address for each node.
    let members = survey.heard().filter(|(_, heard)| heard.founding.is_some());
    let members: BTreeMap<u64, _> = members.map(|member| (member.1.node, member)).collect();
    if members.is_empty() {
        return Err(no_member(node, &survey));
    }
    let records = members.values().filter_map(|(_, heard)| heard.founding.as_deref());
    let mut directories = records.filter_map(|record| record.directories.get(&options.node.0));
    if directories.any(|directory| *directory == node.guard.starts.directory()) {
        return Err("it is an initial member, and the bootstrap is not complete: if `meridian admin cluster init` \
                    was interrupted, run it again"
            .into());
    }
    if members.values().any(|(_, heard)| heard.protocol < FEATURE_LEVELS) {
        FeatureLevel::BASELINE.require(Feature::AutoJoin).map_err(|error| error.to_string())?;
    }
    let (near, far): (Vec<_>, Vec<_>) =
        members.into_values().partition(|(_, heard)| heard.founder.region == options.region);
    let chosen = if near.is_empty() { far } else { near };
    Ok(chosen.into_iter().map(|(address, _)| address.clone()).collect())
}

fn no_member(node: &Membership, survey: &Survey<'_>) -> String {
    let advice = match node.expected_by() {
        Some(Contact { node, cluster }) => format!(
            "node {node} of cluster {cluster:016x} counts it as a member, but no seed belongs to that cluster: add a \
             running member to `seeds`"
        ),
        None => "no seed belongs to one. For a new cluster, run `meridian admin cluster init`"
            .to_owned(),
    };
    let failures = survey.responses.values().filter_map(|response| response.as_ref().err());
    failures.fold(advice, |text, failure| format!("{text}; {failure}"))
}

/// The first admission that a member grants, or else the first refusal.
async fn ask(node: &Membership, members: &[String], claim: Claim) -> Result<Admission, String> {
    let request = ControlRequest::Join { node: node.id().0, founder: node.founder(), claim };
    let request = Bytes::from(encode(&request));
    let (mut refusal, mut failure) = (None, String::new());
    for address in members {
        let called = node.peers.call_addr(address, Kind::Control, request.clone(), JOIN_TIMEOUT);
        match called.await.map(|bytes| decode(&bytes)) {
            Ok(Ok(ControlAnswer::Join(admission))) => return Ok(admission),
            Ok(_) => failure = format!("{address}: an unexpected response"),
            Err(CallError::Refused(why)) => refusal = refusal.or(Some(why)),
            Err(error) => failure = format!("{address}: {error}"),
        }
    }
    Err(refusal.unwrap_or(failure))
}

/// Becomes the incarnation that was granted.
async fn rejoin(
    node: &Arc<Membership>,
    invitation: &Bootstrap,
    claim: Claim,
) -> Result<(), String> {
    // No bootstrap record may be adopted between the next two steps: peers would be told the first incarnation.
    let _idle = node.is_init_unfinished.lock().await;
    node.identity_file.rejoin(invitation, claim)?;
    incarnations::load(node.peers.identity(), &node.identity_file);
    let incarnation = claim.incarnation;
    tracing::warn!(
        incarnation,
        event = "new_incarnation",
        "the data directory is empty: rejoining as a new incarnation"
    );
    lost_log::start(&node.rejoin, claim.process);
    Ok(())
}
