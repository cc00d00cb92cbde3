//! Proposes a client's changes of a table to the control group that owns it.
//!
//! A region gives a table to the global group with `Share`, and gets it back when that group removes its record. The
//! leader of the region group completes both, so they do not depend on the request that began them.
//!
//! Tested by `cluster_tests/regions/delayed_steps.rs` of `meridian-node`.

use crate::context::Replication;
use crate::failover::takeover::is_takeover;
use meridian_api::backend::{BackendError, ChangeError};
use meridian_control::global::{
    self, Command as GlobalCommand, GlobalState, GlobalTable, SettingsCommand,
};
use meridian_control::region::{Command, Refusal, TableRecord};
use meridian_replica::control::tables::STALE_ATTEMPTS;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// How long a request waits for the global group to have a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits for the region's leader to record a decision of the global group.
const DECISION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn unavailable(maybe_applied: bool) -> ChangeError {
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
                return Err(unavailable(false));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        Ok(self.control.global_state())
    }

    /// Has the global group create the record of a regional table with these commands.
    pub(super) async fn share(
        &self,
        table: &TableRecord,
        mut commands: Vec<GlobalCommand>,
    ) -> Result<(), ChangeError> {
        if let Some(restore) =
            table.restore.as_ref().filter(|it| it.source.later.inherits_from_replicas)
        {
            let (from, name, home) =
                (restore.source.table, table.name.clone(), self.options.region.clone());
            let inherit = SettingsCommand::Inherit { table: table.id, from, name, home };
            commands.insert(0, GlobalCommand::Settings(inherit));
        }
        // Without a quorum, the table could not be deleted until there is one again.
        let global = self.await_global_quorum().await?;
        if record_of(&global, table).is_some() {
            return self.change_record(table, commands).await;
        }
        // Without fencing the commands commit one by one, and a refusal would leave a record without other replicas.
        global.rehearse(&commands)?;
        if !global.is_fenced() {
            return self.change_record(table, commands).await;
        }
        self.await_release(table, &global).await?;
        let decided = global.decided_share(&self.options.region);
        let share = Command::Share { table: table.id, decided, commands: commands.clone() };
        let is_first = match self.change(&share.only_for(table)).await {
            Err(ChangeError::Region(Refusal::InUse { .. }))
                if self.record(&table.name)?.is_shared() =>
            {
                false
            }
            done => done.map(|_| true)?,
        };
        self.await_table(table, |it| it.sharing.request.is_none()).await?;
        if is_first && self.record(&table.name)?.global.is_some() {
            // The client's next request must find the record on this node.
            self.confirm_global().await;
            return Ok(());
        }
        let global = self.await_global_quorum().await?;
        global.rehearse(&commands)?;
        match record_of(&global, table) {
            // A concurrent request has shared the table.
            Some(_) if !is_first => self.change_record(table, commands).await,
            _ => Err(unavailable(false)),
        }
    }

    /// Applies a client's commands to the global record of a table, and shows the result in the catalog.
    pub(super) async fn change_record(
        &self,
        table: &TableRecord,
        commands: Vec<GlobalCommand>,
    ) -> Result<(), ChangeError> {
        if !self.control.global_state().is_fenced() {
            for command in &commands {
                match self.change_globally(command).await {
                    // Another request was first with the same table.
                    Err(ChangeError::Global(global::Refusal::TableExists { table: id }))
                        if id == table.id
                            && matches!(command, GlobalCommand::CreateGlobalTable { .. }) => {}
                    done => done?,
                }
            }
            return self.note_global(table).await;
        }
        // A request rests on no proof, so it may be proposed again for a later version.
        for _ in 0..STALE_ATTEMPTS {
            let global = self.control.global_state();
            record_of(&global, table).ok_or(global::Refusal::TableNotFound)?;
            let expected = vec![global.table_unchanged(&table.name)];
            match self
                .change_globally(&GlobalCommand::If { expected, commands: commands.clone() })
                .await
            {
                Err(ChangeError::Global(global::Refusal::StaleVersion { .. })) => {}
                Err(error) => return Err(error),
                Ok(()) => return self.note_global(table).await,
            }
        }
        Err(unavailable(false))
    }

    /// Makes a table regional again whose other replicas have failed or are being removed.
    pub(super) async fn release(&self, table: &TableRecord) -> Result<(), ChangeError> {
        let (name, region) = (table.name.clone(), self.options.region.clone());
        let global = self.control.global_state();
        if record_of(&global, table).is_some_and(|known| known.replicas.contains_key(&region)) {
            let release = global.if_unchanged(&table.name, GlobalCommand::Release { name, region });
            self.change_globally(&release).await?;
        }
        self.await_release(table, &self.control.global_state()).await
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

    /// Shows the replicas of a global table in this region's catalog.
    pub(super) async fn note_global(&self, table: &TableRecord) -> Result<(), ChangeError> {
        let global = self.control.global_state();
        let Some(known) = record_of(&global, table) else { return Ok(()) };
        let snapshot = known.snapshot();
        if global.has_takeovers() && is_takeover(&self.control.region_state(), table.id, &snapshot)
        {
            // Only the region's leader has the proof.
            return self.await_table(table, |it| it.sharing.revision >= known.version).await;
        }
        let show = Command::SetGlobal { table: table.id, global: Some(snapshot) };
        match self.change(&show.derived_from(&global)).await {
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
        holds: impl Fn(&TableRecord) -> bool,
    ) -> Result<(), ChangeError> {
        let mut catalog = self.control.watch_catalog();
        let shown =
            catalog.wait_for(|catalog| catalog.table_by_id(table.id).is_none_or(|it| holds(it)));
        let is_shown = matches!(rt::timeout(DECISION_TIMEOUT, shown).await, Ok(Ok(_)));
        if is_shown { Ok(()) } else { Err(unavailable(true)) }
    }
}
