//! Decides which changes of a backfill a consumer has missed, if its region had a replica of the table before.

use super::subscription::Subscription;
use meridian_base::{CLOCK_SKEW_MS_MAX, Cause};
use meridian_control::region::TableRecord;
use meridian_control::table::ReplicaStatus;
use meridian_partition::ChangeRecord;
use meridian_replica::context::NodeContext;

pub(super) struct Backfill {
    /// The consumer has received every write whose version has this timestamp or an earlier one.
    delivered_ms: u64,
    /// The last commit time that can belong to the backfill.
    end_ms: u64,
    /// The only region whose writes the consumer receives, if there is one.
    origin: Option<u16>,
}

impl Backfill {
    /// `None` if nothing is known of an earlier delivery, so that the backfill is treated like any replicated change.
    pub fn of(
        node: &NodeContext,
        table: &TableRecord,
        subscription: &Subscription,
    ) -> Result<Option<Self>, String> {
        let global = node.control.global_state();
        let own_region = &node.options.region;
        if table.succeeded_ms.is_none() {
            return Ok(None);
        }
        if global.revision() < table.sharing.revision {
            return Err("this node's copy of the global state lags".to_owned());
        }
        let backfill = || {
            let replica = global.table_by_id(table.id)?.replicas.get(own_region)?;
            let is_backfilling = replica.status == ReplicaStatus::Creating;
            let recorded_ms = global
                .delivery_progress((table.id, subscription.trigger()), own_region)
                .and_then(|it| it.version_ms);
            Some(Backfill {
                // Without a record, any write of this region's previous replica may be undelivered.
                delivered_ms: recorded_ms
                    .or(subscription.skips_replicated.then_some(subscription.since_ms))?,
                end_ms: if is_backfilling {
                    u64::MAX
                } else {
                    replica.since_ms + CLOCK_SKEW_MS_MAX
                },
                origin: subscription.skips_replicated.then_some(subscription.key.region),
            })
        };
        Ok(backfill())
    }

    /// Whether the consumer has missed this change. Returns `None` if the change is not part of the backfill.
    pub fn is_missed(&self, record: &ChangeRecord) -> Option<bool> {
        (record.cause == Cause::Replicated && record.commit_ms <= self.end_ms).then(|| {
            record.version.hlc.ms() > self.delivered_ms
                && self.origin.is_none_or(|origin| origin == record.version.region.number)
        })
    }
}
