//! Creates the table of a restore, reports its progress, and drops it. `loader` fills its partitions.
//!
//! Tested by `cluster_tests/backup/catalogue.rs`.

use crate::completeness::results::restore_completeness;
use crate::restore::error::{RestoreError, unavailable_error};
use crate::restore::inheritance::fit_policy;
use crate::restore::restores::Restores;
use crate::restore::sources::{ResolvedSource, no_restorable_time_error};
use crate::vaults::cold_objects;
use meridian_access::ArnMapping;
use meridian_admin::backend::{ArchivedSource, RestoreKind};
use meridian_admin::types::{Dropped, RestoreProgress, RestoreStarted, TableState};
use meridian_api::backend::ChangeError;
use meridian_api::backups::restores::default_restored_definition;
use meridian_archive::{Lineage, Subject};
use meridian_base::boxed;
use meridian_control::region::{
    AllSettings, ArchiveOwner, Command, DeferredSettings, KinesisStatus, LocalSettings,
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

/// The operation that a restore belongs to.
#[derive(Clone, Copy)]
pub(crate) enum Requester {
    Call,
    Job(u64),
    Test(ScheduledRun),
}

/// Applies DynamoDB's rule for table names: 3 to 255 letters, digits, `_`, `-` and `.`.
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
async fn require_retrieved(resolved: &ResolvedSource, at_ms: u64) -> Result<(), RestoreError> {
    let cold = cold_objects(&resolved.objects, at_ms).await?;
    if cold.is_empty() {
        return Ok(());
    }
    let named: Vec<&str> = cold.iter().take(NAMED_OBJECTS_MAX).map(String::as_str).collect();
    Err(RestoreError::Refused(format!(
        "{} objects under {}/ are in cold storage; retrieve them with the store's tools, and repeat the restore: {}{}",
        cold.len(),
        resolved.objects.prefix(),
        named.join(", "),
        if cold.len() > named.len() { ", and more" } else { "" }
    )))
}

pub(super) fn name_taken_error(table: &TableRecord) -> RestoreError {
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

fn restore_started_response(
    table: &str,
    at_ms: u64,
    lineage: &Lineage,
    notes: Vec<String>,
) -> RestoreStarted {
    let partitions = lineage.parts_at(at_ms).iter().map(|part| part.partition.0).collect();
    RestoreStarted {
        table: table.to_owned(),
        at: format!("{}Z", iso_label(at_ms)),
        at_ms,
        partitions,
        notes,
        completeness: None,
    }
}

fn creation_error(error: ChangeError) -> RestoreError {
    match error {
        ChangeError::Region(refusal) => RestoreError::Refused(refusal.to_string()),
        ChangeError::Global(refusal) => RestoreError::Refused(refusal.to_string()),
        error @ (ChangeError::ReplicaDeletionProtected(_)
        | ChangeError::RegionTooSmall { .. }
        | ChangeError::ReplicaUnreachable(_)
        | ChangeError::ReplicationPaused(_)) => RestoreError::Refused(error.to_string()),
        ChangeError::Backend(error) => unavailable_error(error),
    }
}

impl Restores {
    /// Creates a table and begins to fill it.
    #[boxed]
    pub async fn begin_restore(
        &self,
        from: &ArchivedSource,
        to: &str,
        at_ms: Option<u64>,
        kind: RestoreKind,
    ) -> Result<RestoreStarted, RestoreError> {
        check_name(to)?;
        if let Some(table) = self.archive.node.visible_table(to) {
            return Err(name_taken_error(&table));
        }
        self.restore_from_source(
            self.archived_source(from, at_ms).await?,
            to,
            at_ms,
            kind,
            Requester::Call,
        )
        .await
    }

    pub(crate) async fn restore_from_source(
        &self,
        resolved: ResolvedSource,
        to: &str,
        at_ms: Option<u64>,
        kind: RestoreKind,
        requester: Requester,
    ) -> Result<RestoreStarted, RestoreError> {
        let at_ms = self.restore_time(&resolved, at_ms).await?;
        if resolved.owner.vault.is_some() {
            require_retrieved(&resolved, at_ms).await?;
        }
        let history = resolved.objects.history(at_ms, &KeyRange::full()).await?;
        let (meta, lineage) = history.ok_or_else(no_restorable_time_error)?;
        let definition = TableDefinition::decode(&meta.definition).map_err(unavailable_error)?;
        let region = ArchiveOwner::region_name(&resolved.owner.region);
        let definition = definition.in_region(region);
        if let Some(key) = self.table_keys.missing_required_key(definition.key_in(region)) {
            let reason = format!("the table's key `{key}` is not among this node's named_keys");
            return Err(RestoreError::Refused(reason));
        }
        let source_table = self.source_table(&resolved, &meta).await?;
        let source_arn = table_arn(region, &meta.name);
        let mut notes = Vec::new();
        let (definition, own, mut later) = if kind == RestoreKind::AllSettings {
            let own = match meta.local_settings.as_slice() {
                [] => LocalSettings::default(),
                own => LocalSettings::decode(own).map_err(unavailable_error)?,
            };
            if !own.stream_policies.is_empty() {
                notes.push("the resource policy of its stream is not restored; set it with PutResourcePolicy".to_owned());
            }
            let kinesis = own.kinesis.clone().filter(|it| it.status == KinesisStatus::Active);
            let AllSettings { definition, mut own, mut later } = AllSettings::of(&definition, &own);
            let global = self.archive.node.control.global_state();
            let is_successor = global.cluster().is_some_and(|it| it.id == resolved.owner.cluster);
            later.inherits_from_replicas = is_successor && source_table.is_some();
            if is_successor && source_table.is_none() {
                notes.push(
                    "replicas that are added later inherit no policy or other settings, because the backup does \
                     not record its table; set them in each region"
                        .to_owned(),
                );
            }
            // A destination belongs to a name in a region, so a copy never writes to its source's stream.
            if is_successor
                && to == meta.name
                && resolved.owner.region == self.archive.node.options.region
            {
                later.kinesis = kinesis.map(|it| (it.stream_arn, it.precision));
            }
            // Time to live would delete the items that have expired since, for which an old copy is kept.
            if resolved.owner.vault.is_some() {
                later.ttl = None;
            }
            // Nothing would consume the change log.
            if !self.archive.is_configured() && later.recovery_days.take().is_some() {
                tracing::warn!(
                    table = to,
                    "the table is restored with point-in-time recovery disabled, because this node has no archive"
                );
            }
            let arn = table_arn(&self.archive.node.options.region, to);
            notes.extend(fit_policy(ArnMapping { from: &source_arn, to: &arn }, &mut own)?);
            (definition, own, later)
        } else {
            let restored = default_restored_definition(&definition);
            let restored = restored
                .map_err(|reason| RestoreError::Refused(reason.message().unwrap_or_default()))?;
            (restored, Vec::new(), DeferredSettings::default())
        };
        later.notes.clone_from(&notes);
        let backup = match resolved.subject {
            Subject::Table(_) => None,
            Subject::Backup(id) => Some(id),
        };
        let (job, test) = match requester {
            Requester::Call => (None, None),
            Requester::Job(number) => (Some(number), None),
            Requester::Test(run) => (None, Some(run)),
        };
        let requested_region = resolved.owner.region.clone();
        let source = RestoreSource {
            table_arn: source_arn,
            owner: Some(resolved.owner)
                .filter(|owner| Some(owner) != self.archive.own_archive().as_ref()),
            table: source_table.unwrap_or_default(),
            table_name: meta.name,
            backup_arn: None,
            backup,
            at_ms,
            later,
            is_scratch: kind == RestoreKind::Scratch,
            job,
            test,
            complete_ms: None,
        };
        let source = self.archive.most_complete_source(source).await?;
        self.archive.claim_source(&source).await?;
        let completeness = restore_completeness(&source, &requested_region);
        let ranges = self.archive.ranges_for_restore(&definition, &source).await;
        let created = self
            .archive
            .node
            .place_and_create_table(
                to,
                definition,
                TableOrigin::Restore(Box::new(source), own, ranges),
            )
            .await;
        created
            .map_err(creation_error)?
            .map_err(|refusal| RestoreError::Refused(refusal.to_string()))?;
        for note in &notes {
            tracing::warn!(table = to, %note, "a restored table differs from its source");
        }
        Ok(RestoreStarted { completeness, ..restore_started_response(to, at_ms, &lineage, notes) })
    }

    /// How far a table is restored.
    pub fn restore_progress(&self, table: &str) -> Result<RestoreProgress, RestoreError> {
        let record = self.restored_table(table)?;
        let restored = record.restore.as_ref().and_then(|restore| restore.total_progress());
        let pending = record.restore.as_ref().map_or(0, |restore| restore.pending.len());
        let failure = record.restore.as_ref().and_then(|restore| restore.failures.values().next());
        let since_ms = self.archive.node.options.clock.now_ms().saturating_sub(record.created_ms);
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
        let table = self.archive.node.visible_table(name);
        let table = table.ok_or_else(|| RestoreError::TableNotFound(name.to_owned()))?;
        if table.restore.is_none() {
            return Err(RestoreError::Refused(format!("table {name} was not restored")));
        }
        Ok(table)
    }

    /// Deletes a table that is being restored, which clients cannot do, or a scratch table of a verification.
    #[boxed]
    pub async fn drop_restored_table(&self, name: &str) -> Result<Dropped, RestoreError> {
        if self.archive.node.visible_table(name).is_some_and(|table| table.restore.is_none()) {
            let reason = format!("table {name} is not being restored: delete it with DeleteTable");
            return Err(RestoreError::Refused(reason));
        }
        let table = self.restored_table(name)?;
        if table.status != TableStatus::Creating && !table.is_scratch() {
            let reason = format!("table {name} is restored: delete it with DeleteTable");
            return Err(RestoreError::Refused(reason));
        }
        let command = drop_command(&table);
        self.archive.node.propose_to_region(&command).await?;
        tracing::info!(table = name, "deleted a table that was being restored");
        Ok(Dropped { table: name.to_owned(), status: TableState::Deleting })
    }
}

/// Deletes a table that is being restored, or a scratch table, but no later table of that name.
pub(super) fn drop_command(table: &TableRecord) -> Command {
    if table.status == TableStatus::Creating {
        return Command::DropRestoring { table: table.id };
    }
    Command::DeleteTable { name: table.name.clone(), force: false, backup: None }.only_for(table)
}
