//! Asks the other nodes about their currency, and proves by log positions that this region has an origin's writes.
//!
//! # Invariants
//!
//! - At most two nodes of a region run the proof for an origin. The others adopt their result.

use super::rule::{Reports, WantedProof};
use super::view::is_reachable;
use crate::context::Replication;
use crate::errors::ProofError;
use crate::failover::handover_proof::Proof;
use futures_util::future::join_all;
use meridian_base::{NodeId, TableId};
use meridian_replica::currency::origins_of;
use meridian_replica::messages::regions::{CurrencyReport, RegionsRequest, RegionsResponse};
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum interval between two rounds of requests.
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// How long the second node waits for the first to complete a proof before it starts its own.
const SECOND_PROVER_DELAY: Duration = Duration::from_secs(2);
/// The timeout of a proof doubles after each failure, so that it is eventually long enough for a backlog of any size.
const PROOF_TIMEOUT_MIN: Duration = Duration::from_secs(2);
const PROOF_TIMEOUT_MAX: Duration = Duration::from_secs(64);
const PROOF_BACKOFF: Duration = Duration::from_millis(100);
/// If a proof takes at most this long, the writes that the origin accepts meanwhile count as ordinary replication lag.
const PROOF_DURATION_MAX: Duration = Duration::from_secs(1);

pub(super) async fn run(replication: &Arc<Replication>) {
    let state = &replication.regions.currency;
    let mut proofs: BTreeMap<String, (WantedProof, Task)> = BTreeMap::new();
    loop {
        state.needs_reports.notified().await;
        let (reports, earlier_peers) = collect_reports(replication).await;
        let mut wanted = Vec::new();
        if let Some(tracker) = state.tracker().as_mut() {
            tracker.receive(&reports);
            wanted = tracker.wanted_proofs();
        }
        proofs.retain(|_, (proof, task)| wanted.contains(proof) && !task.is_finished());
        for proof in wanted {
            let can_prove = |peer: &&CurrencyReport| {
                peer.has_majority && peer.gaps.get(&proof.origin).is_some_and(|it| it.is_reachable)
            };
            let delay = match earlier_peers.iter().filter(can_prove).count() {
                0 => Duration::ZERO,
                1 => SECOND_PROVER_DELAY,
                _ => continue,
            };
            proofs.entry(proof.origin.clone()).or_insert_with(|| {
                (proof.clone(), Task::start(prove(Arc::clone(replication), proof, delay)))
            });
        }
        rt::sleep(ROUND_INTERVAL).await;
    }
}

/// Collects the reports of the other nodes. Also returns, separately, those of this region's nodes that have a lower
/// id.
async fn collect_reports(replication: &Replication) -> (Reports, Vec<CurrencyReport>) {
    let node = &replication.node;
    let global = node.control.global_state();
    let own = replication.regions.own_name();
    let asked_at = replication.regions.currency.now();
    let origins =
        replication.regions.currency.tracker().as_ref().map(|it| it.origins()).unwrap_or_default();
    let mut asked = Vec::new();
    for region in origins.iter().map(String::as_str).chain([own]) {
        let nodes = global.nodes_of(region).map(|(id, _)| id);
        let reachable = nodes.filter(|id| *id != node.id() && is_reachable(node, *id));
        asked.extend(reachable.map(|id| (id, region)));
    }
    let responses = join_all(asked.iter().map(|(id, _)| ask(replication, *id))).await;
    let mut reports = Reports { asked_at, ..Reports::default() };
    let mut earlier_peers = Vec::new();
    for ((id, region), response) in asked.into_iter().zip(responses) {
        let Some(report) = response else { continue };
        if region != own {
            reports.origins.entry(region.to_owned()).or_default().push(report);
            continue;
        }
        if id < node.id() {
            earlier_peers.push(report.clone());
        }
        reports.peers.push(report);
    }
    (reports, earlier_peers)
}

async fn ask(replication: &Replication, peer: NodeId) -> Option<CurrencyReport> {
    let own = replication.regions.own_name();
    let request = RegionsRequest::Currency { region: own.to_owned() };
    match rt::timeout(REPORT_TIMEOUT, replication.node.call_regions(peer, &request)).await {
        Ok(Ok(RegionsResponse::Currency(report))) => Some(report),
        _ => None,
    }
}

/// Proves that this region has an origin's writes. The origin keeps writing meanwhile, so a slow proof is repeated for
/// as long as the backlog shrinks quickly.
async fn prove(replication: Arc<Replication>, proof: WantedProof, delay: Duration) {
    rt::sleep(delay).await;
    let state = &replication.regions.currency;
    let is_wanted =
        || state.tracker().as_ref().is_some_and(|it| it.wanted_proofs().contains(&proof));
    let mut timeout = PROOF_TIMEOUT_MIN;
    let mut previous: Option<Duration> = None;
    while is_wanted() {
        let began = state.now();
        if let Err(missing) = attempt(&replication, &proof, timeout).await {
            tracing::debug!(origin = proof.origin, %missing, "the region has not caught up yet");
            if state.now() >= began + timeout {
                timeout = PROOF_TIMEOUT_MAX.min(2 * timeout);
            }
            rt::sleep(PROOF_BACKOFF).await;
            continue;
        }
        let took = state.now() - began;
        let is_steady = previous.replace(took).is_some_and(|previous| 2 * took >= previous);
        if (took <= PROOF_DURATION_MAX || is_steady)
            && let Some(tracker) = state.tracker().as_mut()
        {
            return tracker.record_proof(&proof, began);
        }
    }
}

async fn attempt(
    replication: &Replication,
    wanted: &WantedProof,
    timeout: Duration,
) -> Result<(), ProofError> {
    let global = replication.node.control.global_state();
    let own = replication.regions.own_name();
    let shared = global.tables_of(own).map(|(_, table, _)| table);
    let shared = shared.filter(|table| origins_of(table, own).any(|name| *name == wanted.origin));
    let tables: BTreeSet<TableId> = shared.map(|table| table.table).collect();
    let proof = Proof::new(replication, &global, own, timeout)?.for_tables(&tables);
    let proof = if wanted.needs_relays { proof } else { proof.without_relays() };
    proof.prove_delivered_from(&wanted.origin, &RegionsRequest::ReplicationStatus).await?;
    proof.prove_merged().await?;
    Ok(())
}
