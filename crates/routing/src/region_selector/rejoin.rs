//! How a router rejoins its group after a pause or a restart.
//!
//! The region records keep no history. A router that reads a completed handover together with another change cannot
//! tell which came first, and therefore which region its group uses. It keeps its fenced tokens and requests a new
//! handover to the most preferred region, which moves the whole group there.
//!
//! # Invariants
//!
//! - A handover alone never starts a rejoin, so one rejoin does not cause another.
//! - A rejoin delays other decisions by at most [`REJOIN_TIMEOUT`], and is reported if it fails.
//!
//! Tested by `region_selector/tests/order.rs`.

use super::{Move, Reason, Region, RegionSelector, Status};
use std::time::Duration;

/// How long a rejoin may take. This is shorter than the time after which the router overrides a fence.
const REJOIN_TIMEOUT: Duration = Duration::from_millis(2_500);
/// By how much a failback advances the epoch of a region's record.
const FAILBACK_EPOCHS: u64 = 2;

/// What the router knew about a region at its previous decision.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct PreviousDecision {
    pub(super) epoch: Option<u64>,
    /// The `restored_ms` with which the region was abandoned.
    abandoned_restored_ms: Option<u64>,
}

#[derive(Debug, Clone)]
pub(super) struct Rejoin {
    since: Duration,
    /// The target of the handover that the router missed.
    missed: usize,
    /// Each region's handover epoch after the latest change of any record. Earlier handovers prove nothing.
    epochs: Vec<u64>,
}

impl Region {
    fn epoch(&self) -> Option<u64> {
        self.record.as_ref().map(|record| record.epoch)
    }

    fn is_active(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.status == Status::Active)
    }

    /// Whether the region's record may have changed since the previous decision, which an earlier process may have
    /// made.
    fn has_changed(&self) -> bool {
        self.epoch() > self.seen.epoch && (self.seen.epoch.is_some() || self.handover.is_resumed)
    }

    /// Whether the record has changed by more than the region's return to service.
    fn has_skipped_states(&self) -> bool {
        let epoch_max = self.seen.epoch.map(|seen| seen + FAILBACK_EPOCHS);
        self.has_changed() && (self.epoch() > epoch_max || !self.is_active())
    }

    /// Whether the region's abandonment has ended without a failback since the previous decision.
    fn is_readmitted(&self) -> bool {
        !self.is_abandoned()
            && self
                .record
                .as_ref()
                .is_some_and(|it| self.seen.abandoned_restored_ms >= Some(it.restored_ms))
    }
}

impl RegionSelector {
    pub fn is_rejoining(&self) -> bool {
        self.rejoin.is_some()
    }

    pub(super) fn record_decision_inputs(&mut self) {
        for region in &mut self.regions {
            region.seen = PreviousDecision {
                epoch: region.epoch().max(region.seen.epoch),
                abandoned_restored_ms: region.abandoned.as_ref().and_then(|it| it.restored_ms),
            };
        }
    }

    /// Starts, updates or cancels a rejoin according to what the router has read since its previous decision.
    pub(super) fn review_rejoin(&mut self, now: Duration) {
        if self.must_fail_over(now) {
            self.rejoin = None;
            return;
        }
        if !self.regions.iter().any(|it| it.has_changed() || it.is_readmitted()) {
            return;
        }
        let earlier = self.rejoin.take().map(|it| (it.since, it.missed));
        // Every router prefers the first region, and from there follows the targets of evacuations.
        let first = &self.regions[0];
        let knows_group_region =
            first.handover.is_superseded() && !first.is_abandoned() && !first.is_readmitted();
        if knows_group_region {
            return;
        }
        let epoch = |region: &Region| region.handover.record.as_ref().map_or(0, |it| it.epoch);
        let epochs = self.regions.iter().map(epoch).collect();
        let start = earlier.or_else(|| Some((now, self.ambiguous_handover()?)));
        self.rejoin = start.map(|(since, missed)| Rejoin { since, missed, epochs });
    }

    /// Whether a failover must interrupt the rejoin. An evacuated region needs none even if it is shut down, because
    /// its traffic moves without a loss.
    fn must_fail_over(&self, now: Duration) -> bool {
        let index = self.current;
        match self.out_of_service_status(index) {
            Some(_) => self.successor(index).is_none(),
            None => {
                !self.is_healthy(index, now)
                    || self.policy.follow_routers && self.is_under_notice(index)
            }
        }
    }

    /// The target of a handover that was read together with another change.
    fn ambiguous_handover(&self) -> Option<usize> {
        // A drain of the current region changes neither the preferred regions nor, until it ends, the group's region.
        let own = &self.regions[self.current];
        let has_begun_drain = own.record.as_ref().is_some_and(|it| {
            it.status == Status::Draining && own.seen.epoch.map(|seen| seen + 1) == Some(it.epoch)
        });
        let matters = |it: &Region| it.has_changed() && !(has_begun_drain && it.name == own.name);
        self.regions.iter().position(|target| {
            let mut others = self.regions.iter().filter(|it| it.name != target.name);
            target.handover.is_superseded()
                && (target.has_skipped_states() || target.is_readmitted() || others.any(matters))
        })
    }

    /// The target of the handover that ends the rejoin, and its minimum epoch. `None` while the preferred region is
    /// being drained.
    pub(super) fn rejoin_handover(&self, now: Duration) -> Option<(usize, u64)> {
        let is_fit = |index: usize| {
            index == self.current || self.is_healthy(index, now) && !self.is_avoided(index, now)
        };
        let index = self.order().find(|index| self.accepts_traffic(*index) && is_fit(*index))?;
        self.regions[index].is_active().then_some((index, self.rejoin.as_ref()?.epochs[index]))
    }

    /// Ends the rejoin if its handover is complete. After the timeout, the router acts on the handovers that it missed.
    pub(super) fn finish_rejoin(&mut self, now: Duration) -> Option<Move> {
        let completed = self.rejoin_handover(now).and_then(|(to, epoch)| {
            let handover = &self.regions[to].handover;
            let is_proven =
                handover.record.as_ref()?.completed.filter(|it| it.epoch >= epoch)?.is_proven;
            let reason = if is_proven && !handover.is_overridden {
                Reason::Preference
            } else {
                Reason::Unproven
            };
            self.responds(to, now).then_some((to, reason))
        });
        let Some((to, reason)) = completed else {
            let from = self.rejoin.take_if(|it| now >= it.since + REJOIN_TIMEOUT)?.missed;
            return Some(Move {
                from,
                to: self.current,
                reason: Reason::Unproven,
                is_last_resort: false,
            });
        };
        self.rejoin = None;
        // The group may be in a preferred region that this router cannot use, which `decline_returns` reports.
        let skipped: Vec<usize> =
            self.preceding_regions(to).filter(|index| self.accepts_traffic(*index)).collect();
        (0..self.regions.len())
            .filter(|index| !skipped.contains(index))
            .for_each(|index| self.regions[index].handover.renew());
        (to != self.current).then(|| self.move_to(to, reason, now))
    }
}
