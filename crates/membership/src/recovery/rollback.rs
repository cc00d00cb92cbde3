//! Detects a data directory that was rolled back, such as a volume restored from a snapshot or a
//! disk that lost synced data.
//!
//! Such a node may have forgotten votes that it granted and entries that it acknowledged, so it
//! must not open any group. Each node advances a counter when it starts and every [`REPORT_INTERVAL`].
//! Its peers store the latest mark and return it in every handshake, and the leaders among them know what the node
//! acknowledged. A starting node queries them first. If it lacks either, it is treated as a node with a lost log
//! (`lost_log.rs`). A running node that learns of a rollback exits, and does the same at its next start.
//!
//! # Invariants
//!
//! - A mark is durable before any peer learns it, and is reported only to peers whose marks have been compared.
//! - Evidence is kept until the loss of the log has been recorded, or the operator discards it (`cluster_tests/recovery/offline.rs`).
//! - The data is given up only if a majority of the region has a leader. A leader in another region does not
//!   satisfy this condition. A node waits for a leader only if there is evidence of a rollback.
//!
//! Tested by `cluster_tests/recovery` and `cluster_tests/membership/replaced_founders.rs`.

use crate::discovery::{members, survey};
use crate::recovery::duplicate;
use crate::recovery::duplicate::ProcessGuard;
use crate::recovery::evidence;
use crate::recovery::start_counter::StartCounter;
use bytes::Bytes;
use futures_util::future::{join, join_all};
use meridian_base::{GroupId, NodeId};
use meridian_control::feature_level::Feature;
use meridian_replica::identity::IdentityFile;
use meridian_replica::messages::control::{
    ControlAnswer, ControlRequest, Remembered, decode, encode,
};
use meridian_replica::options::Options;
use meridian_runtime as rt;
use meridian_storage::RecoveredGroup;
use meridian_transport::{CallError, Kind, Peers, StartMark};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval at which a running node advances and reports its counter. A rollback by less can go undetected.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node that was rolled back waits for its peers to elect a leader, and the polling interval.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a running node that was rolled back waits for each peer that could show it to be a copy.
const COPY_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// A report that replaces no mark.
const QUERY: StartMark = StartMark { counter: 0, start: None };

/// What the node has forgotten; none where it has all.
fn lost_since(
    remembered: &Remembered,
    start: u64,
    log: &BTreeMap<u64, RecoveredGroup>,
) -> Option<String> {
    if remembered.start > start {
        return Some(format!("its start counter was {}, and is now {start}", remembered.start));
    }
    remembered.acked.iter().find_map(|(group, acked)| {
        let known = log.get(group)?;
        let purged = known.purged.as_ref().map(|purged| purged.upto);
        let last = known.entries.keys().next_back().copied().max(purged).unwrap_or(0);
        let id = GroupId::from_u64(*group);
        (*acked > last).then(|| {
            format!(
                "it had acknowledged entry {acked} of the {id} group, and its log ends at {last}"
            )
        })
    })
}

/// Why a process must not run with its data directory.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// With the evidence.
    #[error(
        "the data directory was rolled back ({0}); the node stops, because its votes could lose acknowledged writes. \
         Start it while the other nodes of its region have a leader, or see docs/operations/damaged-data.md"
    )]
    RolledBack(String),
    #[error(transparent)]
    Duplicate(#[from] duplicate::Duplicate),
}

/// What a starting node has learned from its region peers, and from the other voters of its strong partitions.
#[derive(Default)]
pub struct Findings {
    /// The evidence, if the directory was rolled back.
    pub rollback: Option<String>,
    /// The addresses of the peers that responded.
    witnesses: Vec<String>,
    /// The highest value of the counter that they remember.
    remembered: u64,
}

/// Asks the region peers whether this directory was rolled back.
///
/// # Errors
///
/// The directory is a copy of a node that is running, or it was rolled back and has no region that
/// could replace its replicas.
pub async fn check(
    options: &Options,
    identity: &IdentityFile,
    peers: &Peers,
    starts: &StartCounter,
    log: &BTreeMap<u64, RecoveredGroup>,
) -> Result<Findings, CheckError> {
    let timeout = options.rollback_check_timeout;
    duplicate::check_listed_address(peers, options, identity).await?;
    let region_peers =
        survey::region_peers((peers, options), identity, starts.tag(), timeout).await?;
    let Some(own) = starts.own().filter(|_| evidence::must_be_complete(identity, starts)) else {
        return Ok(Findings::default());
    };
    let deadline = rt::now() + ELECTION_TIMEOUT;
    // Other regions remember even if this one was restored from snapshots as a whole.
    let far_peers = other_regions(options, identity, log);
    let ask = |addresses| report_at(options, peers, addresses, QUERY);
    let (mut near, mut far) = tokio::join!(biased; ask(&region_peers), ask(&far_peers));
    far.retain(|(_, one)| one.is_strong_voter);
    // The handshakes have compared the marks, except with peers of older releases.
    let forgotten = near.iter().chain(&far).find_map(|(_, one)| lost_since(one, own.counter, log));
    if let Some(why) = forgotten {
        starts.note_evidence(why);
    }
    let rollback = starts.evidence();
    if let Some(why) = &rollback {
        starts.store();
        // Without a majority, quarantined data could not be rebuilt.
        while !near.iter().any(|(_, one)| one.is_led) {
            if rt::now() >= deadline {
                return Err(CheckError::RolledBack(why.clone()));
            }
            rt::sleep(POLL_INTERVAL).await;
            near = ask(&region_peers).await;
        }
    }
    let remembered = near.iter().chain(&far).map(|(_, one)| one.start).max().unwrap_or(0);
    let witnesses = near.into_iter().chain(far).map(|(address, _)| address).collect();
    Ok(Findings { rollback, witnesses, remembered })
}

/// The peer addresses of the nodes that may share strong partitions with this one.
fn other_regions(
    options: &Options,
    identity: &IdentityFile,
    log: &BTreeMap<u64, RecoveredGroup>,
) -> Vec<String> {
    let is_strong = |group: &u64| matches!(GroupId::from_u64(*group), GroupId::Partition(id) if id.is_cluster_wide());
    let is_asked =
        log.keys().any(is_strong) && !rt::is_planted(rt::Planted::StrongRegionalRollbackCheck);
    let others =
        identity.members().into_values().filter(|it| is_asked && it.region != options.region);
    others.map(|it| it.addresses.peer).collect()
}

impl Findings {
    /// Advances the counter and reports it. Call it once a rollback has been recorded.
    pub async fn count_start(
        self,
        options: &Options,
        identity: &IdentityFile,
        peers: &Peers,
        starts: &StartCounter,
    ) {
        // The clock runs much faster than any counter, so it also overtakes the marks of unreachable peers.
        if !evidence::must_be_complete(identity, starts)
            && let Err(error) = starts.renew(self.remembered.max(options.clock.now_ms()))
        {
            tracing::warn!(error, "cannot renew the start history");
        }
        starts.advance();
        if let Some(own) = starts.own() {
            report_at(options, peers, &self.witnesses, own).await;
        }
    }
}

/// Reports the counter to the peers at some addresses, and returns their responses.
async fn report_at(
    options: &Options,
    peers: &Peers,
    addresses: &[String],
    own: StartMark,
) -> Vec<(String, Remembered)> {
    let (message, timeout) = (&started(options.node, own), options.rollback_check_timeout);
    let asked = addresses.iter().map(|to| async move {
        let answer = peers.call_addr(to, Kind::Control, message.clone(), timeout).await;
        Some((to.clone(), remembered(answer)?))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

fn started(node: NodeId, own: StartMark) -> Bytes {
    let (start, id) = (own.counter, own.start);
    Bytes::from(encode(&ControlRequest::Started { node: node.0, start, id, tag: rt::random() }))
}

fn remembered(answer: Result<Bytes, CallError>) -> Option<Remembered> {
    match decode(&answer.ok()?) {
        Ok(ControlAnswer::Started(remembered)) => Some(remembered),
        // A node of release 0.1.0 records nothing.
        Ok(_) | Err(_) => None,
    }
}

/// Advances the counter and reports it, until the directory turns out to have been rolled back.
pub async fn report_periodically(node: Arc<ProcessGuard>) {
    let mut confirmed = BTreeSet::new();
    loop {
        if let Some(why) = evidence::of_rollback(&node.identity_file, &node.starts) {
            return give_up(&node, why).await;
        }
        let round = join(report(&node, &mut confirmed), rt::sleep(REPORT_INTERVAL));
        tokio::select! {
            biased;
            () = node.starts.found_evidence() => continue,
            _ = round => {}
        }
        if !recipients(&node).is_empty() && node.duplicate.get().is_none() {
            let starts = Arc::clone(&node.starts);
            rt::blocking(move || starts.advance()).await;
        }
    }
}

/// Ends the process once a peer that was unreachable during the start has proved a rollback. The transport has
/// already cut the node off by then.
async fn give_up(node: &ProcessGuard, why: String) {
    let starts = Arc::clone(&node.starts);
    rt::blocking(move || starts.store()).await;
    // A copy of a running node looks the same, but its operator needs other advice.
    let (own, tag) = ((&node.peers, &node.options), node.starts.tag());
    node.passes(survey::region_peers(own, &node.identity_file, tag, COPY_CHECK_TIMEOUT).await);
    node.duplicate.get_or_init(|| CheckError::RolledBack(why).to_string());
}

/// The region peers, and the live nodes of other regions that share a strong partition with this one.
fn recipients(node: &ProcessGuard) -> BTreeSet<NodeId> {
    let strong =
        node.strong_voters().into_iter().filter(|it| *it != node.id() && node.answers(*it));
    let (near, mut far) = members::others(node);
    // The counter of an empty directory must overtake what any of them remembers.
    let has_lost_log = node.identity_file.loss().is_some()
        && node.identity_file.feature_level().allows(Feature::StrongTables);
    far.retain(|it| has_lost_log && node.answers(*it));
    near.into_iter().chain(far).chain(strong).collect()
}

/// Reports the counter once to the region peers, and compares it with what they remember. `confirmed` holds
/// the peers that have confirmed that this process is no copy.
pub async fn report(node: &Arc<ProcessGuard>, confirmed: &mut BTreeSet<NodeId>) {
    let Some(own) = node.starts.own() else { return };
    let reports = recipients(node).into_iter().map(|peer| {
        let is_confirmed = confirmed.contains(&peer);
        async move {
            if !is_confirmed && !node.is_known_to(peer).await {
                return None;
            }
            let timeout = node.options.rollback_check_timeout;
            let answer = node.peers.call(peer, Kind::Control, started(node.id(), own), timeout);
            let remembered = remembered(answer.await)?;
            if !rt::is_planted(rt::Planted::StrongRegionalRollbackCheck) {
                // A peer of an older release sends no mark in the handshake.
                let mark = StartMark { counter: remembered.start, start: None };
                evidence::compare(&node.identity_file, &node.starts, peer, mark).ok()?;
            }
            Some(peer)
        }
    });
    *confirmed = join_all(reports).await.into_iter().flatten().collect();
}

impl ProcessGuard {
    /// The voters of the strong partitions of which this node has a replica.
    fn strong_voters(&self) -> BTreeSet<NodeId> {
        let strong = self.hosting.partitions().into_iter().filter(|hosted| hosted.strong.is_some());
        strong.flat_map(|hosted| hosted.group.status().voters).collect()
    }

    /// What this node has recorded about a peer that reports its start counter.
    pub async fn remember(&self, node: u64, mark: StartMark, tag: u64) -> Remembered {
        // A process without a cluster may yet join another one, which uses the same node ids.
        let mark = if self.peers.identity().cluster().is_some() { mark } else { QUERY };
        let start = self.starts.hear(node, mark, tag);
        let awake = self.hosting.led_awake().into_iter();
        let awake = awake.filter_map(|(id, status)| {
            // A later leader may have truncated entries that are not committed.
            Some((id, status.applied?.min(*status.matched.get(&NodeId(node))?)))
        });
        let sleeping = self.hosting.sleeping_partitions().into_iter();
        let sleeping = sleeping
            .filter(|one| one.status.matched.contains_key(&NodeId(node)))
            .filter_map(|one| Some((GroupId::Partition(one.spec.partition), one.agreed?)));
        let acked = awake.chain(sleeping).map(|(id, index)| (id.to_u64(), index.0)).collect();
        let region = self.hosting.group(GroupId::Region).filter(|group| group.leading().is_some());
        let is_led = match region {
            Some(region) => {
                // The node that asks must still be waiting for the response.
                let timeout = self.options.rollback_check_timeout / 2;
                matches!(rt::timeout(timeout, region.read_barrier()).await, Ok(Ok(())))
            }
            None => false,
        };
        Remembered {
            start,
            acked,
            is_led,
            is_strong_voter: self.strong_voters().contains(&NodeId(node)),
        }
    }
}
