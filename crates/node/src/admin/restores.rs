//! Admin calls that list the contents of an archive, restore tables from it, and rename tables.

use crate::node::Node;
use meridian_admin::backend::{AdminError, ArchivedSource, RestoreKind};
use meridian_admin::types::{
    Archive, Archived, ArchivedKind, Dropped, RestoreProgress, RestoreStarted, RewrapFailure,
    Rewrapped, Swapped, TableName, TableState,
};
use meridian_api::backend::{Backend, ChangeError};
use meridian_api::backups::point_in_time::Restorable;
use meridian_api::backups::restores::restored_as_usual;
use meridian_api::policies::policy_level;
use meridian_archive::{Lineage, Subject};
use meridian_backup::inventory::{InventoryEntry, content, earlier_times, subject};
use meridian_backup::objects::{ObjectError, Objects};
use meridian_backup::vaults::cold_objects;
use meridian_base::{BackupId, TableId};
use meridian_control::feature_level::Feature;
use meridian_control::region::{
    AllSettings, ArchiveOwner, Command, KinesisStatus, LaterSettings, LocalChange, LocalSettings,
    Refusal, RestoreSource, ScheduledRun, TableRecord,
};
use meridian_control::stored::Stored;
use meridian_control::table::{TableDefinition, TableStatus};
use meridian_control::time::iso_label;
use meridian_model::KeyRange;
use meridian_replica::control::tables::TableOrigin;
use meridian_replica::errors::unavailable;
use meridian_wire::arn::table_arn;
use std::sync::Arc;

/// The most objects that an error names.
const NAMED_OBJECTS_MAX: usize = 20;

/// A table or backup that was asked for and found.
pub(crate) struct Found {
    pub(super) owner: ArchiveOwner,
    pub(super) subject: Subject,
    pub(super) objects: Arc<Objects>,
}

/// What a restore is recorded as a part of.
#[derive(Clone, Copy)]
pub(crate) enum Requester {
    Call,
    Job(u64),
    Test(ScheduledRun),
}

/// What an object that cannot be had is to an operator.
pub(super) fn from_object(error: ObjectError) -> AdminError {
    match error {
        ObjectError::Archive(why) => AdminError::Refused(why.to_string()),
        why @ (ObjectError::Store(_) | ObjectError::Silent | ObjectError::Spill(_)) => {
            unavailable(why)
        }
    }
}

fn no_archive() -> AdminError {
    AdminError::Refused(
        "this node has no archive: its configuration sets neither archive_dir nor archive_url"
            .to_owned(),
    )
}

fn nothing_yet() -> AdminError {
    AdminError::Refused("the archive has no restorable time for the table yet".to_owned())
}

/// As the service's table names: 3 to 255 letters, digits, `_`, `-` and `.`.
pub(super) fn check_name(name: &str) -> Result<(), AdminError> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    if (3..=255).contains(&name.len()) && name.chars().all(plain) {
        return Ok(());
    }
    Err(AdminError::Invalid(format!(
        "`to`: {name} is not a valid table name; use 3 to 255 letters, digits, `_`, `-` and `.`"
    )))
}

/// Refuses a copy that has objects in cold storage, since a restore would wait for them indefinitely.
async fn require_retrieved(found: &Found, at_ms: u64) -> Result<(), AdminError> {
    let cold = cold_objects(&found.objects, at_ms).await.map_err(from_object)?;
    if cold.is_empty() {
        return Ok(());
    }
    let named: Vec<&str> = cold.iter().take(NAMED_OBJECTS_MAX).map(String::as_str).collect();
    Err(AdminError::Refused(format!(
        "{} objects under {}/ are in cold storage; retrieve them with the store's tools, and repeat the restore: {}{}",
        cold.len(),
        found.objects.prefix(),
        named.join(", "),
        if cold.len() > named.len() { ", and more" } else { "" }
    )))
}

pub(super) fn name_is_taken(table: &TableRecord) -> AdminError {
    let exists = format!("`to`: table {} exists, {}", table.name, TableState::from(table.status));
    let restore = table.restore.as_ref().filter(|_| table.status != TableStatus::Deleting);
    let Some(source) = restore.map(|it| &it.source) else { return AdminError::Refused(exists) };
    AdminError::Refused(format!(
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

impl Node {
    /// Fails unless this node can use a vault, or else the archive.
    pub(super) fn require_store(&self, vault: Option<&str>) -> Result<(), AdminError> {
        let Some(vault) = vault else {
            return if self.archive.is_kept() { Ok(()) } else { Err(no_archive()) };
        };
        if !self.archive.vault_names().any(|name| name == vault) {
            return Err(AdminError::Refused(format!(
                "node {} has no vault {vault}; add [vaults.{vault}] to the configuration of every node",
                self.id().0
            )));
        }
        let allowed = self.feature_level().require(Feature::BackupPlans);
        allowed.map_err(|error| AdminError::Refused(error.to_string()))
    }

    pub(crate) fn found_in(
        &self,
        owner: ArchiveOwner,
        subject: Subject,
    ) -> Result<Found, AdminError> {
        self.require_store(owner.vault.as_deref())?;
        let objects = self.archive.objects_in(owner.clone(), subject).ok_or_else(no_archive)?;
        Ok(Found { owner, subject, objects })
    }

    fn owner_of(
        &self,
        cluster: Option<String>,
        region: Option<String>,
    ) -> Result<ArchiveOwner, AdminError> {
        let own = self
            .archive
            .own_archive()
            .ok_or_else(|| unavailable("the cluster is not bootstrapped yet"))?;
        Ok(ArchiveOwner {
            cluster: cluster.unwrap_or(own.cluster),
            region: region.unwrap_or(own.region),
            vault: None,
        })
    }

    /// Everything that the store holds, as operators see it.
    pub(crate) async fn list_archive(&self, vault: Option<String>) -> Result<Archive, AdminError> {
        self.require_store(vault.as_deref())?;
        let mut all = Vec::new();
        for owner in self.archive.archive_owners(vault.as_deref()).await.map_err(from_object)? {
            all.extend(self.archive.archived(&owner).await.map_err(from_object)?.iter().map(shown));
        }
        let own = self.archive.own_archive();
        Ok(Archive {
            vault,
            cluster: own.as_ref().map(|own| own.cluster.clone()),
            region: own.map(|own| own.region),
            archived: all,
        })
    }

    /// Wraps the data keys of somebody's archive with the newest master key.
    pub(crate) async fn rewrap(
        &self,
        cluster: Option<String>,
        region: Option<String>,
    ) -> Result<Rewrapped, AdminError> {
        self.require_store(None)?;
        let owner = self.owner_of(cluster, region)?;
        let (mut keys, mut again, mut failed) = (0, 0, Vec::new());
        for subject in self.archive.archived_subjects(&owner).await.map_err(from_object)? {
            let objects = self.archive.objects_in(owner.clone(), subject).ok_or_else(no_archive)?;
            match objects.rewrap().await {
                Ok((all, wrapped)) => (keys, again) = (keys + all, again + wrapped),
                Err(ObjectError::Archive(why)) => {
                    failed.push(RewrapFailure {
                        objects: objects.prefix().to_owned(),
                        why: why.to_string(),
                    });
                }
                Err(why) => return Err(unavailable(why)),
            }
        }
        Ok(Rewrapped { data_keys: keys, wrapped_again: again, failed })
    }

    /// Finds the source of a restore. A live table is found by name without listing the others.
    pub(super) async fn archived_source(&self, from: &ArchivedSource) -> Result<Found, AdminError> {
        self.require_store(from.vault.as_deref())?;
        if from.vault.is_some() && !from.is_backup {
            return Err(AdminError::Invalid(
                "`vault`: a vault holds only backups, so `backup` must be true".to_owned(),
            ));
        }
        let owner = self.owner_of(from.cluster.clone(), from.region.clone())?;
        let owner = ArchiveOwner { vault: from.vault.clone(), ..owner };
        let found = |subject| self.found_in(owner.clone(), subject);
        if Some(&owner) == self.archive.own_archive().as_ref()
            && !from.is_backup
            && let Some(table) = self.control.region_state().tables().get(&from.source)
        {
            return found(Subject::Table(table.id));
        }
        // A number identifies the source without listing all sources.
        if let Ok(number) = from.source.parse() {
            let numbered = subject(from.is_backup, number);
            if self
                .archive
                .archived_subjects(&owner)
                .await
                .map_err(from_object)?
                .contains(&numbered)
            {
                return found(numbered);
            }
        }
        let fits = |one: &InventoryEntry| {
            one.content.as_ref().is_ok_and(|known| known.meta.name == from.source)
        };
        let (kind, ArchiveOwner { cluster, region, vault }) =
            (if from.is_backup { "backup" } else { "table" }, &owner);
        let mut fitting = self.archive.archived(&owner).await.map_err(from_object)?;
        fitting.retain(|one| one.is_backup() == from.is_backup);
        let unread = fitting.iter().find_map(|one| {
            let why = one.content.as_ref().err()?;
            Some(format!("; the name of {kind} {} cannot be read: {why}", one.number()))
        });
        fitting.retain(fits);
        match fitting.as_slice() {
            [] => Err(AdminError::NotFound(format!(
                "{} region {region} of cluster {cluster} has no {kind} {}{}",
                vault
                    .as_ref()
                    .map_or("the archive of".to_owned(), |vault| format!("in vault {vault},")),
                from.source,
                unread.unwrap_or_default()
            ))),
            [one] => found(subject(from.is_backup, one.number())),
            several => {
                let numbers: Vec<String> = several.iter().map(|o| o.number().to_string()).collect();
                Err(AdminError::Invalid(format!(
                    "`source`: several sources are named {}; specify one by its number: {}",
                    from.source,
                    numbers.join(", ")
                )))
            }
        }
    }

    /// Which times of what was found can be brought back.
    async fn times_of(&self, found: &Found) -> Result<Restorable, AdminError> {
        let content = content(&found.objects).await.map_err(from_object)?;
        let mut times = content.and_then(|content| content.times).ok_or_else(nothing_yet)?;
        let state = self.control.region_state();
        let own = self.archive.own_archive().is_some_and(|own| own == found.owner);
        match found.subject {
            // It holds one moment. Where nobody knows it any more, that is the last that all of its
            // partitions have, a second after it at most.
            Subject::Backup(id) => {
                let known = state.all_backups().get(&id).filter(|_| own);
                times.latest_ms = known.map_or(times.latest_ms, |backup| backup.at_ms);
                times.earliest_ms = times.latest_ms;
            }
            Subject::Table(_) => {}
        }
        Ok(times)
    }

    /// Makes a table and begins to fill it.
    pub(crate) async fn begin_restore(
        &self,
        from: &ArchivedSource,
        to: &str,
        at_ms: Option<u64>,
        kind: RestoreKind,
    ) -> Result<RestoreStarted, AdminError> {
        check_name(to)?;
        if let Some(table) = Backend::table(self, to) {
            return Err(name_is_taken(&table));
        }
        self.restore_found(self.archived_source(from).await?, to, at_ms, kind, Requester::Call)
            .await
    }

    /// The source from which a table was restored, whatever its name is now.
    pub(super) fn source_of(&self, source: &RestoreSource) -> Result<Found, AdminError> {
        let owner = source.owner.clone().map_or_else(|| self.owner_of(None, None), Ok)?;
        self.found_in(owner, source.backup.map_or(Subject::Table(source.table), Subject::Backup))
    }

    /// The requested time if it is archived, or the latest one if none is requested.
    pub(super) async fn restore_time(
        &self,
        found: &Found,
        at_ms: Option<u64>,
    ) -> Result<u64, AdminError> {
        let latest = self.times_of(found).await;
        let Some(at_ms) = at_ms else { return latest.map(|times| times.latest_ms) };
        let contains = |times: &Restorable| (times.earliest_ms..=times.latest_ms).contains(&at_ms);
        let mut all = Vec::from_iter(latest.as_ref().ok().copied());
        if !all.iter().any(contains) && matches!(found.subject, Subject::Table(_)) {
            all.extend(earlier_times(&found.objects).await.map_err(from_object)?);
        }
        if all.iter().any(contains) {
            return Ok(at_ms);
        }
        latest?;
        let span = |it: &Restorable| {
            format!("{}Z to {}Z", iso_label(it.earliest_ms), iso_label(it.latest_ms))
        };
        Err(AdminError::TimeNotArchived(format!(
            "`at`: {}Z is not archived; what can be restored is {}",
            iso_label(at_ms),
            Vec::from_iter(all.iter().rev().map(span)).join(", and ")
        )))
    }

    pub(crate) async fn restore_found(
        &self,
        found: Found,
        to: &str,
        at_ms: Option<u64>,
        kind: RestoreKind,
        requester: Requester,
    ) -> Result<RestoreStarted, AdminError> {
        let at_ms = self.restore_time(&found, at_ms).await?;
        if found.owner.vault.is_some() {
            require_retrieved(&found, at_ms).await?;
        }
        let history = found.objects.history(at_ms, &KeyRange::full()).await.map_err(from_object)?;
        let (meta, lineage) = history.ok_or_else(nothing_yet)?;
        let definition = TableDefinition::decode(&meta.definition).map_err(unavailable)?;
        let definition = definition.in_region(&found.owner.region);
        if let Some(key) = self.table_keys.lacks(definition.key_in(&found.owner.region)) {
            let why = format!("the table's key `{key}` is not among this node's named_keys");
            return Err(AdminError::Refused(why));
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
            self.downgrade_policy(to, &mut own)?;
            (definition, own, later)
        } else {
            let restored = restored_as_usual(&definition);
            let restored =
                restored.map_err(|why| AdminError::Refused(why.message().unwrap_or_default()))?;
            (restored, Vec::new(), LaterSettings::default())
        };
        definition
            .check_level(self.feature_level())
            .map_err(|error| AdminError::Refused(error.to_string()))?;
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
        made.map_err(not_made)?.map_err(|refusal| AdminError::Refused(refusal.to_string()))?;
        Ok(started(to, at_ms, &lineage))
    }

    /// Fits the resource policy of a table that is restored to this cluster's feature level, or refuses it.
    fn downgrade_policy(&self, table: &str, own: &mut [LocalChange]) -> Result<(), AdminError> {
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
                    AdminError::Refused(format!("cannot restore the resource policy: {error}"))
                })?;
            }
        }
        Ok(())
    }

    /// How far a table is restored.
    pub(crate) fn restore_progress(&self, table: &str) -> Result<RestoreProgress, AdminError> {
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

    fn restored_table(&self, name: &str) -> Result<Arc<TableRecord>, AdminError> {
        let table = Backend::table(self, name);
        let table = table.ok_or_else(|| AdminError::no_table(name))?;
        if table.restore.is_none() {
            return Err(AdminError::Refused(format!("table {name} was not restored")));
        }
        Ok(table)
    }

    /// Deletes a table that is being restored, which clients cannot, or one that was for a comparison only.
    pub(crate) async fn table_drop(&self, name: &str) -> Result<Dropped, AdminError> {
        let table = self.restored_table(name)?;
        if table.status != TableStatus::Creating && !table.is_scratch() {
            let why = format!("table {name} is restored: delete it with DeleteTable");
            return Err(AdminError::Refused(why));
        }
        let command = self.drop_command(&table);
        meridian_replica::errors::refused(self.control.region(&command).await)?;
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

    /// Two tables change their names.
    pub(crate) async fn table_swap(
        &self,
        first: &str,
        second: &str,
    ) -> Result<Swapped, AdminError> {
        let global = self.control.global_state();
        if global.tables().contains_key(first) || global.tables().contains_key(second) {
            return Err(replicated());
        }
        let done = crate::delivery::swap::swap(self, first, second).await?;
        let why = |refusal: Refusal| match refusal {
            Refusal::TableNotFound => AdminError::TableNotFound(format!(
                "there is no table {first}, or no table {second}"
            )),
            Refusal::Replicated => replicated(),
            refusal => AdminError::Refused(refusal.to_string()),
        };
        done.map_err(why)?;
        let state = self.control.region_state();
        let id = |name: &str| state.tables().get(name).map(|table| table.id.0);
        Ok(Swapped {
            tables: [first, second]
                .map(|name| TableName { table: name.to_owned(), id: id(name) })
                .into(),
        })
    }
}

fn replicated() -> AdminError {
    AdminError::Refused(
        "a table with replicas in other regions cannot be renamed: remove its replicas first, and \
         add them again afterwards"
            .to_owned(),
    )
}

fn not_made(error: ChangeError) -> AdminError {
    match error {
        ChangeError::Region(refusal) => AdminError::Refused(refusal.to_string()),
        ChangeError::Global(refusal) => AdminError::Refused(refusal.to_string()),
        error @ (ChangeError::ProtectedThere(_)
        | ChangeError::SilentThere(_)
        | ChangeError::ReplicationPaused(_)) => AdminError::Refused(error.to_string()),
        ChangeError::Backend(error) => unavailable(error),
    }
}

fn shown(one: &InventoryEntry) -> Archived {
    let time = |ms: u64| format!("{}Z", iso_label(ms));
    let (content, error) = match &one.content {
        Ok(content) => (Some(content), None),
        Err(why) => (None, Some(why)),
    };
    let times = content.and_then(|content| content.times);
    Archived {
        cluster: one.owner.cluster.clone(),
        region: one.owner.region.clone(),
        kind: if one.is_backup() { ArchivedKind::Backup } else { ArchivedKind::Table },
        number: one.number(),
        name: content.map(|content| content.meta.name.clone()),
        partitions: content.map(|content| content.meta.partitions.len()),
        earliest: times.map(|times| time(times.earliest_ms)),
        latest: times.map(|times| time(times.latest_ms)),
        latest_ms: times.map(|times| times.latest_ms),
        error: error.cloned(),
    }
}

/// The backup of that number, of this region.
pub(super) fn own_backup(node: &Node, id: BackupId) -> Option<TableId> {
    node.control.region_state().all_backups().get(&id).map(|backup| backup.table)
}
