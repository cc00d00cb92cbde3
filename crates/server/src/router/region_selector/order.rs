//! The order of preference: the configured one, in which the target of an evacuation directly follows the evacuated
//! region until that is Active again.
//!
//! # Invariants
//!
//! - In a cluster with handovers, the order depends only on the configuration and the latest records, so the routers
//!   of a group agree on it whichever transitions they observed.
//! - The first configured region is always first.
//!
//! Tested by `region_selector/tests/order.rs`.

use super::RegionSelector;

impl RegionSelector {
    /// All regions, the most preferred first.
    pub(super) fn order(&self) -> impl Iterator<Item = usize> + use<> {
        let mut order = Vec::with_capacity(self.regions.len());
        for at in (0..self.regions.len()).flat_map(|first| self.chain(first)) {
            if !order.contains(&at) {
                order.push(at);
            }
        }
        order.into_iter()
    }

    /// The regions that are preferred to `region`, in order.
    pub(super) fn preceding(&self, region: usize) -> impl Iterator<Item = usize> + use<> {
        self.order().take_while(move |at| *at != region)
    }

    /// Whether a region is preferred to the current one.
    pub(super) fn is_preferred(&self, region: usize) -> bool {
        self.preceding(self.current).any(|at| at == region)
    }

    /// The region in service at which the evacuations that begin with `at` end. None if `at` is itself in service.
    pub(super) fn evacuation_target(&self, at: usize) -> Option<usize> {
        self.refuses(at)?;
        self.chain(at).find(|at| self.refuses(*at).is_none())
    }

    /// A region and its successors. Records of different ages can form a cycle, so the length is bounded.
    fn chain(&self, first: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(first), |at| self.successor(*at)).take(self.regions.len())
    }

    /// The target of a region's evacuation.
    pub(super) fn successor(&self, at: usize) -> Option<usize> {
        let region = self.regions.get(at)?;
        if region.handover.is_supported() {
            return self.recorded_target(at);
        }
        // If the region is back but under a notice, the group meets where the routers that missed the drain are.
        let has_lapsed =
            self.refuses(at).is_none() && self.policy.follow_routers && self.is_under_notice(at);
        region.drained_to.filter(|_| !has_lapsed)
    }

    fn recorded_target(&self, at: usize) -> Option<usize> {
        self.position(self.regions[at].record.as_ref()?.target.as_ref()?)
    }

    /// Retains the target in a new record of the current region, because a cluster without handovers discards it
    /// when the drain ends.
    pub(super) fn observe_drain(&mut self, at: usize) {
        if at == self.current && self.refuses(at).is_none() {
            self.regions[at].drained_to = self.recorded_target(at);
        }
    }

    /// After a move, an observed drain counts only if the traffic is at its target.
    pub(super) fn forget_other_drains(&mut self) {
        for region in &mut self.regions {
            region.drained_to.take_if(|target| *target != self.current);
        }
        self.observe_drain(self.current);
    }
}
