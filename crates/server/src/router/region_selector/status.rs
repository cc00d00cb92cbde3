//! The selector's part of `/admin/router/status`.

use super::RegionSelector;
use serde_json::{Value, json};
use std::time::Duration;

impl RegionSelector {
    /// The status for operators and scripts.
    pub fn status(&self, now: Duration) -> Value {
        let regions = self.regions.iter().enumerate().map(|(at, region)| {
            let silent = region.last_ok.map(|last| now.saturating_sub(last).as_millis() as u64);
            json!({
                "name": region.name,
                "current": at == self.current,
                "healthy": self.responds(at, now),
                "abandoned": region.is_left(),
                "degraded": self.is_degraded(at, now),
                "notice": self.is_under_notice(at),
                "state": region.record.as_ref().map(|r| r.status.name()),
                "epoch": region.record.as_ref().map(|r| r.epoch),
                "silent_ms": silent,
            })
        });
        let name = |at: usize| self.regions.get(at).map(|r| r.name.as_str());
        let moves = self.moves.iter().map(|(step, at)| {
            json!({
                "from": name(step.from),
                "to": name(step.to),
                "reason": step.reason.name(),
                "last_resort": step.is_last_resort,
                "age_ms": now.saturating_sub(*at).as_millis() as u64,
            })
        });
        json!({
            "region": name(self.current),
            "group": self.group(),
            "follow_routers": self.policy.follow_routers,
            "leave_degraded": self.policy.leave_degraded,
            "holding": self.held_for(now).is_some(),
            "fencing_tokens": self.tokens().to_string(),
            "declined_returns": self.declined_returns,
            "notices": self.regions.iter().filter_map(|r| r.notice.as_ref()).collect::<Vec<_>>(),
            "moves": moves.collect::<Vec<_>>(),
            "regions": regions.collect::<Vec<_>>(),
        })
    }
}
