//! The effects of injected faults on a running node. The registry that starts and ends them is `server::faults`.

mod clock;
mod network;

use meridian_admin::backend::AdminError;
use meridian_admin::fault::{Fault, FaultKind, Location, Member};
use meridian_monitors::clocks::ClockHold;
use meridian_replica::context::NodeContext;
use meridian_replica::options::DataDir;
use meridian_replication::context::Replication;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;

/// The number of groups that are forced to write when the disk becomes full. Each holds a blocking thread until the
/// fault ends, and all share one engine, so a few are enough.
const FULL_DISK_GROUPS: usize = 4;

pub struct Faults {
    context: Arc<NodeContext>,
    replication: Arc<Replication>,
    pub(crate) clock_hold: ClockHold,
    has_full_disk_fault: AtomicBool,
}

impl Faults {
    pub fn new(replication: Arc<Replication>) -> Self {
        Faults {
            context: Arc::clone(&replication.node),
            replication,
            clock_hold: ClockHold::default(),
            has_full_disk_fault: AtomicBool::new(false),
        }
    }

    /// Makes exactly these faults effective, except for crashes and black holes, which belong to the process.
    pub fn set_faults(&self, faults: &[Fault]) {
        self.set_clock_faults(faults);
        self.set_network_faults(faults);
        self.set_disk_full(faults.iter().any(|fault| fault.kind == FaultKind::FullDisk));
    }

    /// Refuses a fault that names something the cluster does not have, or that could move its agreed time.
    pub async fn check_fault(&self, fault: &Fault) -> Result<(), AdminError> {
        match &fault.kind {
            FaultKind::Clock { .. } if !self.context.options.rehearses => {
                self.check_clock_fault(&fault.target).await
            }
            FaultKind::PauseReplication { tables } => self.check_paused_tables(fault, tables),
            FaultKind::Cut { peer_region } | FaultKind::Bandwidth { peer_region, .. } => {
                self.check_link(peer_region)
            }
            _ => Ok(()),
        }
    }

    /// The nodes of the cluster that have not been removed.
    pub fn members(&self) -> Vec<Member> {
        let global = self.context.control.global_state();
        let nodes = global.nodes().iter().filter(|(_, node)| !node.state.is_removed());
        let members = nodes.map(|(id, node)| Member {
            location: Location { node: id.0, region: node.region.clone(), zone: node.zone.clone() },
            admin: node.addresses.admin.clone(),
        });
        members.collect()
    }

    fn check_link(&self, peer_region: &str) -> Result<(), AdminError> {
        if !self.members().iter().any(|member| member.location.region == peer_region) {
            return Err(AdminError::Invalid(format!("the cluster has no region {peer_region}")));
        }
        Ok(())
    }

    fn check_paused_tables(&self, fault: &Fault, tables: &[String]) -> Result<(), AdminError> {
        if !self.members().iter().any(|member| fault.target.contains(&member.location)) {
            return Err(AdminError::Invalid(format!("the cluster has no region {}", fault.target)));
        }
        let global = self.context.control.global_state();
        if let Some((name, ..)) = global.strong_tables().find(|(name, ..)| tables.contains(name)) {
            return Err(AdminError::Invalid(format!(
                "{name} is a strong table, whose replication cannot be paused; use the fault `isolate`"
            )));
        }
        match tables.iter().find(|name| global.tables().get(*name).is_none()) {
            Some(name) => Err(AdminError::Invalid(format!("there is no global table {name}"))),
            None => Ok(()),
        }
    }

    fn set_disk_full(&self, is_full: bool) {
        let DataDir::Path(dir) = &self.context.options.data else { return };
        if self.has_full_disk_fault.swap(is_full, Ordering::Relaxed) == is_full {
            return;
        }
        meridian_storage::fault::set_full(dir, is_full);
        if is_full {
            // Force some writes, because an idle node would not notice the full disk for a while.
            let groups = self.context.hosting.groups();
            rt::spawn(async move {
                for group in groups.into_iter().take(FULL_DISK_GROUPS) {
                    group.trigger_persist().await;
                }
            });
        }
    }
}
