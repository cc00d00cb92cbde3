//! Decides which region an outage concerns. Tested by `monitor/tests.rs`.

use std::collections::BTreeSet;

use meridian_client::cluster_file::Region;

use super::detector::Outage;

/// Which region was lost in an outage, or which the clients left.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failover {
    None,
    From(String),
    Unknown,
}

impl Failover {
    pub(super) fn of(outage: &Outage, regions: &[Region]) -> Failover {
        let served =
            || outage.records.iter().filter(|record| record.is_served() && record.region.is_some());
        let before = served().take_while(|record| record.ended <= outage.t0).last();
        let before = before.and_then(|record| record.region);
        let after = served().next_back().and_then(|record| record.region);
        // A move to a region that the router prefers may be a failback.
        let left = before.filter(|_| before < after).map(usize::from);
        // The strongest evidence comes first, so that a region that only stalls does not hide the loss of another.
        let evidence =
            [outage.lost_regions(), BTreeSet::from_iter(left), outage.silent_regions.clone()];
        let Some(suspects) = evidence.iter().find(|suspects| !suspects.is_empty()) else {
            let has_stayed = before.is_some() && before == after;
            let is_unharmed = outage.rto.is_some() && outage.missing.is_empty();
            return if has_stayed && is_unharmed { Failover::None } else { Failover::Unknown };
        };
        match suspects.first().and_then(|index| regions.get(*index)) {
            Some(region) if suspects.len() == 1 => Failover::From(region.name.clone()),
            Some(_) | None => Failover::Unknown,
        }
    }
}
