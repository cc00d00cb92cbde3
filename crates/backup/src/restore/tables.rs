//! Creates the table of a restore, reports its progress, and drops it. `loader` or `proposer` fills its partitions.
//!
//! Tested by `cluster_tests/backup/catalogue.rs`.

use crate::restore::error::{RestoreError, unavailable};
use crate::restore::restores::Restores;
use crate::restore::sources::{Found, nothing_yet, own_backup};
use crate::vaults::cold_objects;
use meridian_admin::backend::{ArchivedSource, RestoreKind};
use meridian_admin::types::{Dropped, RestoreProgress, RestoreStarted, TableState};
use meridian_api::backend::ChangeError;
use meridian_api::backups::restores::restored_as_usual;
use meridian_api::policies::policy_level;
use meridian_archive::{Lineage, Subject};
use meridian_base::boxed;
use meridian_control::feature_level::Feature;
use meridian_control::region::{
    AllSettings, ArchiveOwner, Command, KinesisStatus, LaterSettings, LocalChange, LocalSettings,
    RestoreSource, ScheduledRun, TableRecord,
};
use meridian_control::stored::Stored;
use meridian_control::table::{TableDefinition, TableStatus};
use meridian_control::time::iso_label;
use meridian_model::KeyRange;
use meridian_replica::control::tables::TableOrigin;
use meridian_wire::arn::table_arn;
use std::sync::Arc;

/// The most objects that an error names.
const NAMED_OBJECTS_MAX: usize = 20;

/// What a restore is recorded as a part of.
#[derive(Clone, Copy)]
pub(crate) enum Requester {
    Call,
    Job(u64),
    Test(ScheduledRun),
}

/// As the service's table names: 3 to 255 letters, digits, `_`, `-` and `.`.
pub fn check_name(name: &str) -> Result<(), RestoreError> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    if (3..=255).contains(&name.len()) && name.chars().all(plain) {
        return Ok(());
    }
    Err(RestoreError::Invalid(format!(
        "`to`: {name} is not a valid table name; use 3 to 255 letters, digits, `_`, `-` and `.`"
    )))
}

/// Refuses a copy that has objects in cold storage, since a restore would wait for them indefinitely.
async fn require_retrieved(found: &Found, at_ms: u64) -> Result<(), RestoreError> {
    let cold = cold_objects(&found.objects, at_ms).await?;
    if cold.is_empty() {
        return Ok(());
    }
    let named: Vec<&str> = cold.iter().take(NAMED_OBJECTS_MAX).map(String::as_str).collect();
    Err(RestoreError::Refused(format!(
        "{} objects under {}/ are in cold storage; retrieve them with the store's tools, and repeat the restore: {}{}",
        cold.len(),
        found.objects.prefix(),
        named.join(", "),
        if cold.len() > named.len() { ", and more" } else { "" }
    )))
}

pub(super) fn name_is_taken(table: &TableRecord) -> RestoreError {
    let exists = format!("`to`: table {} exists, {}", table.name, TableState::from(table.status));
    let restore = table.restore.as_ref().filter(|_| table.status != TableStatus::Deleting);
    let Some(source) = restore.map(|it| &it.source) else { return RestoreError::Refused(exists) };
    RestoreError::Refused(format!(
        "{exists}: its restore from {} as of {}Z {}",
        source.table_name,
        iso_label(source.at_ms),
        if table.serves() { "has completed" } else { "is running" }
    ))
}

fn started(table: &str, at_ms: u64, lineage: &Lineage) -> RestoreStarted {
    let partitions = lineage.parts_at(at_ms).iter().map(|part| part.partition.0).collect();
    RestoreStarted {
        table: table.to_owned(),
        at: format!("{}Z", iso_label(at_ms)),
        at_ms,
        partitions,
    }
}

fn not_made(error: ChangeError) -> RestoreError {
    match error {
        ChangeError::Region(refusal) => RestoreError::Refused(refusal.to_string()),
        ChangeError::Global(refusal) => RestoreError::Refused(refusal.to_string()),
        error @ (ChangeError::ProtectedThere(_)
        | ChangeError::SilentThere(_)
        | ChangeError::ReplicationPaused(_)) => RestoreError::Refused(error.to_string()),
        ChangeError::Backend(error) => unavailable(error),
    }
}

impl Restores {
    /// Makes a table and begins to fill it.
    #[boxed]
    pub async fn begin_restore(
        &self,
        from: &ArchivedSource,
        to: &str,
        at_ms: Option<u64>,
        kind: RestoreKind,
    ) -> Result<RestoreStarted, RestoreError> {
        check_name(to)?;
        if let Some(table) = self.visible_table(to) {
            return Err(name_is_taken(&table));
        }
        self.restore_found(self.archived_source(from).await?, to, at_ms, kind, Requester::Call)
            .await
    }

    pub(crate) async fn restore_found(
        &self,
        found: Found,
        to: &str,
        at_ms: Option<u64>,
        kind: RestoreKind,
        requester: Requester,
    ) -> Result<RestoreStarted, RestoreError> {
        let at_ms = self.restore_time(&found, at_ms).await?;
        if found.owner.vault.is_some() {
            require_retrieved(&found, at_ms).await?;
        }
        let history = found.objects.history(at_ms, &KeyRange::full()).await?;
        let (meta, lineage) = history.ok_or_else(nothing_yet)?;
        let definition = TableDefinition::decode(&meta.definition).map_err(unavailable)?;
        let region = ArchiveOwner::region_name(&found.owner.region);
        let definition = definition.in_region(region);
        if let Some(key) = self.table_keys.lacks(definition.key_in(region)) {
            let why = format!("the table's key `{key}` is not among this node's named_keys");
            return Err(RestoreError::Refused(why));
        }
        let (definition, own, later) = if kind == RestoreKind::AllSettings {
            let own = match meta.own.as_slice() {
                [] => LocalSettings::default(),
                own => LocalSettings::decode(own).map_err(unavailable)?,
            };
            let kinesis = own.kinesis.clone().filter(|it| it.status == KinesisStatus::Active);
            let AllSettings { definition, mut own, mut later } = AllSettings::of(&definition, &own);
            let global = self.control.global_state();
            later.inherits_from_replicas = global.has_succession()
                && global.cluster().is_some_and(|it| it.id == found.owner.cluster);
            // A destination belongs to a name in a region, so a copy never writes to its source's stream.
            if later.inherits_from_replicas
                && to == meta.name
                && found.owner.region == self.options.region
            {
                later.kinesis = kinesis.map(|it| (it.stream_arn, it.precision));
            }
            // Time to live would delete the items that have expired since, for which an old copy is kept.
            if found.owner.vault.is_some() && self.feature_level().allows(Feature::VaultRecovery) {
                later.ttl = None;
            }
            // Nothing would consume the change log.
            if !self.archive.is_kept() && later.recovery_days.take().is_some() {
                tracing::warn!(
                    table = to,
                    "the table is restored with point-in-time recovery disabled, because this node has no archive"
                );
            }
            self.downgrade_policy(to, &mut own)?;
            (definition, own, later)
        } else {
            let restored = restored_as_usual(&definition);
            let restored =
                restored.map_err(|why| RestoreError::Refused(why.message().unwrap_or_default()))?;
            (restored, Vec::new(), LaterSettings::default())
        };
        definition
            .check_level(self.feature_level())
            .map_err(|error| RestoreError::Refused(error.to_string()))?;
        let (table, backup) = match found.subject {
            Subject::Table(id) => (id, None),
            Subject::Backup(id) => (own_backup(self, id).unwrap_or_default(), Some(id)),
        };
        let (job, test) = match requester {
            Requester::Call => (None, None),
            Requester::Job(number) => (Some(number), None),
            Requester::Test(run) => (None, Some(run)),
        };
        let source = RestoreSource {
            table_arn: table_arn(&found.owner.region, &meta.name),
            owner: Some(found.owner)
                .filter(|owner| Some(owner) != self.archive.own_archive().as_ref()),
            table,
            table_name: meta.name,
            backup_arn: None,
            backup,
            at_ms,
            later,
            is_scratch: kind == RestoreKind::Scratch,
            job,
            test,
        };
        let ranges = self.archive.ranges_for_restore(&definition, &source).await;
        let made = self
            .make_table(to, definition, TableOrigin::Restore(Box::new(source), own, ranges))
            .await;
        made.map_err(not_made)?.map_err(|refusal| RestoreError::Refused(refusal.to_string()))?;
        Ok(started(to, at_ms, &lineage))
    }

    /// Fits the resource policy of a table that is restored to this cluster's feature level, or refuses it.
    fn downgrade_policy(&self, table: &str, own: &mut [LocalChange]) -> Result<(), RestoreError> {
        for change in own {
            let LocalChange::SetPolicy { text, .. } = change else { continue };
            if let Some(downgraded) = policy_level::downgraded(text, self.feature_level()) {
                *text = downgraded;
                tracing::warn!(
                    table,
                    "the resource policy is restored without statements about other services, \
                     which have no effect and which older nodes cannot parse"
                );
            }
            if let Ok(policy) = meridian_access::Policy::of_resource(text) {
                policy_level::check(&policy, self.feature_level()).map_err(|error| {
                    RestoreError::Refused(format!("cannot restore the resource policy: {error}"))
                })?;
            }
        }
        Ok(())
    }

    /// How far a table is restored.
    pub fn restore_progress(&self, table: &str) -> Result<RestoreProgress, RestoreError> {
        let record = self.restored_table(table)?;
        let restored = record.restore.as_ref().and_then(|restore| restore.restored());
        let pending = record.restore.as_ref().map_or(0, |restore| restore.pending.len());
        let failure = record.restore.as_ref().and_then(|restore| restore.failures.values().next());
        let since_ms = self.options.clock.now_ms().saturating_sub(record.created_ms);
        Ok(RestoreProgress {
            table: table.to_owned(),
            status: TableState::from(record.status),
            partitions: record.partitions.len(),
            partitions_pending: pending,
            items: restored.map(|restored| restored.items),
            bytes: restored.map(|restored| restored.bytes),
            bytes_total: restored.map(|restored| restored.bytes_total),
            seconds_left: restored.and_then(|restored| restored.seconds_left(since_ms)),
            failure: failure.cloned(),
        })
    }

    fn restored_table(&self, name: &str) -> Result<Arc<TableRecord>, RestoreError> {
        let table = self.visible_table(name);
        let table = table.ok_or_else(|| RestoreError::TableNotFound(name.to_owned()))?;
        if table.restore.is_none() {
            return Err(RestoreError::Refused(format!("table {name} was not restored")));
        }
        Ok(table)
    }

    /// Deletes a table that is being restored, which clients cannot, or one that was for a comparison only.
    #[boxed]
    pub async fn table_drop(&self, name: &str) -> Result<Dropped, RestoreError> {
        let table = self.restored_table(name)?;
        if table.status != TableStatus::Creating && !table.is_scratch() {
            let why = format!("table {name} is restored: delete it with DeleteTable");
            return Err(RestoreError::Refused(why));
        }
        let command = self.drop_command(&table);
        self.propose_to_region(&command).await?;
        tracing::info!(table = name, "deleted a table that was being restored");
        Ok(Dropped { table: name.to_owned(), status: TableState::Deleting })
    }

    /// Deletes a table that is being restored, or a scratch table, but no later table of that name.
    pub(crate) fn drop_command(&self, table: &TableRecord) -> Command {
        if table.status == TableStatus::Creating {
            return Command::DropRestoring { table: table.id };
        }
        self.only_for(
            table,
            Command::DeleteTable { name: table.name.clone(), force: false, backup: None },
        )
    }
}
