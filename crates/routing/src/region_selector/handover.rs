//! The router's side of handovers: its fencing tokens, and when its traffic returns to a preferred region.
//!
//! # Invariants
//!
//! - Outside the first region, every request carries a token for each region. An evacuation that this router has not
//!   observed can make any other region preferred, and can have moved its group out of the current one.
//! - Traffic returns only after a handover has completed at an epoch at or above the router's token, unless the cluster
//!   has no handovers. Such a token is *superseded*.
//! - The superseded token of a preferred region is renewed only with a decision not to return, which is reported.
//!
//! Tested by `region_selector/tests/handover.rs`.

use super::{Move, Reason, Region, RegionSelector, Status};
use crate::fencing::Tokens;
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
pub(super) struct ReturnState {
    /// `None` before the first record.
    pub(super) record: Option<Handover>,
    /// The fencing token. Before the first record is read, this is the saved token or zero, which every fence refuses.
    token: u64,
    /// Whether requests are sent without the token, because a fence held them for too long.
    pub(super) is_overridden: bool,
    /// The token comes from the state file.
    pub(super) is_resumed: bool,
    /// The token comes from a record that this process has read.
    is_renewed: bool,
    /// Since when a completed handover has superseded the token.
    superseded_since: Option<Duration>,
}

impl ReturnState {
    /// The region's handover epoch, as last read.
    pub(super) fn epoch(&self) -> Option<u64> {
        Some(self.record.as_ref()?.epoch)
    }

    pub(super) fn is_known(&self) -> bool {
        self.record.is_some()
    }

    /// Whether a handover has completed at an epoch at or above the token.
    pub(super) fn is_superseded(&self) -> bool {
        let completed = self.record.as_ref().and_then(|record| record.completed);
        completed.is_some_and(|completed| completed.epoch >= self.token)
    }

    pub(super) fn discount_stall(&mut self, pause: Duration, now: Duration) {
        self.superseded_since = self.superseded_since.map(|since| now.min(since + pause));
    }

    pub(super) fn renew(&mut self) {
        let record = self.record.take();
        let token = record.as_ref().map_or(0, |record| record.epoch);
        *self =
            ReturnState { is_renewed: record.is_some(), record, token, ..ReturnState::default() };
    }
}

/// A series of refusals by a fence.
#[derive(Debug, Clone)]
pub(super) struct FenceRefusals {
    tokens: Tokens,
    first: Duration,
    last: Duration,
}

/// The region and tokens of a router that waits for a handover. They are saved, because a restart in the preferred
/// region would be a return without a proof.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingReturn {
    region: String,
    tokens: BTreeMap<String, u64>,
    /// The epochs of the records on which the router has acted. Empty during a rejoin, which a restart must repeat.
    #[serde(default)]
    epochs: BTreeMap<String, u64>,
    /// The regions that the router has left provisionally.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    provisional: Vec<String>,
}

impl RegionSelector {
    /// The state to save. `None` in the preferred region, and if the router has read no records.
    pub fn pending_return(&self) -> Option<PendingReturn> {
        let regions = self.token_regions().map(|index| &self.regions[index]);
        let regions = regions.filter(|it| it.handover.is_known() || it.handover.is_resumed);
        let tokens: BTreeMap<_, _> =
            regions.map(|it| (it.name.clone(), it.handover.token)).collect();
        let region = self.regions.get(self.current)?.name.clone();
        let seen = self.regions.iter().filter(|_| !self.is_rejoining());
        let epochs = seen.filter_map(|it| Some((it.name.clone(), it.seen.epoch?))).collect();
        let left = self.regions.iter().filter(|it| it.is_left_provisionally);
        let provisional = left.map(|it| it.name.clone()).collect();
        (!tokens.is_empty()).then_some(PendingReturn { region, tokens, epochs, provisional })
    }

    /// Restores the state in which an earlier process waited for a handover. Call it after [`RegionSelector::restore`].
    pub fn resume(&mut self, waiting: PendingReturn) {
        let index = self.position(&waiting.region);
        let Some(index) =
            index.filter(|index| *index >= self.current && !self.regions[*index].is_abandoned())
        else {
            return;
        };
        self.current = index;
        for index in self.token_regions() {
            let region = &mut self.regions[index];
            region.is_left_provisionally = waiting.provisional.contains(&region.name);
            if let Some(token) = waiting.tokens.get(&region.name) {
                region.handover.token = *token;
                region.handover.is_resumed = true;
                region.seen.epoch = waiting.epochs.get(&region.name).copied();
            }
        }
        self.record_decision_inputs();
    }

    /// The regions for which requests carry a token.
    fn token_regions(&self) -> Range<usize> {
        0..if self.current == 0 { 0 } else { self.regions.len() }
    }

    /// Applies the cluster's record of a region's handovers. It must be passed together with the region's record.
    pub fn apply_handover(&mut self, name: &str, record: Handover) {
        let Some(index) = self.position(name) else { return };
        let has_token = self.token_regions().contains(&index);
        let state = &mut self.regions[index].handover;
        if state.record.as_ref().is_some_and(|known| known.epoch > record.epoch) {
            return;
        }
        let has_advanced = state.record.as_ref().is_none_or(|known| known.epoch < record.epoch);
        state.record = Some(record);
        if !has_advanced {
            return;
        }
        if !has_token || !state.is_superseded() {
            state.renew();
        }
        // A refusal does not name its fence, so an override has removed the other regions' tokens too.
        for other in self.regions.iter_mut().filter(|it| !it.handover.is_superseded()) {
            other.handover.is_overridden = false;
        }
    }

    /// The fencing tokens of requests to the current region.
    pub fn tokens(&self) -> Tokens {
        let protected = self.token_regions().filter(|index| {
            let Region { record, handover, .. } = &self.regions[*index];
            let is_unknown = record.is_none() && (handover.is_resumed || *index < self.current);
            (is_unknown || handover.is_known()) && !handover.is_overridden
        });
        let protected = protected.map(|index| &self.regions[index]);
        protected.fold(Tokens::default(), |all, it| all.with(&it.name, it.handover.token))
    }

    /// Records that a fence has refused a request. Returns true if the router now overrides the fence by omitting its
    /// tokens.
    pub fn record_fence_refusal(&mut self, now: Duration) -> bool {
        let tokens = self.tokens();
        let earlier = self.fenced.take();
        let earlier = earlier.filter(|it| it.tokens == tokens && now < it.last + REFUSAL_GAP_MAX);
        let first = earlier.map_or(now, |earlier| earlier.first);
        if now < first + FENCED_MAX || tokens.is_empty() {
            self.fenced = Some(FenceRefusals { tokens, first, last: now });
            return false;
        }
        self.token_regions().for_each(|index| self.regions[index].handover.is_overridden = true);
        true
    }

    /// The region for which this router must request a handover, with its token.
    pub fn wanted_handover(&self, now: Duration) -> Option<(usize, u64)> {
        if self.is_rejoining() {
            return self.rejoin_handover(now);
        }
        let index = self
            .usable_alternatives(now)
            .find(|index| self.would_return(*index, now) && !self.is_behind(*index))?;
        let region = &self.regions[index];
        let is_active = region.record.as_ref().is_some_and(|it| it.status == Status::Active);
        let is_wanted =
            is_active && region.handover.is_known() && self.completed_handovers().is_empty();
        is_wanted.then_some((index, region.handover.token))
    }

    /// How often the router stayed in its region although a completed handover allowed it to return to a preferred one.
    pub fn declined_returns(&self) -> u64 {
        self.declined_returns
    }

    /// The regions whose completed handovers have superseded this router's tokens, each with the region to which that
    /// handover sends the traffic. The two differ if the first left service again before this router read its record.
    fn completed_handovers(&self) -> Vec<(usize, usize)> {
        let is_open = |index: &usize| self.accepts_traffic(*index);
        let completed = self.order().filter(|index| self.regions[*index].handover.is_superseded());
        let is_missed = |index: usize| {
            self.out_of_service_status(index).is_some()
                && self.is_preferred(index)
                && !self.regions[index].is_abandoned()
        };
        let destination = |index: usize| match is_missed(index) {
            true => self
                .evacuation_target(index)
                .or_else(|| self.order().find(is_open))
                .unwrap_or(index),
            false => index,
        };
        completed.map(|index| (index, destination(index))).collect()
    }

    /// Whether a completed handover allows the traffic to go to a region to which it should return.
    pub(super) fn is_return_allowed(&self, now: Duration) -> bool {
        self.completed_handovers().into_iter().any(|(_, to)| self.would_return(to, now))
    }

    /// The preferred region to which the traffic may return now.
    pub(super) fn return_target(&self, now: Duration) -> Option<(usize, Reason)> {
        self.preceding_regions(self.current)
            .filter(|index| self.would_return(*index, now))
            .find_map(|to| {
                let Region { record, handover, .. } = &self.regions[to];
                if !handover.is_known() {
                    let awaits_record = handover.is_resumed && record.is_none();
                    let is_current = !self.is_behind(to) && !self.has_gap(to);
                    return (!awaits_record && is_current && self.is_usable(to, now))
                        .then_some((to, Reason::Preference));
                }
                let (completed, _) =
                    self.completed_handovers().into_iter().find(|pair| pair.1 == to)?;
                let state = &self.regions[completed].handover;
                let is_planned = completed == to
                    || self.out_of_service_status(completed) != Some(Status::Lost)
                        && self.evacuation_target(completed) == Some(to);
                let is_proven = state.record.as_ref()?.completed?.is_proven && !state.is_overridden;
                let reason =
                    if is_planned && is_proven { Reason::Preference } else { Reason::Unproven };
                // The proof has shown that the region works, so one response suffices.
                self.responds(to, now).then_some((to, reason))
            })
    }

    /// Renews the tokens of the regions to which a completed handover allows a return that does not take place. If such
    /// a region does not respond, this counts as a new failover from it.
    pub(super) fn decline_returns(&mut self, now: Duration) -> Option<Move> {
        for (completed, index) in self.completed_handovers() {
            // Keep this token until the traffic returns, because it may be the only one that the current region
            // refuses.
            if index == self.current && self.is_return_allowed(now) {
                continue;
            }
            let since = *self.regions[completed].handover.superseded_since.get_or_insert(now);
            let would_return = self.would_return(index, now);
            // The first probe of a process also needs a new connection.
            let has_responded = self.regions[index].last_response.is_some();
            let timeout = self.policy.leave_after * if has_responded { 1 } else { 2 };
            // Wait before declining. A region's degradation often ends with its failback, and the other routers may
            // have learned that before this one.
            if self.is_preferred(index) && self.accepts_traffic(index) && now < since + timeout {
                continue;
            }
            // A router that started without a token after the handover did not take part in it.
            let ReturnState { is_resumed, is_renewed, .. } = self.regions[completed].handover;
            let took_part = is_resumed || is_renewed || has_responded;
            self.regions[completed].handover.renew();
            if took_part && self.is_preferred(index) && self.out_of_service_status(index).is_none()
            {
                self.declined_returns += 1;
            }
            if took_part && would_return {
                self.leave_silent_region(index, now);
                return Some(Move {
                    from: index,
                    to: self.current,
                    reason: Reason::Silent,
                    is_last_resort: false,
                });
            }
        }
        None
    }

    /// Resets the tokens of the regions that are not preferred to the current one.
    pub(super) fn renew_unused_tokens(&mut self) {
        let current = self.current;
        self.order()
            .skip_while(|index| *index != current)
            .for_each(|index| self.regions[index].handover.renew());
    }
}
