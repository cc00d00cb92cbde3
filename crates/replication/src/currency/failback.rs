//! Fails back a region that has kept serving while the `auto` policy marked it Lost.

use crate::context::Replication;
use async_trait::async_trait;
use meridian_control::global::operations::Kind;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::{RegionTask, TickTrigger};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct AutomaticFailback {
    replication: Arc<Replication>,
}

impl AutomaticFailback {
    pub(crate) fn new(replication: Arc<Replication>) -> Self {
        AutomaticFailback { replication }
    }

    fn is_marked(&self) -> bool {
        let global = self.replication.node.control.global_state();
        let own = global.regions().get(self.replication.regions.own_name());
        own.is_some_and(|own| own.automatic_loss.is_some())
    }

    /// A failback needs every region in service, so it would only fail while a gap is open.
    fn is_due(&self) -> bool {
        let assessment = self.replication.node.items.currency.assessment();
        let global = self.replication.node.control.global_state();
        self.is_marked()
            && assessment.reported.has_kept_serving
            && assessment.open_gaps().next().is_none()
            && global
                .running_operation(self.replication.regions.own_name(), Kind::Failback)
                .is_none()
    }
}

#[async_trait]
impl RegionTask for AutomaticFailback {
    fn follows(&self) -> TickTrigger {
        TickTrigger::RegionAndGlobal
    }

    async fn tick(&mut self, _term: u64) -> Result<NextTick, String> {
        // An operator may have confirmed the loss since this node last received the global state.
        if self.is_due() && self.replication.confirm_global().await && self.is_due() {
            let region = self.replication.regions.own_name();
            tracing::warn!(
                region,
                event = "automatic_failback",
                "the region kept serving while it was marked Lost automatically, so it is failed back"
            );
            self.replication.fail_back(region, false).await.map_err(|error| error.to_string())?;
            if let Err(error) = self.replication.return_write_regions(region).await {
                tracing::warn!(region, %error, "cannot return the write regions; `admin status` lists their tables");
            }
        }
        Ok(self.is_marked().then_some(POLL_INTERVAL))
    }
}
