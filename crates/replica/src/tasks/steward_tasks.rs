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
    let (term_sender, term) = watch::channel(None);
    start_in_terms(node, hosted, factories, &term);
    let node = Arc::clone(node);
    let hosted = Arc::clone(hosted);
    rt::spawn(async move {
        let mut group = hosted.group.watch();
        let closed = async { while group.changed().await.is_ok() {} };
        tokio::select! {
            biased;
            () = closed => {}
            _ = node.until_stopped(claim(&hosted, term_sender)) => {}
        }
    });
}

/// Keeps requesting the appointment as steward, and publishes the number of each appointment as a term.
async fn claim(hosted: &HostedPartition, term_sender: watch::Sender<Option<u64>>) {
    let Some(strong) = hosted.strong.as_ref().filter(|strong| !strong.is_witness) else { return };
    let mut appointments = 0;
    let mut expires_at = rt::now();
    loop {
        let began = rt::now();
        let is_steward = term_sender.borrow().is_some();
        match hosted.send_as_steward(StewardOrder::Claim).await {
            Ok(_) => {
                expires_at = began + strong.steward_lease();
                if !is_steward && hosted.barrier.pass().await.is_ok() {
                    appointments += 1;
                    term_sender.send_replace(Some(appointments));
                }
            }
            // An election does not end the appointment.
            Err(refused) if refused != Refused::WrongPartition && rt::now() < expires_at => {}
            Err(_) => drop(term_sender.send_if_modified(|term| term.take().is_some())),
        }
        rt::sleep(INTERVAL).await;
    }
}
