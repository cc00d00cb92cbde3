//! The regions that a drill has taken out of service so far, which decide whose loss the run has measured.

use std::collections::BTreeMap;

/// How a region left service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    /// A fault was observed to take it down, or it was marked Lost while it was isolated.
    Loss,
    Evacuation,
    /// It was marked Lost while it was reachable, which is neither a loss nor a planned move.
    Failover,
}

#[derive(Debug, Default)]
pub(super) struct Departures {
    regions: BTreeMap<String, Departure>,
    /// Whether the steps of a trial have missed the drill's clients.
    pub(super) has_missed_clients: bool,
}

impl Departures {
    /// Only the first departure of a region counts, because a later fault may hit a region that clients have left.
    pub(super) fn add(&mut self, region: &str, departure: Departure) {
        self.regions.entry(region.to_owned()).or_insert(departure);
    }

    /// The region that was lost or evacuated, if it served the clients and no other region has left.
    pub(super) fn subject(&self) -> Option<&str> {
        if self.has_missed_clients {
            return None;
        }
        let (region, departure) = self.regions.first_key_value()?;
        (self.regions.len() == 1 && *departure != Departure::Failover).then_some(region.as_str())
    }

    pub(super) fn is_planned(&self) -> bool {
        !self.regions.is_empty()
            && self.regions.values().all(|departure| *departure == Departure::Evacuation)
    }
}

#[cfg(test)]
mod tests {
    use super::Departure::{Evacuation, Failover, Loss};
    use super::*;

    #[test]
    fn only_a_region_that_was_serving_and_left_alone_is_lost() {
        for (steps, subject, is_planned) in [
            (vec![], None, false),
            (vec![("a", Loss), ("a", Failover)], Some("a"), false),
            (vec![("a", Evacuation), ("a", Loss)], Some("a"), true),
            (vec![("a", Failover), ("a", Loss)], None, false),
            (vec![("a", Loss), ("b", Evacuation)], None, false),
        ] {
            let mut departures = Departures::default();
            for (region, departure) in &steps {
                departures.add(region, *departure);
            }
            assert_eq!(departures.subject(), subject, "{steps:?}");
            assert_eq!(departures.is_planned(), is_planned, "{steps:?}");
        }
    }
}
