//! The markers of the periods that a table's history cannot resolve, because the clocks were set back.

use super::{ObjectError, Objects};
use meridian_api::backups::point_in_time::AmbiguousPeriod;
use meridian_archive::{ObjectName, Subject};

impl Objects {
    pub(crate) async fn clock_step_markers(&self) -> Result<Vec<ObjectName>, ObjectError> {
        match self.subject() {
            Subject::Table(_) => self.list("clock-steps").await,
            // A backup's time is a commit time, which does not depend on the clock.
            Subject::Backup(_) => Ok(Vec::new()),
        }
    }

    /// The ambiguous period that contains a time.
    pub(crate) async fn ambiguous_period(
        &self,
        at_ms: u64,
    ) -> Result<Option<AmbiguousPeriod>, ObjectError> {
        let periods = merge_periods(&self.clock_step_markers().await?);
        Ok(periods.into_iter().find(|period| period.contains(at_ms)))
    }

    /// Stores a marker, unless others cover its period.
    pub(crate) async fn add_ambiguous_period(
        &self,
        period: AmbiguousPeriod,
    ) -> Result<(), ObjectError> {
        let AmbiguousPeriod { from_ms, until_ms } = period;
        let known = self.ambiguous_period(from_ms).await?;
        if known.is_some_and(|known| known.until_ms >= until_ms) {
            return Ok(());
        }
        self.put_marker(&ObjectName::ClockStep { from_ms, until_ms }).await
    }
}

/// Joins the overlapping periods of sorted markers. Each partition stores its own.
fn merge_periods(markers: &[ObjectName]) -> Vec<AmbiguousPeriod> {
    let mut periods: Vec<AmbiguousPeriod> = Vec::new();
    for marker in markers {
        let ObjectName::ClockStep { from_ms, until_ms } = *marker else { continue };
        match periods.last_mut() {
            Some(last) if from_ms <= last.until_ms => last.until_ms = last.until_ms.max(until_ms),
            Some(_) | None => periods.push(AmbiguousPeriod { from_ms, until_ms }),
        }
    }
    periods
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_markers_form_one_period() {
        let markers = [(1, 9), (2, 4), (9, 12), (13, 15)].map(|(from_ms, until_ms)| {
            let name = ObjectName::ClockStep { from_ms, until_ms };
            ObjectName::parse(&name.to_string()).unwrap()
        });
        let expected =
            [(1, 12), (13, 15)].map(|(from_ms, until_ms)| AmbiguousPeriod { from_ms, until_ms });
        assert_eq!(merge_periods(&markers), expected);
    }
}
