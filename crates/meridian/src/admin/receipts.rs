//! Acknowledges the outcomes of long operations after they have been printed.
//!
//! The cluster reports an outcome to a repeated command until it is acknowledged. A command that is killed before it
//! prints must therefore not have acknowledged it.

use super::ask::Cluster;
use meridian_admin::calls;
use meridian_admin::types::{RestoreJobId, TableSplitRequest};
use meridian_drill::errln;
use std::sync::{Arc, Mutex};

pub(super) enum Receipt {
    RestoreJob(RestoreJobId),
    TableSplit(TableSplitRequest),
}

/// The outcomes that a command has received and not yet acknowledged.
#[derive(Clone, Default)]
pub(super) struct Receipts(Arc<Mutex<Vec<Receipt>>>);

impl Receipts {
    pub(super) fn add(&self, receipt: Receipt) {
        self.0.lock().expect("the lock is not poisoned").push(receipt);
    }
}

pub(super) async fn send(cluster: &Cluster) {
    let receipts =
        std::mem::take(&mut *cluster.receipts.0.lock().expect("the lock is not poisoned"));
    for receipt in receipts {
        let sent = match receipt {
            Receipt::RestoreJob(id) => {
                cluster.read_any(&calls::acknowledge_restore_job(&id)).await.map(drop)
            }
            Receipt::TableSplit(request) => {
                let request = TableSplitRequest { acknowledge: true, ..request };
                cluster.send_change(&calls::split_table(&request), None).await.map(drop)
            }
        };
        if let Err(error) = sent {
            errln!("warning: repeating this command may only report the same outcome: {error:#}");
        }
    }
}
