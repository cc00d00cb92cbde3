//! The header in which a node reports its health to the routers that probe it.
//!
//! Its value is a comma-separated list, such as `verdict=slow-disk, degraded=3200, target, lag.eu-west-1=140`.
//! Readers skip unknown keys.
//!
//! Tested below.

use super::{Currency, ProbeCurrency, RegionHealth, TARGET_LAG_MS_MAX, Verdict};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

pub const HEALTH_HEADER: &str = "x-meridian-health";

/// The value of [`HEALTH_HEADER`]. All fields but the verdict describe the node's region, as in [`RegionHealth`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProbeHealth {
    pub verdict: Verdict,
    pub degraded_ms: Option<u64>,
    pub is_target: bool,
    pub lag_ms: BTreeMap<String, u64>,
    pub currency: Option<ProbeCurrency>,
}

impl ProbeHealth {
    pub fn new(verdict: Verdict, region: &RegionHealth) -> ProbeHealth {
        let RegionHealth { degraded_ms, is_target, .. } = *region;
        ProbeHealth {
            verdict,
            degraded_ms,
            is_target,
            lag_ms: region.lag_ms.clone(),
            currency: None,
        }
    }

    /// Whether this region can take over from `region`, whose fault began `degraded_ms` ago. The lag may have grown
    /// by as much since, because a degraded region stops announcing its progress.
    pub fn can_replace(&self, region: &str, degraded_ms: u64) -> bool {
        let is_recent = |lag_ms: &u64| lag_ms.saturating_sub(degraded_ms) < TARGET_LAG_MS_MAX;
        self.is_target && self.lag_ms.get(region).is_some_and(is_recent)
    }
}

impl fmt::Display for ProbeHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "verdict={}", self.verdict.name())?;
        if let Some(ms) = self.degraded_ms {
            write!(f, ", degraded={ms}")?;
        }
        if self.is_target {
            f.write_str(", target")?;
        }
        self.lag_ms.iter().try_for_each(|(region, ms)| write!(f, ", lag.{region}={ms}"))?;
        let Some(reported) = &self.currency else { return Ok(()) };
        write!(f, ", currency={}", reported.currency.name())?;
        if reported.has_kept_serving {
            f.write_str(", kept-serving")?;
        }
        reported.gaps.iter().try_for_each(|region| write!(f, ", gap.{region}"))
    }
}

impl FromStr for ProbeHealth {
    type Err = String;

    fn from_str(text: &str) -> Result<ProbeHealth, String> {
        let mut health = ProbeHealth::default();
        for member in text.split(',').map(str::trim) {
            let (key, value) = member.split_once('=').unwrap_or((member, ""));
            let invalid = || format!("invalid `{member}` in {HEALTH_HEADER}");
            let ms = || value.parse::<u64>().map_err(|_| invalid());
            match key {
                "verdict" => {
                    let verdict = Verdict::ALL.into_iter().find(|known| known.name() == value);
                    health.verdict = verdict.ok_or_else(invalid)?;
                }
                "degraded" => health.degraded_ms = Some(ms()?),
                "target" => health.is_target = true,
                "currency" => {
                    let currency = Currency::ALL.into_iter().find(|known| known.name() == value);
                    health.currency.get_or_insert_default().currency =
                        currency.ok_or_else(invalid)?;
                }
                "kept-serving" => health.currency.get_or_insert_default().has_kept_serving = true,
                _ => {
                    if let Some(region) = key.strip_prefix("lag.") {
                        health.lag_ms.insert(region.to_owned(), ms()?);
                    } else if let Some(region) = key.strip_prefix("gap.") {
                        health.currency.get_or_insert_default().gaps.insert(region.to_owned());
                    }
                }
            }
        }
        Ok(health)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_round_trips_and_tolerates_additions() {
        for text in [
            "verdict=healthy",
            "verdict=healthy, currency=may-be-stale, kept-serving, gap.eu-west-1",
            "verdict=slow-disk, degraded=3200, target, lag.eu-west-1=140, lag.us-east-1=0",
        ] {
            let health: ProbeHealth = text.parse().unwrap();
            assert_eq!(health.to_string(), text);
            assert_eq!(format!("{text},later=1, flag").parse(), Ok(health));
        }
        for text in ["verdict=fine", "degraded", "degraded=-1", "lag.a=soon"] {
            assert!(text.parse::<ProbeHealth>().is_err(), "{text}");
        }
    }

    #[test]
    fn the_lag_counts_as_of_the_start_of_the_fault() {
        let can_replace =
            |text: &str, ms| text.parse::<ProbeHealth>().unwrap().can_replace("a", ms);
        assert!(can_replace("target, lag.a=14000", 10_000));
        assert!(!can_replace("target, lag.a=15000", 10_000));
        assert!(!can_replace("target, lag.b=0", 10_000), "the lag is unknown");
        assert!(!can_replace("lag.a=0", 10_000));
    }
}
