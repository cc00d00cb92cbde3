//! Applies the ranking of [`crate::homes`] to the regions of a router.
//!
//! Tested by `tests/owners.rs` of `meridian-router`.

use super::RegionSelector;
use crate::fencing::Tokens;
use crate::homes::HomeRank;
use std::time::Duration;

impl RegionSelector {
    pub fn set_number(&mut self, name: &str, number: u64) {
        if let Some(index) = self.position(name) {
            self.regions[index].number = Some(number);
        }
    }

    /// The regions that could serve a table which `serving` lacks, the best first.
    pub fn homes(&self, serving: usize, now: Duration) -> Vec<usize> {
        let others = (0..self.regions.len()).filter(|index| *index != serving);
        let mut homes: Vec<_> =
            others.filter(|index| self.serves_own_tables(*index, now)).collect();
        homes.sort_by_key(|index| {
            let region = &self.regions[*index];
            HomeRank {
                is_stale: region.is_catching_up || self.is_behind(*index),
                was_evacuated_here: self.evacuation_target(*index) == Some(serving),
                is_in_service: self.accepts_traffic(*index),
                number: region.number,
            }
        });
        homes
    }

    /// The fencing tokens of a request to such a region. A failback can move that request even while the other traffic
    /// is in the first region.
    pub fn home_tokens(&self) -> Tokens {
        if self.current != 0 {
            return self.tokens();
        }
        let epochs = self.regions.iter().filter_map(|it| Some((&it.name, it.handover.epoch()?)));
        epochs.fold(Tokens::default(), |all, (name, epoch)| all.with(name, epoch))
    }
}
