//! Detects a data directory that was rolled back, such as a volume restored from a snapshot or a
//! disk that lost synced data.
//!
//! Such a node may have forgotten votes that it granted and entries that it acknowledged, so it
//! must not open any group. Each start of a node has a number. Its region peers store the highest
//! number they have seen, and the leaders among them know what the node acknowledged. A starting
//! node queries them first. If either value is ahead of its own state, it is treated as a node with
//! a lost log (`lost_log.rs`).
//!
//! # Invariants
//!
//! - The number of a start is durable before any peer learns it.
//! - A region that starts as a whole does not wait: the peers' responses count only if a majority
//!   has a leader. A leader in another region does not satisfy this condition.
//!
//! Tested by `cluster_tests/recovery/damage.rs` and `cluster_tests/membership/replaced_founders.rs`.

use crate::membership::duplicate::{self, Duplicate};
use crate::membership::{discovery, members};
use crate::node::Node;
use crate::startup::start_counter::StartCounter;
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_base::{GroupId, NodeId};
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

/// Interval between attempts to notify peers that have not responded yet.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// What the node has forgotten; none where it has all.
fn lost_since(
    remembered: &Remembered,
    start: u64,
    log: &BTreeMap<u64, RecoveredGroup>,
) -> Option<String> {
    if remembered.start >= start {
        return Some(format!(
            "it was started {} times, and knows of {}",
            remembered.start,
            start - 1
        ));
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

/// Asks the region peers whether this directory was rolled back, and returns the evidence.
///
/// # Errors
///
/// The directory is a copy of a node that is running.
pub async fn forgotten(
    options: &Options,
    identity: &IdentityFile,
    peers: &Peers,
    starts: &StartCounter,
    log: &BTreeMap<u64, RecoveredGroup>,
) -> Result<Option<String>, Duplicate> {
    let timeout = options.rollback_check_timeout;
    let region_peers = async {
        duplicate::check_listed_address(peers, options, identity).await?;
        discovery::region_peers((peers, options), identity, starts.tag(), timeout).await
    };
    let region_peers = region_peers.await.inspect_err(|_| starts.take_back())?;
    let Some(own) = starts.own().filter(|_| identity.log_made() && identity.loss().is_none())
    else {
        return Ok(None);
    };
    let message = started(options.node, own);
    let asked =
        region_peers.iter().map(|to| peers.call_addr(to, Kind::Control, message.clone(), timeout));
    let said: Vec<Remembered> = join_all(asked).await.into_iter().filter_map(remembered).collect();
    said.iter().for_each(|remembered| starts.go_on_above(remembered.start));
    // Without a majority, quarantined data could not be rebuilt.
    let is_led = said.iter().any(|remembered| remembered.is_led);
    Ok(said.iter().find_map(|remembered| lost_since(remembered, own.0, log)).filter(|_| is_led))
}

fn started(node: NodeId, (start, tag): (u64, u64)) -> Bytes {
    Bytes::from(encode(&ControlRequest::Started { node: node.0, start, tag }))
}

fn remembered(answer: Result<Bytes, CallError>) -> Option<Remembered> {
    match decode(&answer.ok()?) {
        Ok(ControlAnswer::Started(remembered)) => Some(remembered),
        // A node of release 0.1.0 records nothing.
        Ok(_) | Err(_) => None,
    }
}

/// Reports this start to region peers that were unreachable at the time or that join later.
pub async fn report_start(node: Arc<Node>) {
    let mut told = BTreeSet::new();
    let Some(own) = node.starts.own() else { return };
    loop {
        report_to(&node, own, &mut told).await;
        rt::sleep(REPORT_INTERVAL).await;
    }
}

/// Reports this start once to the region peers that are not in `told`, and adds those that respond.
pub async fn report_to(node: &Node, own: (u64, u64), told: &mut BTreeSet<NodeId>) {
    let (mut waiting, _) = members::others(node);
    waiting.retain(|peer| !told.contains(peer));
    for peer in waiting {
        if !node.is_known_to(peer).await {
            continue;
        }
        let timeout = node.options.rollback_check_timeout;
        let answer = node.peers.call(peer, Kind::Control, started(node.id(), own), timeout);
        if let Some(remembered) = remembered(answer.await) {
            node.starts.go_on_above(remembered.start);
            told.insert(peer);
        }
    }
}

impl Node {
    /// What this node has recorded about a peer that has started.
    pub(crate) async fn remember(&self, node: u64, start: u64, tag: u64) -> Remembered {
        let acked =
            self.hosting.led().into_iter().filter_map(|(id, status)| {
                Some((id.to_u64(), status.matched.get(&NodeId(node))?.0))
            });
        let acked = acked.collect();
        let region = self.hosting.group(GroupId::Region).filter(|group| group.leading().is_some());
        let is_led = match region {
            Some(region) => {
                // The node that asks must still be waiting for the response.
                let timeout = self.options.rollback_check_timeout / 2;
                matches!(rt::timeout(timeout, region.read_barrier()).await, Ok(Ok(())))
            }
            None => false,
        };
        Remembered { start: self.starts.hear(node, start, tag), acked, is_led }
    }
}
