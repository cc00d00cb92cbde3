//! Backups, restores and exports, and the expiry of archive objects.

mod damage;
mod exports;
mod on_demand;
pub mod plan;
mod restores;
pub mod retention;
pub mod sharing;

use crate::cluster::hosts::host::{Host, VAULT};
use crate::cluster::hosts::object_store::SimStore;
use crate::cluster::operator::jobs::{await_response, retry_until_ok};
use crate::cluster::operator::requests::enable_recovery;
use crate::cluster::operator::session::{Failure, Session};
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::workload::accounts::AcknowledgedReceipts;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::tables::ACCOUNTS;
use crate::cluster::world::World;
use meridian_admin::backend::AdminCall;
use meridian_base::TableId;
use meridian_control::region::BackupRecord;
use meridian_wire::Operation;
use object_store::path::Path;
use restores::Source;
use serde_json::Value;
use std::sync::Arc;

const HISTORY_ACTIONS: [Event; 2] = [Event::PointInTimeRestore, Event::Export];

fn uses_point_in_time_recovery(world: &World) -> bool {
    HISTORY_ACTIONS.iter().any(|action| world.plan.enables(*action))
}

/// Whether the operator has cancelled the copy of a backup of the home region. A copy that is requested again after the
/// cancellation is delayed for longer than a run lasts.
fn was_copy_cancelled(world: &World, backup: &BackupRecord) -> bool {
    let id = format!("copy-backup/{}/{}/{VAULT}", REGIONS[world.plan.home], backup.id.0);
    world.was_cancellation_requested(&id) && backup.aborted_copies.contains_key(VAULT)
}

/// Enables point-in-time recovery for [`ACCOUNTS`] before its first write, if the plan needs it.
pub async fn prepare_accounts(world: Arc<World>) {
    if uses_point_in_time_recovery(&world) {
        let mut backup_operator = BackupOperator::new(&world, "recovery", ACCOUNTS).await;
        enable_recovery(&backup_operator.operator, world.plan.home, ACCOUNTS).await;
        backup_operator.window().await;
    }
}

/// Backs up, restores and exports [`ACCOUNTS`] while its clients make transfers.
pub async fn protect_accounts(world: Arc<World>, acknowledged: AcknowledgedReceipts) {
    let backups = async {
        let mut backup_operator = BackupOperator::new(&world, "on-demand backups", ACCOUNTS).await;
        while backup_operator.operator.next_action(&[Event::OnDemandBackup]).await.is_some() {
            backup_operator.cycle_backup(&acknowledged).await;
        }
    };
    let history = async {
        let mut backup_operator = BackupOperator::new(&world, "recovery", ACCOUNTS).await;
        while let Some(action) = backup_operator.operator.next_action(&HISTORY_ACTIONS).await {
            let Some(at_ms) = backup_operator.restorable_time().await else { continue };
            if action == Event::Export {
                backup_operator.export_at(at_ms).await;
            } else if backup_operator.restore(&Source::History(at_ms)).await.is_some() {
                world.journal.count(action);
            }
        }
    };
    tokio::join!(biased; Box::pin(backups), Box::pin(history));
}

/// An operator who backs up, restores and exports one regional table of the home region.
struct BackupOperator {
    world: Arc<World>,
    operator: Session,
    client: Client,
    table: &'static str,
    id: TableId,
    /// Whether all changes of the table are recorded. Replicas write change records only while the change log has a
    /// consumer.
    has_history: bool,
    /// Whether this operator may damage objects.
    damages: bool,
    /// Nodes react to damage by starting a new history, so damage can have effects after its repair.
    was_history_damaged: bool,
}

impl BackupOperator {
    async fn new(world: &Arc<World>, session: &'static str, table: &'static str) -> BackupOperator {
        BackupOperator {
            world: Arc::clone(world),
            operator: Session::new(world, session),
            client: Client::new(world, Route::Ready(world.plan.home)),
            table,
            id: world.await_table(table).await,
            has_history: table != ACCOUNTS || uses_point_in_time_recovery(world),
            damages: table == ACCOUNTS && world.plan.enables(Event::ObjectsDamaged),
            was_history_damaged: false,
        }
    }

    async fn retry_until_ok(&mut self, operation: Operation, body: &Value) -> Value {
        retry_until_ok(&self.operator, &mut self.client, operation, body).await
    }

    async fn await_response<T>(
        &mut self,
        operation: Operation,
        body: Value,
        accept: impl Fn(&Value) -> Option<T>,
    ) -> T {
        await_response(&self.operator, &mut self.client, operation, body, accept).await
    }

    async fn call(&mut self, call: AdminCall) -> Result<Value, Failure> {
        let home = self.world.plan.home;
        self.operator.call(move |host: &Host| host.site.region == home, call).await
    }

    /// Repeats a call until its response is as expected. A node may respond from an outdated state.
    async fn await_report(&mut self, call: AdminCall, is_expected: impl Fn(&Value) -> bool) {
        loop {
            let reason = match self.call(call.clone()).await {
                Ok(response) if is_expected(&response) => return,
                Ok(response) => format!("{call:?} returns {response}"),
                Err(reason) => reason.to_string(),
            };
            self.operator.wait(reason).await;
        }
    }

    /// Whether a time that was reported as restorable may be refused: after damage, or if a node has led with a wrong clock.
    fn may_lack_history(&self) -> bool {
        self.was_history_damaged || self.world.journal.has_occurred(Event::CommitTimesAhead)
    }

    /// The objects that the home region has in a store for one of its `tables` or `backups`.
    fn objects(&self, store: &SimStore, kind: &str, number: u64) -> Vec<Path> {
        let is_wanted = |path: &Path| match path.as_ref().split('/').collect::<Vec<_>>()[..] {
            [_, region, of, id, ..] => {
                region == REGIONS[self.world.plan.home] && of == kind && id.parse() == Ok(number)
            }
            _ => false,
        };
        store.paths().into_iter().filter(is_wanted).collect()
    }
}

/// A time of the DynamoDB API, in ms.
fn milliseconds(seconds: &Value) -> Option<u64> {
    Some((seconds.as_f64()? * 1000.0).round() as u64)
}

fn seconds(ms: u64) -> Value {
    (ms as f64 / 1000.0).into()
}
