//! Runs the regional consumers of a strong partition while its replica is the region's steward
//! (`partitions::steward`). They are the same tasks that the leader of any other partition runs.
//!
//! # Invariants
//!
//! - A task is notified of an appointment only once this replica has applied everything that was acknowledged before.
//!
//! Tested by `cluster_tests/strong` of `meridian-node`.

use super::leader_tasks::{Factory, start_in_terms};
use crate::context::NodeContext;
use crate::messages::control::StewardOrder;
use crate::partitions::hosting::HostedPartition;
use crate::refused::Refused;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval at which a voter requests or renews the appointment.
const INTERVAL: Duration = Duration::from_millis(500);

pub fn start(node: &Arc<NodeContext>, hosted: &Arc<HostedPartition>, factories: Vec<Factory>) {
    let (told, term) = watch::channel(None);
    start_in_terms(hosted, factories, &term);
    let (node, hosted) = (Arc::clone(node), Arc::clone(hosted));
    rt::spawn(async move {
        let mut group = hosted.group.watch();
        let closed = async { while group.changed().await.is_ok() {} };
        tokio::select! {
            biased;
            () = closed => {}
            _ = node.until_stopped(claim(&hosted, told)) => {}
        }
    });
}

/// Numbers the appointments as terms.
async fn claim(hosted: &HostedPartition, told: watch::Sender<Option<u64>>) {
    let Some(strong) = hosted.strong.as_ref().filter(|strong| !strong.is_witness) else { return };
    let (mut appointments, mut expires_at) = (0, rt::now());
    loop {
        let (began, is_steward) = (rt::now(), told.borrow().is_some());
        match hosted.send_as_steward(StewardOrder::Claim).await {
            Ok(_) => {
                expires_at = began + strong.steward_lease();
                if !is_steward && hosted.barrier.pass().await.is_ok() {
                    appointments += 1;
                    told.send_replace(Some(appointments));
                }
            }
            // An election does not end the appointment.
            Err(refused) if refused != Refused::Elsewhere && rt::now() < expires_at => {}
            Err(_) => drop(told.send_if_modified(|term| term.take().is_some())),
        }
        rt::sleep(INTERVAL).await;
    }
}
