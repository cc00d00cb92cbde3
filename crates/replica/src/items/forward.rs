//! Forwards the requests that a frozen partition holds to the region that takes over from it.
//!
//! # Invariants
//!
//! - A request is forwarded only once the target region has everything that was written here, so no condition is
//!   evaluated on stale state.
//! - It is forwarded only once the freeze is applied. Until then, this region serves strong reads, and a new leader may
//!   lack the freeze and accept writes.
//! - It carries this region's fencing token, so the handover that thaws the partition stops it first.
//!
//! Tested by `cluster_tests/regions/handover.rs` of `meridian-node`.

use crate::items::{BACKOFF_MAX, CALL_TIMEOUT, Items, REQUEST_TIMEOUT, applicable_tokens, pages};
use crate::messages::items::{
    Destination, ItemRequest, ItemResponse, decode_response, encode_request,
};
use crate::partitions::guard::{HOLD_MAX, REFUSAL_GAP_MAX};
use crate::partitions::handover_fence::override_counter;
use crate::partitions::hosting::HostedPartition;
use crate::refused::Refused;
use async_trait::async_trait;
use bytes::Bytes;
use meridian_base::{NodeId, PartitionId, TableId};
use meridian_partition::header::Freeze;
use meridian_routing::fencing::{Hold, Tokens};
use meridian_runtime as rt;
use meridian_transport::CallError;
use std::sync::Mutex;

/// The state of the region's evacuation, as item requests need it.
#[async_trait]
pub trait RegionGate: Send + Sync {
    /// Waits until the target region has everything that the frozen partition wrote. Returns false if the freeze ends
    /// or the replica is closed first.
    async fn drained(&self, partition: PartitionId, freeze: &Freeze) -> bool;

    /// Whether the region has returned to service since a freeze, so that the partition is about to be thawed.
    fn is_over(&self, table: TableId, freeze: &Freeze) -> bool;

    /// Nodes of the target region, the preferred one first.
    fn nodes_of(&self, freeze: &Freeze) -> Vec<NodeId>;
}

/// Tracks for how long the target region has been refusing this region's fencing token.
#[derive(Default)]
pub(super) struct FencedSince(Mutex<Option<Fenced>>);

struct Fenced {
    token: u64,
    since: rt::Instant,
    last: rt::Instant,
    is_overridden: bool,
}

impl FencedSince {
    fn record(&self, token: u64) {
        let mut fenced = self.0.lock().expect("the lock is not poisoned");
        let now = rt::now();
        let continues =
            |known: &&mut Fenced| known.token >= token && now < known.last + REFUSAL_GAP_MAX;
        let Some(known) = fenced.as_mut().filter(continues) else {
            *fenced = Some(Fenced { token, since: now, last: now, is_overridden: false });
            return;
        };
        known.last = now;
        if !known.is_overridden && now >= known.since + HOLD_MAX {
            known.is_overridden = true;
            override_counter().increment(1);
            tracing::warn!(
                event = "handover_overridden",
                "the outcome of a handover is unknown here; requests are forwarded without its protection"
            );
        }
    }

    fn is_overridden(&self, token: u64) -> bool {
        let fenced = self.0.lock().expect("the lock is not poisoned");
        fenced.as_ref().is_some_and(|known| known.token == token && known.is_overridden)
    }
}

impl Items {
    pub(super) async fn forward(
        &self,
        hosted: &HostedPartition,
        freeze: Freeze,
        request: &ItemRequest,
        tokens: Option<&Tokens>,
    ) -> Result<ItemResponse, Refused> {
        // The fencing token is read first, because a token that is read after a completed handover would pass that
        // handover's fence.
        let mut own_token = self.own_token();
        rt::planted!(ForwardWithoutToken, own_token = None);
        if self.gate.is_over(hosted.spec.table, &freeze) {
            return Err(Refused::Retry);
        }
        let to = Destination::Table(hosted.spec.table);
        let sender_tokens = applicable_tokens(request, tokens).cloned();
        let message = match request {
            ItemRequest::Write(_) | ItemRequest::Get(..) | ItemRequest::FenceJobs(..) => {
                encode_request(to, request)
            }
            // The sender reads the other partitions itself.
            ItemRequest::Page(page, consistency) => encode_request(
                to,
                &ItemRequest::Page(
                    Box::new(pages::restrict_to_range(page, &hosted.spec.range)),
                    *consistency,
                ),
            ),
            // A transaction is not forwarded: its sender repeats it in the other region.
            _ if sender_tokens.is_some() => return Err(Refused::Moving(Hold::Drain)),
            _ => return Err(Refused::Retry),
        };
        let Some(freeze) = hosted.replica.marks().freeze.filter(|it| it.epoch == freeze.epoch)
        else {
            return Err(Refused::Retry);
        };
        let drained = self.gate.drained(hosted.spec.partition, &freeze);
        if !rt::timeout(REQUEST_TIMEOUT, drained).await.unwrap_or(false)
            || self.gate.is_over(hosted.spec.table, &freeze)
        {
            return Err(Refused::Retry);
        }
        let sender_tokens = sender_tokens.filter(|tokens| !tokens.is_empty());
        let sender_is_fenceable = sender_tokens.as_ref().is_some_and(Tokens::has_region_token);
        let tokens = match own_token.filter(|own| !self.fenced_forwarding.is_overridden(*own)) {
            Some(own) => {
                Some(sender_tokens.unwrap_or_default().with(self.catalog().region_name(), own))
            }
            None => sender_tokens,
        };
        // A target that is Lost has no fence, but this region has one from its failback on.
        let is_fenced_here = tokens
            .as_ref()
            .is_some_and(|it| it.are_refused_by(self.catalog().state().handover_fences()));
        let response = if is_fenced_here {
            Err(Refused::Moving(Hold::Fence))
        } else {
            let nodes = self.gate.nodes_of(&freeze);
            self.send_to_region(nodes, Bytes::from(message), tokens, request.is_retryable()).await
        };
        match response {
            Err(Refused::Moving(Hold::Fence | Hold::Drain)) if !sender_is_fenceable => {
                own_token.into_iter().for_each(|own| self.fenced_forwarding.record(own));
                Err(Refused::Retry)
            }
            response => response,
        }
    }

    /// This region's handover epoch, once the global state lists the region.
    fn own_token(&self) -> Option<u64> {
        let global = self.control.global_state();
        let own = global.regions().get(self.catalog().region_name())?;
        Some(own.handover.epoch)
    }

    /// Sends a request to the first of another region's nodes that receives it.
    pub(super) async fn send_to_region(
        &self,
        nodes: Vec<NodeId>,
        message: Bytes,
        tokens: Option<Tokens>,
        is_read: bool,
    ) -> Result<ItemResponse, Refused> {
        for node in nodes {
            match self.call(node, message.clone(), tokens.as_ref(), CALL_TIMEOUT).await {
                Ok(bytes) => {
                    return decode_response(&bytes).map_or(Err(Refused::Unknown), |a| a.response);
                }
                Err(CallError::NotSent | CallError::Refused(_)) => {}
                Err(CallError::Unknown) if is_read => {}
                Err(CallError::Unknown) => return Err(Refused::Unknown),
            }
        }
        rt::sleep(BACKOFF_MAX).await;
        Err(Refused::Retry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_continuous_refusals_override_a_token() {
        let fenced = FencedSince::default();
        fenced.record(4);
        rt::sleep(2 * HOLD_MAX).await;
        for _ in 0..6 {
            fenced.record(4);
            assert!(!fenced.is_overridden(4));
            rt::sleep(HOLD_MAX / 6).await;
        }
        fenced.record(4);
        assert!(fenced.is_overridden(4) && !fenced.is_overridden(5));
    }
}
