//! Ends the faults of a drill that has stopped renewing them.
//!
//! A crashed or isolated node cannot learn from the global group that a lease has expired, so the drill renews its
//! faults on each admin listener. The timer is kept only in memory: after a restart, a fault lasts until its deadline
//! unless the drill renews it again.

use super::Faults;
use meridian_admin::backend::AdminError;
use meridian_admin::fault::DURATION_MS_MAX;
use meridian_admin::types::FaultLease;
use meridian_control::drills::lease::{belongs_to, is_drill_id};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

impl Faults {
    /// Replaces the previous timer, because only one drill runs at a time.
    pub fn renew_lease(self: &Arc<Self>, lease: &FaultLease) -> Result<(), AdminError> {
        if !is_drill_id(&lease.drill) {
            let text = "`drill` must be `drill-` and 16 hexadecimal digits";
            return Err(AdminError::Invalid(text.to_owned()));
        }
        let faults = Arc::clone(self);
        let drill = lease.drill.clone();
        let duration = Duration::from_millis(lease.duration_ms.min(DURATION_MS_MAX));
        let timer = tokio::spawn(async move {
            tokio::time::sleep(duration).await;
            let mut state = faults.state();
            let ended = state.remove(|fault, _| belongs_to(&fault.id, &drill));
            if !ended.is_empty() {
                ended.iter().for_each(|fault| faults.record_end(fault, "fault expired"));
                faults.apply_and_store(&mut state);
            }
        });
        let mut current = self.lease_timer.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(previous) = current.replace(timer) {
            previous.abort();
        }
        Ok(())
    }
}
