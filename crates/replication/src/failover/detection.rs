//! Detects regions that have stopped responding, and marks them Lost.
//!
//! # Invariants
//!
//! - Only a region's leader reports silent regions. Only the global leader marks a region Lost, and only if a majority
//!   of the other regions agrees.
//! - The last serving region is marked Lost only in the entry that reactivates a current standby.
//! - Under the `manual` policy, that is the only change, and only for a standby that a drill took out of service.
//!
//! Tested by `cluster_tests/regions/silence.rs` and `cluster_tests/regions/last_region.rs` of `meridian-node`.

use crate::context::Replication;
use meridian_base::{GroupId, NodeId};
use meridian_control::global::{AutoPolicy, Command, Expected, GlobalState};
use meridian_raft::Group;
use meridian_replica::context::NodeContext;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks for silent peers.
const LISTEN_INTERVAL: Duration = Duration::from_millis(200);
/// A timer that fires this late means that this node itself was stalled and could not hear its
/// peers.
const TIMER_DELAY_MAX: Duration = Duration::from_millis(500);
/// Interval between reports about a region that stays silent.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between searches for a standby, each of which lists the partitions of a region.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// For each member, the time since which this node has known it without being paused itself. A member's silence before
/// that time proves nothing.
type ListeningSince = BTreeMap<NodeId, rt::Instant>;

/// Reports silent regions, and marks a region Lost once a majority reports it.
pub(crate) async fn listen(replication: Arc<Replication>) {
    let node = &replication.node;
    let mut policy = AutoPolicy::default();
    policy.silent_ms_min = node.options.auto_fail_ms.unwrap_or(policy.silent_ms_min);
    let mut states = node.control.watch_global();
    let mut reported: BTreeMap<String, rt::Instant> = BTreeMap::new();
    let mut listening_since = ListeningSince::new();
    let mut search_at = rt::now();
    loop {
        if !has_work(&replication, &node.control.global_state()) {
            listening_since.clear();
            drop(states.wait_for(|global| has_work(&replication, global)).await);
        }
        let began = rt::now();
        rt::tick(LISTEN_INTERVAL).await;
        if began.elapsed() > LISTEN_INTERVAL + TIMER_DELAY_MAX {
            listening_since.clear();
        }
        for id in node.control.global_state().nodes().keys() {
            listening_since.entry(*id).or_insert_with(rt::now);
        }
        if leads(node.hosting.group(GroupId::Region)) {
            report(&replication, policy.silent_ms_min, &listening_since, &mut reported).await;
        }
        if !leads(node.hosting.global()) {
            continue;
        }
        if is_automatic(node) {
            mark_silent_regions_lost(node, &policy).await;
        }
        if rt::now() >= search_at && replace_last_serving_region(&replication, &policy).await {
            search_at = rt::now() + SEARCH_INTERVAL;
        }
    }
}

fn leads(group: Option<Group>) -> bool {
    group.is_some_and(|group| group.leader_term().is_some())
}

fn is_automatic(node: &NodeContext) -> bool {
    node.options.auto_fail_ms.is_some()
}

/// Whether there is a region to watch, or a report to withdraw.
fn has_work(replication: &Replication, global: &GlobalState) -> bool {
    is_automatic(&replication.node)
        || global.drills().lease.is_some()
        || global
            .silences()
            .values()
            .any(|reports| reports.contains_key(replication.regions.own_name()))
}

/// Whether the cluster may return a region to service without an operator.
fn may_reactivate(node: &NodeContext, global: &GlobalState, standby: &str) -> bool {
    let claim = global.drills().lease.as_ref().and_then(|lease| lease.claims.regions.get(standby));
    is_automatic(node) || claim.is_some_and(|claim| claim.disrupted)
}

/// Whether the silence of a region can lead to a decision.
fn is_watched(node: &NodeContext, global: &GlobalState, region: &str) -> bool {
    is_automatic(node)
        || global.standbys(region).iter().any(|(name, _)| may_reactivate(node, global, name))
}

async fn report(
    replication: &Replication,
    silent_ms_min: u64,
    listening_since: &ListeningSince,
    reported: &mut BTreeMap<String, rt::Instant>,
) {
    let node = &replication.node;
    let global = node.control.global_state();
    let own = replication.regions.own_name();
    for about in global.regions().keys().filter(|name| *name != own) {
        let Some(silent) = silence(node, about, listening_since) else { continue };
        let silent_ms = u64::try_from(silent.as_millis()).unwrap_or(u64::MAX);
        let is_known = global.silences().get(about).is_some_and(|by| by.contains_key(own));
        let now_ms = node.options.clock.now_ms();
        let since_ms = if silent_ms >= silent_ms_min && is_watched(node, &global, about) {
            if reported.get(about).is_some_and(|at| at.elapsed() < REPORT_INTERVAL) {
                continue;
            }
            Some(now_ms.saturating_sub(silent_ms))
        } else if is_known {
            None
        } else {
            reported.remove(about);
            continue;
        };
        reported.insert(about.clone(), rt::now());
        let by = own.to_owned();
        let about = about.clone();
        let report = Command::ReportSilence { by, about, since_ms, at_ms: now_ms };
        if let Err(error) = node.control.global(&report).await {
            tracing::debug!(%error, "cannot report a silent region");
        }
    }
}

/// How long all nodes of a region have been silent while this node was listening. `None` if the region has no nodes.
fn silence(node: &NodeContext, region: &str, listening_since: &ListeningSince) -> Option<Duration> {
    let global = node.control.global_state();
    let silent = |(id, _)| {
        let listened = listening_since.get(&id).map_or(Duration::ZERO, rt::Instant::elapsed);
        node.peers.link(id).silent.map_or(listened, |silent| silent.min(listened))
    };
    global.nodes_of(region).map(silent).min()
}

async fn mark_silent_regions_lost(node: &NodeContext, policy: &AutoPolicy) {
    let now_ms = node.options.clock.now_ms();
    let global = node.control.global_state();
    for (region, epoch) in global.regions_to_fail(policy, now_ms) {
        tracing::warn!(
            region,
            event = "region_marked_lost",
            "a majority of the other regions cannot reach the region: marked Lost"
        );
        let mut command = global.automatic_loss(&region, epoch, &global_voters(node), now_ms);
        // The replacement may be leaving service, and the global group would count a region without tables instead.
        if let Some((name, replacement)) = global.replacement_region_for(&region) {
            let expected = vec![Expected::Region { name: name.clone(), epoch: replacement.epoch }];
            command = Command::If { expected, commands: vec![command] };
        }
        propose(node, &command).await;
    }
}

/// Replaces the last serving region if it is silent and has a current standby. Returns whether it searched for a
/// standby.
async fn replace_last_serving_region(replication: &Replication, policy: &AutoPolicy) -> bool {
    let node = &replication.node;
    let global = node.control.global_state();
    let silent = global.silent_regions(policy, node.options.clock.now_ms());
    let last = silent.into_iter().find(|(region, _)| !global.standbys(region).is_empty());
    let Some((region, epoch)) = last else { return false };
    let Some(heard_ms) = global.last_heard_ms(&region) else { return false };
    if !global.is_supported() {
        return false;
    }
    let Some(standby) = replication.find_standby(&global, &region, heard_ms).await else {
        return true;
    };
    let now_ms = node.options.clock.now_ms();
    let still_silent = node.control.global_state().silent_regions(policy, now_ms);
    if !standby.is_safe()
        || !may_reactivate(node, &global, &standby.name)
        || !global.has_tables_of(&standby.name, &region)
        || !still_silent.iter().any(|(name, _)| *name == region)
    {
        return true;
    }
    tracing::warn!(
        region,
        standby = standby.name,
        event = "region_marked_lost",
        "a majority of the other regions cannot reach the last serving region: marking it Lost, and reactivating a standby"
    );
    let loss = global.automatic_loss(&region, epoch, &global_voters(node), now_ms);
    propose(node, &global.reactivation_command(&standby.name, loss, now_ms)).await;
    true
}

fn global_voters(node: &NodeContext) -> Vec<NodeId> {
    node.hosting.global().map(|group| group.status().voters).unwrap_or_default()
}

async fn propose(node: &NodeContext, command: &Command) {
    match node.control.global(command).await {
        Ok(Ok(_)) => {}
        Ok(Err(refusal)) => {
            tracing::info!(%refusal, "the global group refused to mark the region Lost")
        }
        Err(error) => tracing::warn!(%error, "cannot confirm that the region was marked Lost"),
    }
}
