//! The router's side of handovers: its fencing tokens, and when its traffic returns to a preferred region.
//!
//! # Invariants
//!
//! - Outside the first region, every request carries a token for each region. An evacuation that this router has not
//!   observed can make any other region preferred, and can have moved its group out of the current one.
//! - Traffic returns only when a completed handover covers its token, unless the cluster has no handovers.
//! - The covered token of a preferred region is renewed only with a decision not to return, which is reported.
//!
//! Tested by `region_selector/tests/handover.rs`.

use super::{Move, Reason, Region, RegionSelector, Status};
use meridian_api::fencing::Tokens;
use meridian_control::global::Handover;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// How long a fence may hold traffic while its outcome cannot be read. The nodes cancel an attempt after 2 s.
const FENCED_MAX: Duration = Duration::from_secs(3);
/// Refusals that are further apart belong to different fences. Held requests are resent more often.
const REFUSAL_GAP_MAX: Duration = Duration::from_millis(1_500);

/// The router's state for a return to one region.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Return {
    /// None before the first record, and below the feature level of handovers.
    pub(super) record: Option<Handover>,
    /// Before the first record it is the saved one, or zero, which every fence refuses.
    token: u64,
    /// Requests go without the token, because a fence held them for too long.
    pub(super) is_overridden: bool,
    /// The token comes from the state file.
    pub(super) is_resumed: bool,
    /// The token comes from a record that this process has read.
    is_renewed: bool,
    /// Since when a completed handover has covered the token.
    released_since: Option<Duration>,
}

impl Return {
    /// The region's handover epoch, as last read.
    pub(super) fn epoch(&self) -> Option<u64> {
        Some(self.record.as_ref()?.epoch)
    }

    pub(super) fn is_supported(&self) -> bool {
        self.record.is_some()
    }

    pub(super) fn is_released(&self) -> bool {
        let completed = self.record.as_ref().and_then(|record| record.completed);
        completed.is_some_and(|completed| completed.epoch >= self.token)
    }

    pub(super) fn discount_stall(&mut self, pause: Duration, now: Duration) {
        self.released_since = self.released_since.map(|since| now.min(since + pause));
    }

    pub(super) fn renew(&mut self) {
        let record = self.record.take();
        let token = record.as_ref().map_or(0, |record| record.epoch);
        *self = Return { is_renewed: record.is_some(), record, token, ..Return::default() };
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
    tokens: BTreeMap<String, u64>,
    /// The epochs of the records on which the router has acted. Empty during a rejoin, which a restart must repeat.
    #[serde(default)]
    epochs: BTreeMap<String, u64>,
}

impl RegionSelector {
    /// None in the preferred region, and in a cluster without handovers.
    pub fn waiting(&self) -> Option<Waiting> {
        let regions = self.token_regions().map(|at| &self.regions[at]);
        let regions = regions.filter(|it| it.handover.is_supported() || it.handover.is_resumed);
        let tokens: BTreeMap<_, _> =
            regions.map(|it| (it.name.clone(), it.handover.token)).collect();
        let region = self.regions.get(self.current)?.name.clone();
        let seen = self.regions.iter().filter(|_| !self.is_rejoining());
        let epochs = seen.filter_map(|it| Some((it.name.clone(), it.seen.epoch?))).collect();
        (!tokens.is_empty()).then_some(Waiting { region, tokens, epochs })
    }

    /// Continues where an earlier process waited. It follows [`RegionSelector::restore`].
    pub fn resume(&mut self, waiting: Waiting) {
        let at = self.position(&waiting.region);
        let Some(at) = at.filter(|at| *at >= self.current && !self.regions[*at].is_left()) else {
            return;
        };
        self.current = at;
        for at in self.token_regions() {
            let region = &mut self.regions[at];
            if let Some(token) = waiting.tokens.get(&region.name) {
                (region.handover.token, region.handover.is_resumed) = (*token, true);
                region.seen.epoch = waiting.epochs.get(&region.name).copied();
            }
        }
        self.mark_seen();
    }

    /// The regions for which requests carry a token.
    fn token_regions(&self) -> Range<usize> {
        0..if self.current == 0 { 0 } else { self.regions.len() }
    }

    /// The cluster's record of a region's handovers. It must be passed together with the region's record.
    pub fn handover_recorded(&mut self, name: &str, record: Handover) {
        let Some(at) = self.position(name) else { return };
        let has_token = self.token_regions().contains(&at);
        let state = &mut self.regions[at].handover;
        if state.record.as_ref().is_some_and(|known| known.epoch > record.epoch) {
            return;
        }
        let has_advanced = state.record.as_ref().is_none_or(|known| known.epoch < record.epoch);
        state.record = Some(record);
        if !has_advanced {
            return;
        }
        if !has_token || !state.is_released() {
            state.renew();
        }
        // A refusal does not name its fence, so an override has removed the other regions' tokens too.
        for other in self.regions.iter_mut().filter(|it| !it.handover.is_released()) {
            other.handover.is_overridden = false;
        }
    }

    /// The fencing tokens of requests to the current region.
    pub fn tokens(&self) -> Tokens {
        let protected = self.token_regions().filter(|at| {
            let Region { record, handover, .. } = &self.regions[*at];
            let is_unknown = record.is_none() && (handover.is_resumed || *at < self.current);
            (is_unknown || handover.is_supported()) && !handover.is_overridden
        });
        let protected = protected.map(|at| &self.regions[at]);
        protected.fold(Tokens::default(), |all, it| all.with(&it.name, it.handover.token))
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
        self.token_regions().for_each(|at| self.regions[at].handover.is_overridden = true);
        true
    }

    /// The region for which this router must request a handover, with its token.
    pub fn wanted_handover(&self, now: Duration) -> Option<(usize, u64)> {
        if self.is_rejoining() {
            return self.rejoin_handover(now);
        }
        let at = self.usable(now).find(|at| self.would_return(*at, now) && !self.is_behind(*at))?;
        let region = &self.regions[at];
        let is_active = region.record.as_ref().is_some_and(|it| it.status == Status::Active);
        let is_wanted = is_active && region.handover.is_supported() && self.releases().is_empty();
        is_wanted.then_some((at, region.handover.token))
    }

    /// How often the router has stayed although a handover had released its traffic to a region that it prefers.
    pub fn declined_returns(&self) -> u64 {
        self.declined_returns
    }

    /// The regions whose completed handovers cover this router's tokens, each with the region to which that handover
    /// sends the traffic. The two differ if the former has left service again before this router read its record.
    fn releases(&self) -> Vec<(usize, usize)> {
        let is_open = |at: &usize| self.is_open(*at);
        let released = self.order().filter(|at| self.regions[*at].handover.is_released());
        let is_missed = |at: usize| {
            self.refuses(at).is_some() && self.is_preferred(at) && !self.regions[at].is_left()
        };
        let destination = |at: usize| match is_missed(at) {
            true => self.evacuation_target(at).or_else(|| self.order().find(is_open)).unwrap_or(at),
            false => at,
        };
        released.map(|at| (at, destination(at))).collect()
    }

    /// Whether a handover has released the traffic to a region to which it should return.
    pub(super) fn is_released(&self, now: Duration) -> bool {
        self.releases().into_iter().any(|(_, to)| self.would_return(to, now))
    }

    /// The preferred region to which the traffic may return now.
    pub(super) fn return_target(&self, now: Duration) -> Option<(usize, Reason)> {
        self.preceding(self.current).filter(|at| self.would_return(*at, now)).find_map(|to| {
            let Region { record, handover, .. } = &self.regions[to];
            if !handover.is_supported() {
                let awaits_record = handover.is_resumed && record.is_none();
                let is_current = !self.is_behind(to) && !self.has_gap(to);
                return (!awaits_record && is_current && self.is_usable(to, now))
                    .then_some((to, Reason::Preference));
            }
            let (released, _) = self.releases().into_iter().find(|release| release.1 == to)?;
            let state = &self.regions[released].handover;
            let is_planned = released == to
                || self.refuses(released) != Some(Status::Lost)
                    && self.evacuation_target(released) == Some(to);
            let is_proven = state.record.as_ref()?.completed?.is_proven && !state.is_overridden;
            let reason =
                if is_planned && is_proven { Reason::Preference } else { Reason::Unproven };
            // The proof has shown that the region works, so one response suffices.
            self.responds(to, now).then_some((to, reason))
        })
    }

    /// Renews the tokens of the regions to which the traffic was released but does not return. If such a region does
    /// not respond, this is a new failover from it.
    pub(super) fn decline_returns(&mut self, now: Duration) -> Option<Move> {
        for (released, at) in self.releases() {
            // Until the return, this can be the only token that the current region refuses.
            if at == self.current && self.is_released(now) {
                continue;
            }
            let since = *self.regions[released].handover.released_since.get_or_insert(now);
            let would_return = self.would_return(at, now);
            // The first probe of a process also needs a new connection.
            let has_responded = self.regions[at].last_ok.is_some();
            let timeout = self.policy.leave_after * if has_responded { 1 } else { 2 };
            // A failback often ends together with a degradation, which the other routers may already know.
            if self.is_preferred(at) && self.is_open(at) && now < since + timeout {
                continue;
            }
            // A router that has started without a token since the handover was not part of it.
            let Return { is_resumed, is_renewed, .. } = self.regions[released].handover;
            let took_part = is_resumed || is_renewed || has_responded;
            self.regions[released].handover.renew();
            if took_part && self.is_preferred(at) && self.refuses(at).is_none() {
                self.declined_returns += 1;
            }
            if took_part && would_return {
                self.abandon(at, Reason::Silent);
                let (from, to) = (at, self.current);
                return Some(Move { from, to, reason: Reason::Silent, is_last_resort: false });
            }
        }
        None
    }

    /// Resets the tokens of the regions that are not preferred to the current one.
    pub(super) fn renew_unused_tokens(&mut self) {
        let current = self.current;
        self.order()
            .skip_while(|at| *at != current)
            .for_each(|at| self.regions[at].handover.renew());
    }
}
