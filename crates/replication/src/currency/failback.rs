//! Fails back a region that has kept serving while the `auto` policy marked it Lost.

use super::view::is_lost_automatically;
use crate::context::Replication;
use async_trait::async_trait;
use meridian_control::global::operations::Kind;
use meridian_replica::tasks::leader_tasks::Next;
use meridian_replica::tasks::region_tasks::{Follows, RegionTask};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct AutomaticFailback {
    node: Arc<Replication>,
}

impl AutomaticFailback {
    pub(crate) fn new(node: Arc<Replication>) -> Self {
        AutomaticFailback { node }
    }

    fn is_marked(&self) -> bool {
        let global = self.node.control.global_state();
        let own = global.regions().get(self.node.regions.own());
        own.is_some_and(|own| is_lost_automatically(&self.node, &global, own))
    }

    /// A failback needs every region in service, so it would only fail while a gap is open.
    fn is_due(&self) -> bool {
        let assessment = self.node.items.currency.assessment();
        let global = self.node.control.global_state();
        self.is_marked()
            && assessment.reported.has_kept_serving
            && assessment.open_gaps().next().is_none()
            && global.running_operation(self.node.regions.own(), Kind::Failback).is_none()
    }
}

#[async_trait]
impl RegionTask for AutomaticFailback {
    fn follows(&self) -> Follows {
        Follows::RegionAndGlobal
    }

    async fn tick(&mut self, _term: u64) -> Result<Next, String> {
        // An operator may have confirmed the loss since this node last heard the global group.
        if self.is_due() && self.node.confirm_global().await && self.is_due() {
            let region = self.node.regions.own();
            tracing::warn!(
                region,
                event = "automatic_failback",
                "the region kept serving while it was marked Lost automatically, so it is failed back"
            );
            self.node.fail_back(region, false).await.map_err(|error| error.to_string())?;
            if let Err(error) = self.node.return_write_regions(region).await {
                tracing::warn!(region, %error, "cannot return the write regions; `admin status` lists their tables");
            }
        }
        Ok(self.is_marked().then_some(POLL_INTERVAL))
    }
}
