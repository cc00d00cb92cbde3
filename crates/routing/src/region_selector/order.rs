//! The order of preference: the configured one, in which the target of an evacuation directly follows the evacuated
//! region until that is Active again.
//!
//! # Invariants
//!
//! - The order depends only on the configuration and the latest records, so the routers of a group
//!   agree on it whichever transitions they observed.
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
        self.position(self.regions.get(index)?.record.as_ref()?.target.as_ref()?)
    }
}
