//! Copies the regional settings of this region's replicas to the global group. It runs on the region's leader.
//!
//! A change of a setting does not wait for its copy, so a change that is made just before the region is lost can be
//! missing.
//!
//! Tested by `cluster_tests/regions/succession.rs` of `meridian-node`.

use crate::context::Replication;
use async_trait::async_trait;
use meridian_control::global::Command;
use meridian_control::region::{RegionState, TableRecord};
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::{RegionTask, TickTrigger};
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// How often the task checks whether the global state has been replayed or a full pass is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often all tables are compared. A new global group may lack a copy, or may now have space for a copy that was too
/// large.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) struct SettingsCopier {
    replication: Arc<Replication>,
    /// A state whose settings were all copied, and when its full pass began.
    copied: Option<(Arc<RegionState>, rt::Instant)>,
}

impl SettingsCopier {
    pub(crate) fn new(replication: Arc<Replication>) -> Self {
        SettingsCopier { replication, copied: None }
    }
}

#[async_trait]
impl RegionTask for SettingsCopier {
    fn follows(&self) -> TickTrigger {
        TickTrigger::Region
    }

    async fn tick(&mut self, _: u64) -> Result<NextTick, String> {
        let node = &self.replication.node;
        let state = node.control.region_state();
        let global = node.control.global_state();
        self.copied.take_if(|(_, since)| since.elapsed() >= FULL_PASS_INTERVAL);
        let known = self.copied.as_ref().map(|(known, _)| known);
        if !global.is_supported() || known.is_some_and(|known| Arc::ptr_eq(known, &state)) {
            return Ok(Some(POLL_INTERVAL));
        }
        let may_differ = |table: &TableRecord| {
            known
                .and_then(|known| known.table_by_id(table.id))
                .is_none_or(|it| !std::ptr::eq(it, table))
        };
        let Some(command) =
            global.settings_to_copy(&state, may_differ, node.options.clock.now_ms())
        else {
            let since = self.copied.as_ref().map_or_else(rt::now, |(_, since)| *since);
            self.copied = Some((state, since));
            return Ok(Some(POLL_INTERVAL));
        };
        let copied = node.change_globally(&Command::Settings(command)).await;
        copied.map_err(|error| format!("cannot copy the settings of replicas: {error}"))?;
        Ok(Some(Duration::ZERO))
    }
}
