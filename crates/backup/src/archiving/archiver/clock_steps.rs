//! Records the periods in which a partition's commit times are ahead of the clock. Commit times never decrease, so after
//! the clocks were set back they no longer tell when a write was made.
//!
//! Tested by `cluster_tests/faults/clock_steps.rs`.

use super::Archiver;
use crate::objects::ObjectError;
use meridian_api::backups::point_in_time::AmbiguousPeriod;
use meridian_base::is_ahead_of_clock;
use meridian_base::limits::CLOCK_STEP_MS_MIN;
use meridian_runtime as rt;
use std::sync::{Mutex, MutexGuard};

/// How long before its detection a period may have begun: the interval between checks, and the skew between nodes.
const DETECTION_DELAY_MS: u64 = 2_000;

/// The periods that an archiver has detected.
#[derive(Default)]
pub struct ClockSteps(Mutex<Periods>);

#[derive(Default)]
struct Periods {
    /// A detected period that is not stored yet. It is retained while uploads fail, because it can no longer be
    /// detected once the clock has caught up.
    unstored: Option<AmbiguousPeriod>,
    stored: Option<AmbiguousPeriod>,
}

impl ClockSteps {
    fn periods(&self) -> MutexGuard<'_, Periods> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

impl Archiver {
    /// A partition whose commit times are ahead of the clock stays awake, because the watermarks of sleeping partitions
    /// advance without this check.
    pub(super) fn is_ahead_of_clock(&self) -> bool {
        let header = self.hosted.replica.header();
        is_ahead_of_clock(
            header.committed_ms.max(header.last.ms()),
            self.archive.node.options.clock.now_ms(),
        )
    }

    pub(super) fn detect_clock_step(&self) {
        rt::planted!(ClockStepUnrecorded, return);
        let until_ms = self.hosted.replica.header().committed_ms;
        let now_ms = self.archive.node.options.clock.now_ms();
        if !is_ahead_of_clock(until_ms, now_ms) {
            return;
        }
        // A node that has started since the step does not know when it happened.
        let step = self.archive.node.clock.ambiguous_ms();
        let step = step.filter(|step| step.end.saturating_add(CLOCK_STEP_MS_MIN) >= until_ms);
        let began_ms = step.map_or(now_ms, |step| step.start.min(now_ms));
        let from_ms = began_ms.saturating_sub(DETECTION_DELAY_MS);
        let mut periods = self.clock_steps.periods();
        if periods
            .stored
            .is_some_and(|stored| stored.from_ms <= from_ms && until_ms <= stored.until_ms)
        {
            return;
        }
        let period = periods.unstored.get_or_insert(AmbiguousPeriod { from_ms, until_ms });
        period.from_ms = period.from_ms.min(from_ms);
        period.until_ms = period.until_ms.max(until_ms);
    }

    /// Stores a detected period. Must be called before every watermark upload.
    pub(super) async fn record_clock_step(&self) -> Result<(), ObjectError> {
        self.detect_clock_step();
        let Some(period) = self.clock_steps.periods().unstored else { return Ok(()) };
        self.objects.add_ambiguous_period(period).await?;
        *self.clock_steps.periods() = Periods { unstored: None, stored: Some(period) };
        tracing::warn!(
            event = "commit_times_ahead",
            partition = self.hosted.spec.partition.0,
            period.from_ms,
            period.until_ms,
            "a partition's commit times are ahead of the clock; the times of this period cannot be restored"
        );
        Ok(())
    }
}
