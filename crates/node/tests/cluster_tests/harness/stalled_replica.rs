//! A node whose replica of a control group stops applying entries. The test must run on a single thread.

use super::region::Region;
use super::testing::{answered, eventually};
use futures_util::FutureExt;
use meridian_base::{GroupId, TableId};
use meridian_control::global::{self, RegionStatus};
use meridian_control::region::Command;
use meridian_node::Node;
use meridian_runtime as rt;
use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::watch;

pub struct StalledReplica {
    pub node: Arc<Node>,
    is_stalled: watch::Sender<bool>,
    /// The stall begins when a command that contains this is proposed.
    command: Rc<Cell<Option<&'static str>>>,
}

impl StalledReplica {
    /// Prepares the replica of the region group.
    pub async fn install(region: &mut Region) -> StalledReplica {
        Self::install_in(region, GroupId::Region).await
    }

    /// Restarts node 3, so that its task is the only one that had not applied entries before.
    pub async fn install_in(region: &mut Region, group: GroupId) -> StalledReplica {
        region.stop_node(3).await;
        let others = Rc::new(RefCell::new(HashSet::new()));
        let seen = Rc::clone(&others);
        rt::set_interceptor(Box::new(move |point| {
            if matches!(point, rt::Point::Apply(applying) if applying == group) {
                seen.borrow_mut().insert(tokio::task::try_id());
            }
            None
        }));
        let control = &region.node(1).context.control;
        if group == GroupId::Region {
            let no_change = Command::DropRestoring { table: TableId(0) };
            answered(async || control.region(&no_change).await).await.unwrap_err();
        } else {
            let no_change = global::Command::SetRegionState {
                region: "unknown".to_owned(),
                to: RegionStatus::Lost,
                expected_epoch: 0,
                at_ms: 0,
            };
            answered(async || control.global(&no_change).await).await.unwrap_err();
        }
        eventually("both others have applied an entry", async || others.borrow().len() == 2).await;

        let is_stalled = watch::Sender::new(false);
        let command = Rc::new(Cell::new(None));
        let stall = is_stalled.clone();
        let awaited = Rc::clone(&command);
        rt::set_interceptor(Box::new(move |point| match point {
            rt::Point::Proposal(bytes) => {
                if awaited.get().is_some_and(|text| String::from_utf8_lossy(bytes).contains(text)) {
                    awaited.set(None);
                    stall.send_replace(true);
                }
                None
            }
            rt::Point::Apply(applying)
                if applying == group && !others.borrow().contains(&tokio::task::try_id()) =>
            {
                let mut stall = stall.subscribe();
                Some(async move { drop(stall.wait_for(|is_stalled| !is_stalled).await) }.boxed())
            }
            _ => None,
        }));
        region.start_node(3).await;
        region.is_ready().await;
        StalledReplica { node: Arc::clone(region.node(3)), is_stalled, command }
    }

    /// Lets the replica catch up, and stalls it at the next proposal that contains `command`.
    pub async fn stall_at(&self, command: &'static str) {
        self.resume().await;
        self.command.set(Some(command));
    }

    pub fn is_stalled(&self) -> bool {
        *self.is_stalled.borrow()
    }

    /// Returns once the replica has caught up.
    pub async fn resume(&self) {
        self.command.set(None);
        self.is_stalled.send_replace(false);
        answered(async || self.node.context.await_region_quorum().await).await;
    }
}
