//! Pauses the jobs that write to a replicated table while their region is not current.
//!
//! Tested by `cluster_tests/regions/currency.rs` of `meridian-node`, and by the simulation's `rewinds`.

use crate::admission::Permit;
use crate::context::NodeContext;
use crate::currency::{ABSENCE, Pause};
use crate::messages::regions::RegionsRequest;
use futures_util::future::try_join_all;
use meridian_base::{TableId, boxed};
use meridian_runtime as rt;
use std::time::Duration;

/// A background writer must have heard from each region this recently, which is less than a router needs to fail over.
const CONTACT_AGE_MAX: Duration = Duration::from_millis(250);
/// Interval at which a paused background writer checks whether it may continue.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl NodeContext {
    /// As [`crate::currency::CurrencyGate::check_background_writes`], and also confirms the contact with the other regions. Clients can fail over
    /// before a silence counts as an absence.
    #[boxed]
    pub async fn confirm_current(&self, table: TableId) -> Result<(), Pause> {
        let origins = self.items.currency.check_background_writes(table)?;
        if origins.is_empty() {
            return Ok(());
        }
        try_join_all(origins.into_iter().map(|region| self.confirm_contact(region))).await?;
        self.items.currency.check_background_writes(table).map(drop)
    }

    async fn confirm_contact(&self, region: String) -> Result<(), Pause> {
        let global = self.control.global_state();
        let links = global.nodes_of(&region).map(|(id, _)| (id, self.peers.link(id)));
        let connected = links.filter(|(_, link)| link.connected);
        let latest = connected.filter_map(|(id, link)| Some((link.silent?, id))).min();
        let Some((silent, node)) = latest else { return Err(Pause::CutOff(region)) };
        if silent <= CONTACT_AGE_MAX {
            return Ok(());
        }
        match rt::timeout(ABSENCE, self.call_regions(node, &RegionsRequest::Clock)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Pause::CutOff(region)),
        }
    }

    /// Waits until jobs may write to a table. Returns whether they were paused.
    #[boxed]
    pub async fn await_current(&self, table: TableId) -> bool {
        let Err(reason) = self.confirm_current(table).await else { return false };
        let name = self.table_name(table);
        tracing::info!(table = name, %reason, "a job is paused");
        while self.confirm_current(table).await.is_err() {
            rt::sleep(PAUSE_POLL_INTERVAL).await;
        }
        tracing::info!(table = name, "a paused job continues");
        true
    }

    /// Admits the next chunk of a job that writes to a table. A paused job holds no permit.
    #[track_caller]
    pub fn admit_job_writes(&self, table: TableId) -> impl Future<Output = Permit<'_>> {
        let admitted = self.hosting.admission.admit_background(table);
        async move {
            let mut permit = admitted.await;
            while self.confirm_current(table).await.is_err() {
                drop(permit);
                self.await_current(table).await;
                permit = self.hosting.admission.admit_background(table).await;
            }
            permit
        }
    }
}
