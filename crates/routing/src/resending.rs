//! Chooses the next region for a request that was refused because of a table's RPO limit, or because the region reaches
//! no quorum of a strong table.
//!
//! # Invariants
//!
//! - A request is resent at most once to each region.
//! - It goes only to a region that the refusal lists, and that could take the router's traffic.
//!
//! Tested by `property_tests.rs`.

use crate::region_view::RegionView;

/// The regions that have responded to one request.
#[derive(Debug, Clone)]
pub struct Resending {
    responded: Vec<usize>,
}

impl Resending {
    pub fn after_refusal_by(region: usize) -> Self {
        Resending { responded: vec![region] }
    }

    /// The regions to try next, in the router's configured order. `listed` are those that the latest refusal lists.
    pub fn candidates(&self, listed: impl Iterator<Item = RegionView>) -> Vec<usize> {
        let able = listed.filter(|view| view.is_usable && !view.is_behind);
        let mut regions = Vec::from_iter(able.map(|view| view.region));
        regions.retain(|region| !self.responded.contains(region));
        regions.sort_unstable();
        regions
    }

    pub fn record_response(&mut self, region: usize) {
        self.responded.push(region);
    }
}
