//! Abandoned regions, and the notices by which the routers of a group agree on them.
//!
//! # Invariants
//!
//! - A router follows only notices of its own group, and only with `follow_routers`.
//! - A notice that is void, superseded or already known changes nothing.
//! - An entry that was saved without a reason is never published: it may be months old, and would move the group.
//!
//! Tested by `region_selector/tests/notices.rs`.

use super::{Reason, Record, Region, RegionSelector};
use crate::notice::Notice;
use serde::{Deserialize, Serialize};

const DEGRADED: &str = "degraded";

/// A region that takes no traffic until its failback. This is also an entry of the state file, whose first
/// format has only `region` and `restored_ms`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abandoned {
    pub region: String,
    /// The value in the region's record when the region was abandoned, or in the first record seen after that.
    pub restored_ms: Option<u64>,
    /// The value in the same record. The first format lacks it.
    pub incarnation: Option<u64>,
    /// Why the region was abandoned. The first format lacks it.
    pub reason: Option<String>,
    /// The region was rebuilt, and waits for its backfill or an operator instead of a failback.
    #[serde(default)]
    pub rebuilt: bool,
}

impl Abandoned {
    pub(super) fn is_degraded(&self) -> bool {
        self.reason.as_deref() == Some(DEGRADED)
    }
}

impl RegionSelector {
    /// The regions that take no traffic until a failback or an operator returns them.
    pub fn abandoned_regions(&self) -> Vec<Abandoned> {
        let entry = |region: &Region| {
            let unnamed = || Abandoned { region: region.name.clone(), ..Abandoned::default() };
            let entry = region.abandoned.clone().or_else(|| region.is_rebuilt.then(unnamed))?;
            Some(Abandoned { rebuilt: region.is_rebuilt, ..entry })
        };
        self.regions.iter().filter_map(entry).collect()
    }

    /// The notices that this router posts to the nodes. It relays those of its group, because their author may not
    /// reach the region that it left.
    pub fn notices(&self) -> Vec<Notice> {
        let takes_part = self.policy.follow_routers || self.policy.leave_degraded;
        self.regions.iter().filter_map(|r| r.notice.clone()).filter(|_| takes_part).collect()
    }

    /// Continues from the state that an earlier process saved.
    pub fn restore(&mut self, abandoned: Vec<Abandoned>, notices: Vec<Notice>) {
        let group = self.group();
        for region in &mut self.regions {
            region.abandoned = abandoned.iter().find(|it| it.region == region.name).cloned();
            region.is_rebuilt = region.abandoned.as_ref().is_some_and(|it| it.rebuilt);
            let is_about = |it: &&Notice| it.group == group && it.region == region.name;
            region.notice = notices.iter().find(is_about).cloned();
        }
        let first = |is_fit: fn(&Region) -> bool| self.regions.iter().position(is_fit);
        let usable = first(|r| r.abandoned.is_none()).or_else(|| first(|r| !r.is_rebuilt));
        self.current = usable.unwrap_or(0);
    }

    /// Applies a notice that a node has listed. The records of the same response must be applied first.
    pub fn apply_notice(&mut self, notice: Notice) {
        let Some(index) = self.position(&notice.region).filter(|_| notice.group == self.group())
        else {
            return;
        };
        let region = &mut self.regions[index];
        let is_current = |r: &Record| !notice.is_void(r.incarnation, r.restored_ms);
        if !region.record.as_ref().is_some_and(is_current)
            || region.notice.as_ref().is_some_and(|known| !notice.supersedes(known))
        {
            return;
        }
        if self.policy.follow_routers {
            // Keep the reason `degraded` even if the notice has another, so that degradation does not move the traffic
            // a second time.
            let was_degraded = region.abandoned.as_ref().is_some_and(Abandoned::is_degraded);
            region.abandoned = (!notice.withdrawn).then(|| Abandoned {
                region: notice.region.clone(),
                restored_ms: Some(notice.restored_ms),
                incarnation: Some(notice.incarnation),
                reason: Some(if was_degraded { DEGRADED } else { &notice.reason }.to_owned()),
                rebuilt: false,
            });
        }
        region.is_left_provisionally = false;
        region.notice = Some(notice);
    }

    /// Readmits a region at an operator's request, for the whole group if this router follows it. Returns false for an
    /// unknown name.
    pub fn readmit(&mut self, name: &str) -> bool {
        let Some(index) = self.position(name) else { return false };
        self.regions[index].is_rebuilt = false;
        self.end_abandonment(index);
        true
    }

    /// Records that an incarnation of a region has completed its backfill. If that incarnation has failed since, it
    /// still needs a failback.
    pub fn record_completed_rebuild(&mut self, name: &str, incarnation: u64) {
        let Some(index) = self.position(name) else { return };
        let region = &mut self.regions[index];
        if region.is_rebuilt
            && region.record.as_ref().is_some_and(|it| it.incarnation == incarnation)
        {
            region.is_rebuilt = false;
            region.abandoned.take_if(|it| it.incarnation != Some(incarnation));
        }
    }

    /// The region order, which identifies the routers that follow each other.
    pub(super) fn group(&self) -> Vec<String> {
        self.regions.iter().map(|region| region.name.clone()).collect()
    }

    pub(super) fn is_under_notice(&self, index: usize) -> bool {
        self.regions.get(index).and_then(|r| r.notice.as_ref()).is_some_and(|it| !it.withdrawn)
    }

    pub(super) fn abandon(&mut self, index: usize, reason: Reason) {
        self.abandon_as(index, reason.name());
    }

    pub(super) fn abandon_as(&mut self, index: usize, reason: String) {
        let region = &mut self.regions[index];
        let record = region.record.as_ref();
        region.is_left_provisionally = false;
        region.abandoned = Some(Abandoned {
            region: region.name.clone(),
            restored_ms: record.map(|r| r.restored_ms),
            incarnation: record.map(|r| r.incarnation),
            reason: Some(reason),
            rebuilt: false,
        });
        self.publish(index, false);
    }

    /// Ends the abandonment of a region without a failback.
    pub(super) fn end_abandonment(&mut self, index: usize) {
        if self.is_under_notice(index) {
            self.publish(index, true);
        }
        self.regions[index].abandoned = None;
        self.regions[index].is_left_provisionally = false;
    }

    /// Applies a region's new record to its abandonment and its notice.
    pub(super) fn review_abandonment(&mut self, index: usize) {
        let region = &mut self.regions[index];
        let Some(record) = &region.record else { return };
        region.notice.take_if(|it| it.is_void(record.incarnation, record.restored_ms));
        let Some(abandoned) = &mut region.abandoned else { return };
        region.is_rebuilt |= abandoned.incarnation.is_some_and(|was| was < record.incarnation);
        match abandoned.restored_ms {
            // The status is irrelevant: a paused router may read a failback only after the region has left service again.
            Some(was) if record.restored_ms > was => region.abandoned = None,
            Some(_) => {}
            None => {
                abandoned.restored_ms = Some(record.restored_ms);
                abandoned.incarnation = abandoned.reason.is_some().then_some(record.incarnation);
                self.publish(index, false);
            }
        }
    }

    /// A replacement global group can lack its predecessor's last failback, which would revive the notices that the
    /// failback has voided. This issues a withdrawal that supersedes them, also on the routers and nodes that never saw
    /// the failback. The withdrawal belongs to the previous global group, so it supersedes no notice that was issued
    /// since the replacement.
    pub(super) fn preserve_failback(&mut self, index: usize, forgotten: &Record) {
        let group = self.group();
        let region = &mut self.regions[index];
        region.notice.get_or_insert_with(|| Notice {
            group,
            region: region.name.clone(),
            incarnation: forgotten.incarnation,
            restored_ms: forgotten.restored_ms,
            sequence: Notice::first_sequence(forgotten.epoch),
            withdrawn: true,
            reason: "failback".to_owned(),
        });
    }

    /// Issues a notice about an abandoned region. The nodes need one for a degraded region even if no router follows.
    fn publish(&mut self, index: usize, withdrawn: bool) {
        let group = self.group();
        let region = &mut self.regions[index];
        let Some(left) = &region.abandoned else { return };
        if let (Some(restored_ms), Some(incarnation), Some(reason)) =
            (left.restored_ms, left.incarnation, &left.reason)
            && (self.policy.follow_routers || left.is_degraded())
        {
            let known = region.notice.as_ref();
            // See `preserve_failback`.
            let latest = known.filter(|it| it.incarnation == incarnation).map(|it| it.restored_ms);
            let restored_ms = restored_ms.max(latest.unwrap_or(0));
            let first = Notice::first_sequence(region.record.as_ref().map_or(0, |it| it.epoch));
            let notice = Notice {
                group,
                region: region.name.clone(),
                incarnation,
                restored_ms,
                sequence: known.map_or(first, |known| known.sequence.saturating_add(1).max(first)),
                withdrawn,
                reason: reason.clone(),
            };
            if known.is_none_or(|known| notice.supersedes(known)) {
                region.notice = Some(notice);
            }
        }
    }
}
