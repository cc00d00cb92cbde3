//! Proposes a client's changes of a table to the control group that owns it.
//!
//! A region transfers the ownership of a table to the global group with `Share`, and regains it when that group removes
//! the table's record. The leader of the region group completes both transfers, so they do not depend on the request
//! that began them.
//!
//! Tested by `cluster_tests/regions/delayed_steps.rs` of `meridian-node`.

use crate::context::Replication;
use crate::failover::takeover::is_takeover;
use meridian_api::backend::{BackendError, ChangeError};
use meridian_control::global::{
    self, Command as GlobalCommand, GlobalState, GlobalTable, ProgressInheritance, SettingsCommand,
};
use meridian_control::region::{Command, Refusal, TableRecord};
use meridian_replica::control::tables::STALE_ATTEMPTS;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// How long a request waits for the global group to have a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for the region's leader to record a decision of the global group.
const DECISION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn unavailable_error(maybe_applied: bool) -> ChangeError {
    BackendError::Unavailable { maybe_applied }.into()
}

fn record_of<'g>(global: &'g GlobalState, table: &TableRecord) -> Option<&'g GlobalTable> {
    global.tables().get(&table.name).filter(|known| known.table == table.id)
}

impl Replication {
    /// The current global state. Waits for an election, or for a node that has just started to find the leader.
    pub async fn await_global_quorum(&self) -> Result<Arc<GlobalState>, ChangeError> {
        let began = rt::now();
        while !self.confirm_global().await {
            if began.elapsed() >= ELECTION_TIMEOUT {
                return Err(unavailable_error(false));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        Ok(self.node.control.global_state())
    }

    /// Transfers all of these regional tables to the global group, or none. The group creates their records with
    /// the commands.
    pub(super) async fn make_global(
        &self,
        tables: &[&TableRecord],
        commands_of: impl Fn(&TableRecord) -> Vec<GlobalCommand>,
    ) -> Result<(), ChangeError> {
        let mut commands = Vec::new();
        for table in tables {
            commands.extend(self.with_inheritance(table, commands_of(table)));
        }
        // If a table were shared without a quorum, it could not be deleted until the quorum returns.
        let global = self.await_global_quorum().await?;
        if let [table] = tables
            && record_of(&global, table).is_some()
        {
            return self.change_record(table, commands).await;
        }
        global.dry_run(&commands)?;
        let is_first = self.share(tables, &global, commands.clone()).await?;
        let mut is_granted = is_first;
        for table in tables {
            self.await_table(table, |it| it.sharing.request.is_none()).await?;
            is_granted &= self.node.record(&table.name)?.global.is_some();
        }
        if is_granted {
            // The client's next request must find the records on this node.
            self.confirm_global().await;
            return Ok(());
        }
        let global = self.await_global_quorum().await?;
        global.dry_run(&commands)?;
        match tables {
            // A concurrent request has shared the table.
            [table] if !is_first && record_of(&global, table).is_some() => {
                self.change_record(table, commands).await
            }
            _ => Err(unavailable_error(false)),
        }
    }

    /// Makes the region give up the tables. Returns false if a concurrent request has already shared one of them.
    async fn share(
        &self,
        tables: &[&TableRecord],
        global: &GlobalState,
        commands: Vec<GlobalCommand>,
    ) -> Result<bool, ChangeError> {
        let decided = global.last_decided_share(&self.node.options.region);
        let ids = tables.iter().map(|table| table.id).collect();
        let mut share = Command::ShareTogether { tables: ids, decided, commands };
        for table in tables {
            self.await_release(table, global).await?;
            share = share.only_for(table);
        }
        let result = self.node.change(&share).await;
        if matches!(result, Err(ChangeError::Region(Refusal::InUse { .. }))) {
            for table in tables {
                if self.node.record(&table.name)?.is_shared() {
                    return Ok(false);
                }
            }
        }
        result.map(|_| true)
    }

    /// Adds the commands by which a table inherits the settings and consumers of its predecessor.
    fn with_inheritance(
        &self,
        table: &TableRecord,
        mut commands: Vec<GlobalCommand>,
    ) -> Vec<GlobalCommand> {
        if let Some(restore) =
            table.restore.as_ref().filter(|it| it.source.later.inherits_from_replicas)
        {
            let from = restore.source.table;
            let name = table.name.clone();
            let home = self.node.options.region.clone();
            let inherit = SettingsCommand::Inherit { table: table.id, from, name, home };
            commands.insert(0, GlobalCommand::Settings(inherit));
        }
        commands.extend(ProgressInheritance::of(table).map(GlobalCommand::InheritProgress));
        commands
    }

    /// Applies a client's commands to the global record of a table, and copies the result to the catalog.
    pub(super) async fn change_record(
        &self,
        table: &TableRecord,
        commands: Vec<GlobalCommand>,
    ) -> Result<(), ChangeError> {
        // A client's request depends on no proof, so it may be proposed again for a later version.
        for _ in 0..STALE_ATTEMPTS {
            let global = self.node.control.global_state();
            record_of(&global, table).ok_or(global::Refusal::TableNotFound)?;
            let expected = vec![global.table_version_precondition(&table.name)];
            match self
                .node
                .change_globally(&GlobalCommand::If { expected, commands: commands.clone() })
                .await
            {
                Err(ChangeError::Global(global::Refusal::StaleVersion { .. })) => {}
                Err(error) => return Err(error),
                Ok(()) => return self.sync_catalog(table).await,
            }
        }
        Err(unavailable_error(false))
    }

    /// Makes a table regional again whose other replicas have failed or are being removed.
    pub(super) async fn remove_global_record(
        &self,
        table: &TableRecord,
    ) -> Result<(), ChangeError> {
        let name = table.name.clone();
        let region = self.node.options.region.clone();
        let global = self.node.control.global_state();
        if record_of(&global, table).is_some_and(|known| known.replicas.contains_key(&region)) {
            let release =
                global.if_table_unchanged(&table.name, GlobalCommand::Release { name, region });
            self.node.change_globally(&release).await?;
        }
        self.await_release(table, &self.node.control.global_state()).await
    }

    /// Waits until the catalog has followed a global state without a record of the table.
    async fn await_release(
        &self,
        table: &TableRecord,
        global: &GlobalState,
    ) -> Result<(), ChangeError> {
        self.await_table(table, |it| it.global.is_none() || it.sharing.revision > global.revision())
            .await
    }

    /// Copies the replicas of a global table to this region's catalog.
    pub(super) async fn sync_catalog(&self, table: &TableRecord) -> Result<(), ChangeError> {
        let global = self.node.control.global_state();
        let Some(known) = record_of(&global, table) else { return Ok(()) };
        let snapshot = known.snapshot();
        if is_takeover(&self.node.control.region_state(), table.id, &snapshot) {
            // Only the region's leader has the proof.
            return self.await_table(table, |it| it.sharing.revision >= known.version).await;
        }
        let command = Command::SetGlobal { table: table.id, global: Some(snapshot) };
        match self.node.change(&command.derived_from(&global)).await {
            // The region's leader is ahead of this node.
            Err(ChangeError::Region(Refusal::Stale)) => {
                self.await_table(table, |it| it.sharing.revision >= known.version).await
            }
            done => done.map(drop),
        }
    }

    async fn await_table(
        &self,
        table: &TableRecord,
        condition: impl Fn(&TableRecord) -> bool,
    ) -> Result<(), ChangeError> {
        let mut catalog = self.node.control.watch_catalog();
        let applied = catalog
            .wait_for(|catalog| catalog.table_by_id(table.id).is_none_or(|it| condition(it)));
        let is_applied = matches!(rt::timeout(DECISION_TIMEOUT, applied).await, Ok(Ok(_)));
        if is_applied { Ok(()) } else { Err(unavailable_error(true)) }
    }
}
