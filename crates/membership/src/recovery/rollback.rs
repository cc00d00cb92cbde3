//! Detects a data directory that was rolled back, such as a volume restored from a snapshot or a
//! disk that lost synced data.
//!
//! Such a node may have forgotten votes that it granted and entries that it acknowledged, so it must not open any
//! group. Each node advances a counter when it starts and every [`REPORT_INTERVAL`]; a value of that counter is a
//! *start mark*. Its peers store the latest mark and return it in every handshake, and the leaders among them know
//! which entries the node acknowledged. A starting node queries them first. If it lacks that mark or those entries, it
//! is treated as a node with a lost log (`lost_log.rs`). A running node that learns of a rollback exits, and repeats
//! the check at its next start.
//!
//! # Invariants
//!
//! - A mark is durable before any peer learns it, and is reported only to peers whose marks have been compared.
//! - Evidence is kept until the loss of the log has been recorded, or the operator discards it (`cluster_tests/recovery/offline.rs`).
//! - The data is discarded only if a majority of the region has a leader. A leader in another region does not satisfy
//!   this condition. A node waits for a leader only if there is evidence of a rollback.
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
use meridian_replica::identity::IdentityFile;
use meridian_replica::messages::control::{
    ControlRequest, ControlResponse, PeerRecord, decode, encode,
};
use meridian_replica::options::Options;
use meridian_runtime as rt;
use meridian_storage::RecoveredGroup;
use meridian_transport::{CallError, Kind, Peers, StartMark};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval at which a running node advances and reports its counter. A rollback by less than this interval can go
/// undetected.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node that was rolled back waits for its peers to elect a leader, and the polling interval.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a running node that was rolled back waits for each peer that could show it to be a copy.
const COPY_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// A mark that only queries a peer, and replaces none that the peer has stored.
const QUERY: StartMark = StartMark { counter: 0, start: None };

/// Describes what the node has lost compared with a peer's record, or returns `None` if it has lost nothing.
fn describe_loss(
    remembered: &PeerRecord,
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

/// The reason why a process must not run with its data directory.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// Contains the evidence.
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
    responders: Vec<String>,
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
        survey::region_peers(peers, options, identity, starts.tag(), timeout).await?;
    let Some(own) = starts.own_mark().filter(|_| evidence::must_be_complete(identity, starts))
    else {
        return Ok(Findings::default());
    };
    let deadline = rt::now() + ELECTION_TIMEOUT;
    // Other regions keep their marks even if this whole region was restored from snapshots.
    let far_peers = other_regions(options, identity, log);
    let ask = |addresses| report_at(options, peers, addresses, QUERY);
    let (mut near, mut far) = tokio::join!(biased; ask(&region_peers), ask(&far_peers));
    far.retain(|(_, one)| one.is_strong_voter);
    // The handshakes have compared only the marks. The peers' records are also compared with the log.
    let forgotten =
        near.iter().chain(&far).find_map(|(_, one)| describe_loss(one, own.counter, log));
    if let Some(reason) = forgotten {
        starts.record_evidence(reason);
    }
    let rollback = starts.rollback_evidence();
    if let Some(reason) = &rollback {
        starts.store();
        // Without a majority, quarantined data could not be rebuilt.
        while !near.iter().any(|(_, one)| one.is_led) {
            if rt::now() >= deadline {
                return Err(CheckError::RolledBack(reason.clone()));
            }
            rt::sleep(POLL_INTERVAL).await;
            near = ask(&region_peers).await;
        }
    }
    let remembered = near.iter().chain(&far).map(|(_, one)| one.start).max().unwrap_or(0);
    let responders = near.into_iter().chain(far).map(|(address, _)| address).collect();
    Ok(Findings { rollback, responders, remembered })
}

/// The peer addresses of the nodes that may share strong partitions with this one.
fn other_regions(
    options: &Options,
    identity: &IdentityFile,
    log: &BTreeMap<u64, RecoveredGroup>,
) -> Vec<String> {
    let is_strong = |group: &u64| matches!(GroupId::from_u64(*group), GroupId::Partition(id) if id.is_cluster_wide());
    rt::planted!(StrongRegionalRollbackCheck, return Vec::new());
    if !log.keys().any(is_strong) {
        return Vec::new();
    }
    let others = identity.members().into_values().filter(|it| it.region != options.region);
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
            && let Err(error) =
                starts.start_new_history(self.remembered.max(options.clock.now_ms()))
        {
            tracing::warn!(error, "cannot renew the start history");
        }
        starts.advance();
        if let Some(own) = starts.own_mark() {
            report_at(options, peers, &self.responders, own).await;
        }
    }
}

/// Reports the counter to the peers at some addresses, and returns their responses.
async fn report_at(
    options: &Options,
    peers: &Peers,
    addresses: &[String],
    own: StartMark,
) -> Vec<(String, PeerRecord)> {
    let message = &started_request(options.node, own);
    let timeout = options.rollback_check_timeout;
    let asked = addresses.iter().map(|to| async move {
        let response = peers.call_addr(to, Kind::Control, message.clone(), timeout).await;
        Some((to.clone(), decode_peer_record(response)?))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

fn started_request(node: NodeId, own: StartMark) -> Bytes {
    let start = own.counter;
    let id = own.start;
    Bytes::from(encode(&ControlRequest::Started { node: node.0, start, id, tag: rt::random() }))
}

fn decode_peer_record(response: Result<Bytes, CallError>) -> Option<PeerRecord> {
    match decode(&response.ok()?) {
        Ok(ControlResponse::Started(remembered)) => Some(remembered),
        Ok(_) | Err(_) => None,
    }
}

/// Advances the counter and reports it, until the directory turns out to have been rolled back.
pub async fn report_periodically(guard: Arc<ProcessGuard>) {
    let mut confirmed = BTreeSet::new();
    loop {
        if let Some(reason) = evidence::rollback_evidence(&guard.node.identity_file, &guard.starts)
        {
            return exit_after_rollback(&guard, reason).await;
        }
        let round = join(report(&guard, &mut confirmed), rt::sleep(REPORT_INTERVAL));
        tokio::select! {
            biased;
            () = guard.starts.await_evidence() => continue,
            _ = round => {}
        }
        if !recipients(&guard).is_empty() && guard.duplicate.get().is_none() {
            let starts = Arc::clone(&guard.starts);
            rt::blocking(move || starts.advance()).await;
        }
    }
}

/// Ends the process once a peer that was unreachable during the start has proved a rollback. The transport has
/// already cut the node off by then.
async fn exit_after_rollback(guard: &ProcessGuard, reason: String) {
    let node = &guard.node;
    let starts = Arc::clone(&guard.starts);
    rt::blocking(move || starts.store()).await;
    // A copy of a running node looks the same as a rollback, but its operator needs different advice.
    let tag = guard.starts.tag();
    let survey = survey::region_peers(
        &node.peers,
        &node.options,
        &node.identity_file,
        tag,
        COPY_CHECK_TIMEOUT,
    );
    guard.stop_if_duplicate(survey.await);
    guard.duplicate.get_or_init(|| CheckError::RolledBack(reason).to_string());
}

/// The region peers, and the live nodes of other regions that share a strong partition with this one.
fn recipients(guard: &ProcessGuard) -> BTreeSet<NodeId> {
    let node = &guard.node;
    let strong =
        guard.strong_voters().into_iter().filter(|it| *it != node.id() && node.is_alive(*it));
    let (near, mut far) = members::other_members(node);
    // The counter of an empty directory must exceed the mark that any of these nodes has stored.
    let has_lost_log = node.identity_file.log_loss_id().is_some();
    far.retain(|it| has_lost_log && node.is_alive(*it));
    near.into_iter().chain(far).chain(strong).collect()
}

/// Reports the counter once to the region peers, and compares it with the marks that they have stored. `confirmed`
/// contains the peers that have confirmed that this process is not a copy.
pub async fn report(guard: &Arc<ProcessGuard>, confirmed: &mut BTreeSet<NodeId>) {
    let node = &guard.node;
    let Some(own) = guard.starts.own_mark() else { return };
    let reports = recipients(guard).into_iter().map(|peer| {
        let is_confirmed = confirmed.contains(&peer);
        async move {
            if !is_confirmed && !guard.is_known_to(peer).await {
                return None;
            }
            let timeout = node.options.rollback_check_timeout;
            let response =
                node.peers.call(peer, Kind::Control, started_request(node.id(), own), timeout);
            let remembered = decode_peer_record(response.await)?;
            rt::planted!(StrongRegionalRollbackCheck, return Some(peer));
            // The handshake compared the marks only when the connection was opened.
            let mark = StartMark { counter: remembered.start, start: None };
            evidence::compare(&node.identity_file, &guard.starts, peer, mark).ok()?;
            Some(peer)
        }
    });
    *confirmed = join_all(reports).await.into_iter().flatten().collect();
}

impl ProcessGuard {
    /// The voters of the strong partitions of which this node has a replica.
    fn strong_voters(&self) -> BTreeSet<NodeId> {
        let strong =
            self.node.hosting.partitions().into_iter().filter(|hosted| hosted.strong.is_some());
        strong.flat_map(|hosted| hosted.group.status().voters).collect()
    }

    /// Records a peer's start mark, and returns what this node had recorded about that peer.
    pub async fn record_peer_start(&self, node: u64, mark: StartMark, tag: u64) -> PeerRecord {
        // A process without a cluster may yet join another one, which uses the same node ids.
        let mark = if self.node.peers.identity().cluster().is_some() { mark } else { QUERY };
        let start = self.starts.record_peer_report(node, mark, tag);
        let awake = self.node.hosting.led_awake_groups().into_iter();
        let awake = awake.filter_map(|(id, status)| {
            // A later leader may have truncated entries that are not committed.
            Some((id, status.applied?.min(*status.matched.get(&NodeId(node))?)))
        });
        let sleeping = self.node.hosting.sleeping_partitions().into_iter();
        let sleeping = sleeping
            .filter(|one| one.status.matched.contains_key(&NodeId(node)))
            .filter_map(|one| Some((GroupId::Partition(one.spec.partition), one.agreed?)));
        let acked = awake.chain(sleeping).map(|(id, index)| (id.to_u64(), index.0)).collect();
        let region =
            self.node.hosting.group(GroupId::Region).filter(|group| group.leader_term().is_some());
        let is_led = match region {
            Some(region) => {
                // Respond before the requester's timeout.
                let timeout = self.node.options.rollback_check_timeout / 2;
                matches!(rt::timeout(timeout, region.read_barrier()).await, Ok(Ok(())))
            }
            None => false,
        };
        PeerRecord {
            start,
            acked,
            is_led,
            is_strong_voter: self.strong_voters().contains(&NodeId(node)),
        }
    }
}
