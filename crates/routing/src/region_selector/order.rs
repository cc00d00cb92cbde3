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
        for index in (0..self.regions.len()).flat_map(|first| self.chain(first)) {
            if !order.contains(&index) {
                order.push(index);
            }
        }
        order.into_iter()
    }

    /// The regions that are preferred to `region`, in order.
    pub(super) fn preceding_regions(&self, region: usize) -> impl Iterator<Item = usize> + use<> {
        self.order().take_while(move |index| *index != region)
    }

    /// Whether a region is preferred to the current one.
    pub(super) fn is_preferred(&self, region: usize) -> bool {
        self.preceding_regions(self.current).any(|index| index == region)
    }

    /// The region in service at which the evacuations that begin with `index` end. None if `index` is itself in service.
    pub(super) fn evacuation_target(&self, index: usize) -> Option<usize> {
        self.out_of_service_status(index)?;
        self.chain(index).find(|index| self.out_of_service_status(*index).is_none())
    }

    /// A region and its successors. Records of different ages can form a cycle, so the length is bounded.
    fn chain(&self, first: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(first), |index| self.successor(*index)).take(self.regions.len())
    }

    /// The target of a region's evacuation.
    pub(super) fn successor(&self, index: usize) -> Option<usize> {
        let region = self.regions.get(index)?;
        if region.handover.is_supported() {
            return self.recorded_target(index);
        }
        // If the region is in service again but under a notice, the drain is ignored, so that this router agrees with
        // those that missed the drain.
        let has_lapsed = self.out_of_service_status(index).is_none()
            && self.policy.follow_routers
            && self.is_under_notice(index);
        region.drained_to.filter(|_| !has_lapsed)
    }

    fn recorded_target(&self, index: usize) -> Option<usize> {
        self.position(self.regions[index].record.as_ref()?.target.as_ref()?)
    }

    /// Retains the target in a new record of the current region, because a cluster without handovers discards it
    /// when the drain ends.
    pub(super) fn observe_drain(&mut self, index: usize) {
        if index == self.current && self.out_of_service_status(index).is_none() {
            self.regions[index].drained_to = self.recorded_target(index);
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
