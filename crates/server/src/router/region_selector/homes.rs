//! Ranks the regions that could serve a table which the serving region lacks.
//!
//! # Invariants
//!
//! - The ranking depends only on the regions' records and health, so the routers of a group agree without a quorum.
//! - It is the ranking by which a new replica forwards during its backfill (`replica::items::backfill`), so adding a
//!   replica in the serving region moves no traffic.
//!
//! Tested by `router/tests/owners.rs`.

use super::RegionSelector;
use meridian_api::fencing::Tokens;
use std::time::Duration;

impl RegionSelector {
    pub fn numbered(&mut self, name: &str, number: u64) {
        if let Some(at) = self.position(name) {
            self.regions[at].number = Some(number);
        }
    }

    /// A region that was evacuated to `serving` comes first, because it has the latest writes of the tables that it kept.
    /// One that was silent comes last until it has caught up, so that the return to it loses no more than a failover.
    pub fn homes(&self, serving: usize, now: Duration) -> Vec<usize> {
        let others = (0..self.regions.len()).filter(|at| *at != serving);
        let mut homes: Vec<_> = others.filter(|at| self.serves_own_tables(*at, now)).collect();
        homes.sort_by_key(|at| {
            let was_left_for_serving = self.evacuation_target(*at) == Some(serving);
            let region = &self.regions[*at];
            let is_stale = region.is_catching_up || self.is_behind(*at);
            (is_stale, !was_left_for_serving, !self.is_open(*at), region.number)
        });
        homes
    }

    /// The tokens of a request to such a region. A failback can move it even while the other traffic is in its first region.
    pub fn home_tokens(&self) -> Tokens {
        if self.current != 0 {
            return self.tokens();
        }
        let epochs = self.regions.iter().filter_map(|it| Some((&it.name, it.handover.epoch()?)));
        epochs.fold(Tokens::default(), |all, (name, epoch)| all.with(name, epoch))
    }
}
