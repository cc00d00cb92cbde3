//! How a router rejoins its group after a pause or a restart.
//!
//! The records have no history. A router that reads a completed handover together with another change cannot tell
//! their order, and thus where its group is. It keeps its fenced tokens and requests a new handover to the most
//! preferred region, which takes the whole group there.
//!
//! # Invariants
//!
//! - A handover alone never starts a rejoin, so one rejoin does not cause another.
//! - A rejoin delays other decisions by at most [`REJOIN_TIMEOUT`], and is reported if it fails.
//!
//! Tested by `region_selector/tests/order.rs`.

use super::{Move, Reason, Region, RegionSelector, Status};
use std::time::Duration;

/// Shorter than the time after which the router overrides a fence.
const REJOIN_TIMEOUT: Duration = Duration::from_millis(2_500);
/// By how much a failback advances the epoch of a region's record.
const FAILBACK_EPOCHS: u64 = 2;

/// What the router knew about a region at its previous decision.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Seen {
    pub(super) epoch: Option<u64>,
    /// The `restored_ms` with which it was abandoned.
    abandoned_at: Option<u64>,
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

    /// Whether its record may have changed since the previous decision, which can be that of an earlier process.
    fn has_changed(&self) -> bool {
        self.epoch() > self.seen.epoch && (self.seen.epoch.is_some() || self.handover.is_resumed)
    }

    /// Whether it has changed by more than its return to service.
    fn has_skipped_states(&self) -> bool {
        let epoch_max = self.seen.epoch.map(|seen| seen + FAILBACK_EPOCHS);
        self.has_changed() && (self.epoch() > epoch_max || !self.is_active())
    }

    /// Whether its abandonment has ended without a failback since the previous decision.
    fn is_readmitted(&self) -> bool {
        !self.is_left()
            && self.record.as_ref().is_some_and(|it| self.seen.abandoned_at >= Some(it.restored_ms))
    }
}

impl RegionSelector {
    pub fn is_rejoining(&self) -> bool {
        self.rejoin.is_some()
    }

    pub(super) fn mark_seen(&mut self) {
        for region in &mut self.regions {
            region.seen = Seen {
                epoch: region.epoch().max(region.seen.epoch),
                abandoned_at: region.abandoned.as_ref().and_then(|it| it.restored_ms),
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
        let is_located = first.handover.is_released() && !first.is_left() && !first.is_readmitted();
        if is_located {
            return;
        }
        let epoch = |region: &Region| region.handover.record.as_ref().map_or(0, |it| it.epoch);
        let epochs = self.regions.iter().map(epoch).collect();
        let start = earlier.or_else(|| Some((now, self.ambiguous_handover()?)));
        self.rejoin = start.map(|(since, missed)| Rejoin { since, missed, epochs });
    }

    /// An evacuated region may be shut down, and its traffic still moves without a loss.
    fn must_fail_over(&self, now: Duration) -> bool {
        let at = self.current;
        match self.refuses(at) {
            Some(_) => self.successor(at).is_none(),
            None => {
                !self.is_healthy(at, now) || self.policy.follow_routers && self.is_under_notice(at)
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
            target.handover.is_released()
                && (target.has_skipped_states() || target.is_readmitted() || others.any(matters))
        })
    }

    /// The handover that ends the rejoin, with its least epoch. None while the preferred region is being drained.
    pub(super) fn rejoin_handover(&self, now: Duration) -> Option<(usize, u64)> {
        let is_fit =
            |at: usize| at == self.current || self.is_healthy(at, now) && !self.is_avoided(at, now);
        let at = self.order().find(|at| self.is_open(*at) && is_fit(*at))?;
        self.regions[at].is_active().then_some((at, self.rejoin.as_ref()?.epochs[at]))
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
        let skipped: Vec<usize> = self.preceding(to).filter(|at| self.is_open(*at)).collect();
        (0..self.regions.len())
            .filter(|at| !skipped.contains(at))
            .for_each(|at| self.regions[at].handover.renew());
        (to != self.current).then(|| self.move_to(to, reason, now))
    }
}
