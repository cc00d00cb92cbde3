//! Detects a data directory that was rolled back, such as a volume restored from a snapshot or a
//! disk that lost synced data.
//!
//! Such a node may have forgotten votes that it granted and entries that it acknowledged, so it
//! must not open any group. Each node advances a counter when it starts and every [`REPORT_INTERVAL`].
//! Its region peers store the highest value they have seen, and the leaders among them know what the
//! node acknowledged. A starting node queries them first. If either value is ahead of its own state,
//! it is treated as a node with a lost log (`lost_log.rs`).
//!
//! # Invariants
//!
//! - A value of the counter is durable before any peer learns it.
//! - The counter advances only after a detected rollback has been recorded, so a crash does not hide it.
//! - The peers' responses count only if a majority has a leader. A leader in another region does not
//!   satisfy this condition. A node waits for a leader only if there is evidence of a rollback.
//!
//! Tested by `cluster_tests/recovery/damage.rs` and `cluster_tests/membership/replaced_founders.rs`.

use crate::membership::duplicate;
use crate::membership::{discovery, members};
use crate::node::Node;
use crate::startup::start_counter::StartCounter;
use crate::startup::start_error::StartError;
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_base::{GroupId, NodeId};
use meridian_control::feature_level::Feature;
use meridian_raft::rt;
use meridian_replica::identity::IdentityFile;
use meridian_replica::messages::control::{
    ControlAnswer, ControlRequest, Remembered, decode, encode,
};
use meridian_replica::options::Options;
use meridian_storage::RecoveredGroup;
use meridian_transport::{CallError, Kind, Peers};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval at which a running node advances and reports its counter. A rollback by less can go undetected.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node that was rolled back waits for its peers to elect a leader, and the polling interval.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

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

/// What a starting node has learned from its region peers, and from the other voters of its strong partitions.
#[derive(Default)]
pub struct Findings {
    /// The evidence, if the directory was rolled back.
    pub rollback: Option<String>,
    /// The addresses of the peers that responded, each with the value of the counter that it remembers.
    witnesses: Vec<(String, u64)>,
}

/// Asks the region peers whether this directory was rolled back.
///
/// # Errors
///
/// The directory is a copy of a node that is running, or it was rolled back, votes in a strong partition, and has no
/// region that could replace its replicas.
pub async fn check(
    options: &Options,
    identity: &IdentityFile,
    peers: &Peers,
    starts: &StartCounter,
    log: &BTreeMap<u64, RecoveredGroup>,
) -> Result<Findings, StartError> {
    let timeout = options.rollback_check_timeout;
    duplicate::check_listed_address(peers, options, identity).await?;
    let region_peers =
        discovery::region_peers((peers, options), identity, starts.tag(), timeout).await?;
    let Some(own) = starts.own().filter(|_| identity.log_made() && identity.loss().is_none())
    else {
        return Ok(Findings::default());
    };
    let (deadline, mut evidence) = (rt::now() + ELECTION_TIMEOUT, None);
    let (mut far_peers, mut endangers_strong) = (other_regions(options, identity, log), false);
    let mut strong_peers = Vec::new();
    loop {
        let far = std::mem::take(&mut far_peers);
        let (said, far) = tokio::join!(biased; report_at(options, peers, &region_peers, own), report_at(options, peers, &far, own));
        // They remember even if the whole region was restored from snapshots.
        strong_peers.extend(far.into_iter().filter(|(_, one)| one.is_strong_voter));
        if let Some(why) = strong_peers.iter().find_map(|(_, one)| lost_since(one, own, log)) {
            (evidence, endangers_strong) = (Some(why), true);
        }
        evidence = evidence.or_else(|| said.iter().find_map(|(_, one)| lost_since(one, own, log)));
        let is_led = said.iter().any(|(_, one)| one.is_led);
        let witnesses = said.iter().chain(&strong_peers);
        let witnesses = witnesses.map(|(address, one)| (address.clone(), one.start)).collect();
        match &evidence {
            // Without a majority, quarantined data could not be rebuilt.
            Some(_) if !is_led && rt::now() < deadline => rt::sleep(POLL_INTERVAL).await,
            Some(why) if !is_led && endangers_strong => {
                return Err(StartError::RolledBack(why.clone()));
            }
            Some(why) if !is_led => {
                tracing::error!(
                    why,
                    "the data directory was rolled back, but is used because the other nodes of the region have \
                     no leader: acknowledged writes may be lost; see docs/operations/damaged-data.md"
                );
                return Ok(Findings { rollback: None, witnesses });
            }
            Some(_) | None => return Ok(Findings { rollback: evidence, witnesses }),
        }
    }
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
    pub async fn count_start(self, options: &Options, peers: &Peers, starts: &StartCounter) {
        let (addresses, remembered): (Vec<_>, Vec<_>) = self.witnesses.into_iter().unzip();
        starts.advance(remembered.into_iter().max().unwrap_or(0));
        if let Some(own) = starts.own() {
            report_at(options, peers, &addresses, own).await;
        }
    }
}

/// Reports the counter to the peers at some addresses, and returns their responses.
async fn report_at(
    options: &Options,
    peers: &Peers,
    addresses: &[String],
    own: u64,
) -> Vec<(String, Remembered)> {
    let (message, timeout) = (&started(options.node, own), options.rollback_check_timeout);
    let asked = addresses.iter().map(|to| async move {
        let answer = peers.call_addr(to, Kind::Control, message.clone(), timeout).await;
        Some((to.clone(), remembered(answer)?))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

fn started(node: NodeId, start: u64) -> Bytes {
    Bytes::from(encode(&ControlRequest::Started { node: node.0, start, tag: rt::random() }))
}

fn remembered(answer: Result<Bytes, CallError>) -> Option<Remembered> {
    match decode(&answer.ok()?) {
        Ok(ControlAnswer::Started(remembered)) => Some(remembered),
        // A node of release 0.1.0 records nothing.
        Ok(_) | Err(_) => None,
    }
}

/// Advances the counter and reports it, for as long as the node runs and has peers in its region.
pub async fn report_periodically(node: Arc<Node>) {
    let mut confirmed = BTreeSet::new();
    loop {
        tokio::join!(biased; report(&node, &mut confirmed), rt::sleep(REPORT_INTERVAL));
        if !recipients(&node).is_empty() && node.duplicate.get().is_none() {
            advance(&node, 0).await;
        }
    }
}

/// The region peers, and the live nodes of other regions that share a strong partition with this one.
fn recipients(node: &Node) -> BTreeSet<NodeId> {
    let strong =
        node.strong_voters().into_iter().filter(|it| *it != node.id() && node.answers(*it));
    let (near, mut far) = members::others(node);
    // The counter of an empty directory must overtake what any of them remembers.
    let has_lost_log = node.identity_file.loss().is_some()
        && node.identity_file.feature_level().allows(Feature::StrongTables);
    far.retain(|it| has_lost_log && node.answers(*it));
    near.into_iter().chain(far).chain(strong).collect()
}

async fn advance(node: &Arc<Node>, remembered: u64) {
    let node = Arc::clone(node);
    rt::blocking(move || node.starts.advance(remembered)).await;
}

/// Reports the counter once to the region peers, and advances it if one remembers a higher value. `confirmed` holds
/// the peers that have confirmed that this process is no copy.
pub async fn report(node: &Arc<Node>, confirmed: &mut BTreeSet<NodeId>) {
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
            let is_voting = remembered.is_strong_voter && node.identity_file.loss().is_none();
            if is_voting
                && remembered.start > own
                && !rt::is_planted(rt::Planted::StrongRegionalRollbackCheck)
            {
                // The peer was unreachable during the start. Advancing the counter would erase the evidence.
                let why = format!(
                    "node {peer} remembers the start counter {}, which is now {own}",
                    remembered.start
                );
                let _ = node.duplicate.set(StartError::RolledBack(why).to_string());
                return None;
            }
            Some((peer, remembered.start))
        }
    });
    let said: BTreeMap<NodeId, u64> = join_all(reports).await.into_iter().flatten().collect();
    *confirmed = said.keys().copied().collect();
    if let Some(remembered) = said.into_values().max().filter(|remembered| *remembered > own) {
        tracing::warn!(
            own,
            remembered,
            "a peer remembers a later start of this node; if its data directory was restored from a copy, replace the node: see docs/operations/damaged-data.md"
        );
        advance(node, remembered).await;
    }
}

impl Node {
    /// The voters of the strong partitions of which this node has a replica.
    fn strong_voters(&self) -> BTreeSet<NodeId> {
        let strong = self.hosting.partitions().into_iter().filter(|hosted| hosted.strong.is_some());
        strong.flat_map(|hosted| hosted.group.status().voters).collect()
    }

    /// What this node has recorded about a peer that reports its start counter.
    pub(crate) async fn remember(&self, node: u64, start: u64, tag: u64) -> Remembered {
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
            start: self.starts.hear(node, start, tag),
            acked,
            is_led,
            is_strong_voter: self.strong_voters().contains(&NodeId(node)),
        }
    }
}
