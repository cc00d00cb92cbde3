//! The router's side of handovers: its fencing tokens, and when its traffic returns to a preferred region.
//!
//! # Invariants
//!
//! - Every request carries a token for each region that precedes the current one.
//! - Traffic returns only when a completed handover covers its token, unless the cluster has no handovers.
//! - A token that such a handover covers is renewed only together with a decision not to return, which is reported.
//!
//! Tested by `region_selector/tests/handover.rs`.

use super::{Move, Reason, RegionSelector, Status};
use meridian_api::fencing::Tokens;
use meridian_control::global::Handover;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a fence may hold traffic while its outcome cannot be read. The nodes cancel an attempt after 2 s.
const FENCED_MAX: Duration = Duration::from_secs(3);
/// Refusals that are further apart belong to different fences. Held requests are resent more often.
const REFUSAL_GAP_MAX: Duration = Duration::from_millis(1_500);

/// The router's state for a return to one region.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Return {
    /// None before the first record, and below the feature level of handovers.
    record: Option<Handover>,
    /// Before the first record it is the saved one, or zero, which every fence refuses.
    token: u64,
    /// Requests go without the token, because a fence held them for too long.
    is_overridden: bool,
    /// The token comes from the state file.
    is_resumed: bool,
    /// Since when a completed handover has covered the token.
    released_since: Option<Duration>,
}

impl Return {
    fn is_released(&self) -> bool {
        let completed = self.record.as_ref().and_then(|record| record.completed);
        completed.is_some_and(|completed| completed.epoch >= self.token)
    }

    fn renew(&mut self) {
        let record = self.record.take();
        let token = record.as_ref().map_or(0, |record| record.epoch);
        *self = Return { record, token, ..Return::default() };
    }
}

/// A series of refusals by a fence.
#[derive(Debug, Clone)]
pub(super) struct Fenced {
    tokens: Tokens,
    first: Duration,
    last: Duration,
}

/// Where a router is while it waits for a handover. It is saved, because a restart in the preferred region would
/// be a return without a proof.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    region: String,
    /// The tokens of the regions to which it would return.
    tokens: BTreeMap<String, u64>,
}

impl RegionSelector {
    /// None in the preferred region, and in a cluster without handovers.
    pub fn waiting(&self) -> Option<Waiting> {
        let preferred = self.regions.iter().take(self.preferred_before);
        let preferred =
            preferred.filter(|it| it.handover.record.is_some() || it.handover.is_resumed);
        let tokens: BTreeMap<_, _> =
            preferred.map(|it| (it.name.clone(), it.handover.token)).collect();
        let region = self.regions.get(self.current)?.name.clone();
        (!tokens.is_empty()).then_some(Waiting { region, tokens })
    }

    /// Continues where an earlier process waited. It follows [`RegionSelector::restore`].
    pub fn resume(&mut self, waiting: Waiting) {
        let at = self.position(&waiting.region);
        let Some(at) = at.filter(|at| *at >= self.current && !self.regions[*at].is_left()) else {
            return;
        };
        let mut preferred_before = None;
        for (position, region) in self.regions.iter_mut().enumerate().take(at) {
            if let Some(token) = waiting.tokens.get(&region.name) {
                (region.handover.token, preferred_before) = (*token, Some(position + 1));
                region.handover.is_resumed = true;
            }
        }
        if let Some(preferred_before) = preferred_before {
            (self.current, self.preferred_before) = (at, preferred_before);
        }
    }

    /// The cluster's record of a region's handovers. It must be passed together with the region's record.
    pub fn handover_recorded(&mut self, name: &str, record: Handover) {
        let Some(at) = self.position(name) else { return };
        let state = &mut self.regions[at].handover;
        if state.record.as_ref().is_some_and(|known| known.epoch > record.epoch) {
            return;
        }
        let has_advanced = state.record.as_ref().is_none_or(|known| known.epoch < record.epoch);
        state.record = Some(record);
        if !has_advanced {
            return;
        }
        if at >= self.current || !state.is_released() {
            state.renew();
        }
        // A refusal does not name its fence, so an override has removed the other regions' tokens too.
        for other in self.regions.iter_mut().filter(|it| !it.handover.is_released()) {
            other.handover.is_overridden = false;
        }
    }

    /// The fencing tokens of requests to the current region.
    pub fn tokens(&self) -> Tokens {
        let preceding = self.regions.iter().take(self.current).filter(|region| {
            let has_handovers = region.record.is_none() || region.handover.record.is_some();
            has_handovers && !region.handover.is_overridden
        });
        preceding.fold(Tokens::default(), |all, it| all.with(&it.name, it.handover.token))
    }

    /// A fence has refused a request. Returns true if this ends the protection of the router's traffic.
    pub fn fenced(&mut self, now: Duration) -> bool {
        let tokens = self.tokens();
        let earlier = self.fenced.take();
        let earlier = earlier.filter(|it| it.tokens == tokens && now < it.last + REFUSAL_GAP_MAX);
        let first = earlier.map_or(now, |earlier| earlier.first);
        if now < first + FENCED_MAX || tokens.is_empty() {
            self.fenced = Some(Fenced { tokens, first, last: now });
            return false;
        }
        self.regions.iter_mut().take(self.current).for_each(|it| it.handover.is_overridden = true);
        true
    }

    /// The region for which this router must request a handover, with its token.
    pub fn wanted_handover(&self, now: Duration) -> Option<(usize, u64)> {
        let at = self.usable(now).find(|at| self.would_return(*at, now))?;
        let region = &self.regions[at];
        let is_active = region.record.as_ref().is_some_and(|it| it.status == Status::Active);
        let is_wanted =
            is_active && region.handover.record.is_some() && !region.handover.is_released();
        is_wanted.then_some((at, region.handover.token))
    }

    /// How often the router has stayed although a handover had released its traffic to a region that it prefers.
    pub fn declined_returns(&self) -> u64 {
        self.declined_returns
    }

    /// The preferred region to which the traffic may return now.
    pub(super) fn return_target(&self, now: Duration) -> Option<(usize, Reason)> {
        (0..self.current).filter(|at| self.would_return(*at, now)).find_map(|at| {
            let state = &self.regions[at].handover;
            let Some(record) = &state.record else {
                return self.is_usable(at, now).then_some((at, Reason::Preference));
            };
            // The proof has shown that the region works, so one response suffices.
            let is_proven = record.completed?.is_proven && !state.is_overridden;
            let reason = if is_proven { Reason::Preference } else { Reason::Unproven };
            (state.is_released() && self.responds(at, now)).then_some((at, reason))
        })
    }

    /// Renews the tokens of the regions to which the traffic was released but does not return. If such a region does
    /// not respond, this is a new failover from it.
    pub(super) fn decline_returns(&mut self, now: Duration) -> Option<Move> {
        for at in 0..self.current {
            if !self.regions[at].handover.is_released() {
                continue;
            }
            let since = *self.regions[at].handover.released_since.get_or_insert(now);
            let would_return = self.would_return(at, now);
            if would_return && now < since + self.policy.leave_after {
                continue;
            }
            // A router that has just started was not part of that handover.
            let was_there = self.regions[at].last_ok.is_some();
            self.regions[at].handover.renew();
            if was_there && at < self.return_bound() && self.refuses(at).is_none() {
                self.declined_returns += 1;
            }
            if was_there && would_return {
                self.abandon(at, Reason::Silent);
                let (from, to) = (at, self.current);
                return Some(Move { from, to, reason: Reason::Silent, is_last_resort: false });
            }
        }
        None
    }

    /// Resets the tokens of the regions that no longer precede the current one.
    pub(super) fn renew_unused_tokens(&mut self) {
        self.regions.iter_mut().skip(self.current).for_each(|region| region.handover.renew());
    }

    /// Follows the other routers if this one has missed both its return to a region and the next evacuation of that
    /// region. The evacuation's target keeps their traffic, even if they would otherwise prefer a third region.
    pub(super) fn follow_missed_evacuation(&mut self, now: Duration) -> Option<Move> {
        let mut preferred = self.regions.iter().take(self.return_bound());
        let missed = preferred.position(|it| it.handover.is_released() && !it.is_left())?;
        let reason = Reason::Recorded(self.refuses(missed)?);
        let to = self.evacuation_target(missed, now)?;
        // If the target has been out of service since then, the records do not show where the other routers are.
        let (evacuated, target) = (&self.regions[missed], &self.regions[to]);
        let is_direct = evacuated.handover.record.as_ref()?.evacuated_to.as_ref()? == &target.name;
        if !is_direct
            || target.record.as_ref()?.restored_ms > evacuated.record.as_ref()?.restored_ms
        {
            return None;
        }
        let step = (to != self.current).then(|| self.move_to(to, reason, now));
        self.preferred_before = to.min(missed + 1);
        step
    }

    /// The region that serves the requests which the evacuated region `at` forwards, if this router can use it.
    pub(super) fn evacuation_target(&self, mut at: usize, now: Duration) -> Option<usize> {
        for _ in 0..self.regions.len() {
            let record = self.regions[at].handover.record.as_ref()?;
            self.refuses(at)?;
            at = self.position(record.evacuated_to.as_ref()?)?;
            if self.refuses(at).is_none() {
                return (self.is_healthy(at, now) && !self.regions[at].is_left()).then_some(at);
            }
        }
        None
    }
}
