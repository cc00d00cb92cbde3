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
pub(super) struct Departures(BTreeMap<String, Departure>);

impl Departures {
    /// Only the first departure of a region counts, because a later fault may hit a region that clients have left.
    pub(super) fn add(&mut self, region: &str, departure: Departure) {
        self.0.entry(region.to_owned()).or_insert(departure);
    }

    /// The region that was lost or evacuated, if no other region has left.
    pub(super) fn subject(&self) -> Option<&str> {
        let (region, departure) = self.0.first_key_value()?;
        (self.0.len() == 1 && *departure != Departure::Failover).then_some(region.as_str())
    }

    pub(super) fn is_planned(&self) -> bool {
        !self.0.is_empty() && self.0.values().all(|departure| *departure == Departure::Evacuation)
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
