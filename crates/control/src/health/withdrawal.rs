//! Decides when a region asks load balancers to send their traffic elsewhere.
//!
//! # Invariants
//!
//! - A region stays withdrawn only while another can serve, so that load balancers never lose every region.
//!
//! Tested below.

use super::{ProbeHealth, RegionHealth, TARGET_LAG_MS_MAX, Verdict};

/// How long a withdrawn region must be healthy before it asks for traffic again.
const RECOVERY_MS: u64 = 60_000;
/// How long a region stays withdrawn while no other region can serve. The delay prevents one slow sync in the other
/// region from moving the traffic back.
const NO_ALTERNATIVE_MS_MAX: u64 = 5_000;

/// The state behind `/health/region`. Times are readings of one monotonic clock.
#[derive(Debug, Default)]
pub struct Withdrawal {
    is_withdrawn: bool,
    fault_began_ms: Option<u64>,
    fault_seen_ms: u64,
    alternative_seen_ms: u64,
}

impl Withdrawal {
    /// Returns whether the region is withdrawn. `others` are the Active regions that no router has left, and
    /// `has_notice` is true if a router has left this one.
    pub fn update(
        &mut self,
        now_ms: u64,
        own: &RegionHealth,
        has_notice: bool,
        others: &[RegionHealth],
    ) -> bool {
        let alternatives = || others.iter().filter(|other| other.is_target && !other.is_withdrawn);
        if alternatives().next().is_some() {
            self.alternative_seen_ms = now_ms;
        }
        let has_fault = has_notice || own.degraded_ms.is_some();
        let began_ms = now_ms.saturating_sub(own.degraded_ms.unwrap_or(0));
        self.fault_began_ms = self.fault_began_ms.or(Some(began_ms)).filter(|_| has_fault);
        if let Some(began_ms) = self.fault_began_ms {
            self.fault_seen_ms = now_ms;
            self.is_withdrawn |= alternatives().any(|other| {
                ProbeHealth::new(Verdict::Healthy, other)
                    .can_replace(&own.region, now_ms - began_ms)
            });
        }
        let has_caught_up = alternatives()
            .all(|other| own.lag_ms.get(&other.region).is_some_and(|ms| *ms < TARGET_LAG_MS_MAX));
        let has_recovered = now_ms - self.fault_seen_ms >= RECOVERY_MS && has_caught_up;
        if has_recovered || now_ms - self.alternative_seen_ms > NO_ALTERNATIVE_MS_MAX {
            self.is_withdrawn = false;
        }
        self.is_withdrawn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(name: &str, degraded_ms: Option<u64>, lag_ms: u64) -> RegionHealth {
        RegionHealth {
            region: name.to_owned(),
            degraded_ms,
            is_target: degraded_ms.is_none(),
            lag_ms: ["a", "b"].map(|origin| (origin.to_owned(), lag_ms)).into(),
            ..RegionHealth::default()
        }
    }

    #[test]
    fn a_region_returns_after_a_healthy_minute_once_it_has_caught_up() {
        let mut withdrawal = Withdrawal::default();
        let others = [region("b", None, 3_100)];
        let mut update = |s: u64, own| withdrawal.update(s * 1_000, &own, false, &others);
        assert!(!update(1, region("a", None, 9_000)), "lag alone withdraws nothing");
        assert!(update(10, region("a", Some(3_000), 0)));
        assert!(update(69, region("a", None, 0)));
        assert!(update(70, region("a", None, 5_000)));
        assert!(!update(71, region("a", None, 100)));
    }

    #[test]
    fn a_region_withdraws_only_in_favor_of_a_qualified_one() {
        let withdrawn = RegionHealth { is_withdrawn: true, ..region("b", None, 0) };
        for (other, expected) in [
            (region("b", None, 0), true),
            (region("b", None, 20_000), false),
            (region("b", Some(3_000), 0), false),
            (withdrawn, false),
        ] {
            for (degraded_ms, has_notice) in [(Some(3_000), false), (None, true)] {
                let own = region("a", degraded_ms, 0);
                let others = std::slice::from_ref(&other);
                let found = Withdrawal::default().update(10_000, &own, has_notice, others);
                assert_eq!(found, expected, "{other:?}");
            }
        }
    }

    #[test]
    fn a_degraded_region_returns_when_the_alternative_is_gone() {
        let mut withdrawal = Withdrawal::default();
        let own = region("a", Some(3_000), 0);
        assert!(withdrawal.update(10_000, &own, false, &[region("b", None, 0)]));
        assert!(withdrawal.update(15_000, &own, false, &[]));
        assert!(!withdrawal.update(15_200, &own, false, &[]));
    }
}
