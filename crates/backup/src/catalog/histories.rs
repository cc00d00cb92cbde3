//! Finds the history that a table's name stands for, among all tables and incarnations that have had the name.
//!
//! # Invariants
//!
//! - With a time, the name stands for the table that had it then, if that time is archived.
//! - Otherwise it stands for the live table, even one without a history, or else for the last one that had it.
//! - A time within the live table's own history is resolved without listing other tables.
//! - The DynamoDB API reaches an earlier table of a name only if neither it nor the present one has a resource policy.
//!
//! Tested by `cluster_tests/backup/catalogue.rs`.

use crate::archive::{Archive, unreadable_error};
use crate::inventory::{earlier_replica_windows, read_content};
use crate::objects::{ObjectError, Objects};
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_api::backend::BackendError;
use meridian_api::backups::point_in_time::{ArchivedTable, NamedTable, Restorable};
use meridian_archive::Subject;
use meridian_base::{TableId, boxed};
use meridian_control::region::{ArchiveOwner, LocalSettings};
use meridian_control::stored::Stored;
use meridian_control::table::TableDefinition;

/// Tables whose descriptions are read at a time.
const TABLES_AT_ONCE: usize = 16;

/// The result of looking for a table's name.
pub(crate) enum Lookup {
    /// The table of this region that has the name now.
    Live(TableId),
    Stored(Box<History>),
    /// With the error of a table whose name cannot be read, if there is one.
    Missing(Option<String>),
}

pub(crate) struct History {
    pub owner: ArchiveOwner,
    pub id: TableId,
    /// The encoded definition at the requested time, or else the last one.
    definition: Vec<u8>,
    /// The restorable times around the requested one, or else the latest ones.
    times: Option<Restorable>,
}

/// The latest restorable times of a table's replica in the archive of `owner`.
pub(crate) struct ReplicaWindow {
    pub owner: ArchiveOwner,
    pub times: Restorable,
}

/// A table's history, if the table had `name` at a time that the history covers. Without a time, its last name counts.
#[boxed]
async fn read_if_named(
    objects: &Objects,
    owner: &ArchiveOwner,
    name: &str,
    at_ms: Option<u64>,
) -> Result<Option<History>, ObjectError> {
    let Subject::Table(id) = objects.subject() else { return Ok(None) };
    let meta = objects.meta(at_ms.unwrap_or(u64::MAX)).await?;
    let Some(meta) = meta.filter(|meta| meta.name == name) else { return Ok(None) };
    let mut times = read_content(objects).await?.and_then(|content| content.times);
    if let Some(at_ms) = at_ms {
        let covers = |it: &Restorable| (it.earliest_ms..=it.latest_ms).contains(&at_ms);
        if !times.as_ref().is_some_and(covers) {
            times = earlier_replica_windows(objects).await?.into_iter().find(covers);
        }
        if times.is_none() {
            return Ok(None);
        }
    }
    Ok(Some(History { owner: owner.clone(), id, definition: meta.definition, times }))
}

impl Archive {
    /// Looks for a table's name in the archives of `owners`, which are the incarnations of one region.
    #[boxed]
    pub(crate) async fn history_named(
        &self,
        owners: &[ArchiveOwner],
        name: &str,
        at_ms: Option<u64>,
    ) -> Result<Lookup, ObjectError> {
        let own = self.own_archive().filter(|own| owners.contains(own));
        let state = self.node.control.region_state();
        let live = state.tables().get(name).filter(|_| own.is_some());
        if let Some(at_ms) = at_ms {
            if let Some(table) = live
                && let Some(recovery) = table.own.recovery
                && at_ms >= table.created_ms.max(recovery.since_ms)
                && let Some(objects) = self.objects_of(Subject::Table(table.id))
                && objects.meta(at_ms).await?.is_none_or(|meta| meta.name == name)
            {
                return Ok(Lookup::Live(table.id));
            }
            if let Lookup::Stored(history) = self.search(owners, name, Some(at_ms)).await? {
                let is_live = own.as_ref() == Some(&history.owner)
                    && live.is_some_and(|table| table.id == history.id);
                return Ok(if is_live {
                    Lookup::Live(history.id)
                } else {
                    Lookup::Stored(history)
                });
            }
        }
        match live {
            Some(table) => Ok(Lookup::Live(table.id)),
            None => self.search(owners, name, None).await,
        }
    }

    /// The matching history that ends last, in the newest incarnation that has one.
    #[boxed]
    async fn search(
        &self,
        owners: &[ArchiveOwner],
        name: &str,
        at_ms: Option<u64>,
    ) -> Result<Lookup, ObjectError> {
        let mut unreadable = None;
        for owner in owners {
            let mut subjects = self.archived_subjects(owner).await?;
            subjects.retain(|it| matches!(it, Subject::Table(_)) && *it != Subject::REGION);
            let reads = stream::iter(subjects).map(|subject| async move {
                let Some(objects) = self.objects_in(owner.clone(), subject) else {
                    return Ok(Ok(None));
                };
                match read_if_named(&objects, owner, name, at_ms).await {
                    Ok(history) => Ok(Ok(history)),
                    Err(ObjectError::Archive(error)) => {
                        Ok(Err(format!("the name of {} cannot be read: {error}", objects.prefix())))
                    }
                    Err(error) => Err(error),
                }
            });
            let read: Vec<Result<Option<History>, String>> =
                reads.buffered(TABLES_AT_ONCE).boxed().try_collect().await?;
            let mut histories = Vec::new();
            for result in read {
                match result {
                    Ok(history) => histories.extend(history),
                    // An unreadable table is skipped, because it may not be the requested one.
                    Err(error) => unreadable = unreadable.or(Some(error)),
                }
            }
            // Ids do not show which table is the newest, because each region assigns its own.
            let newest =
                histories.into_iter().max_by_key(|it| (it.times.map(|all| all.latest_ms), it.id));
            if let Some(history) = newest {
                return Ok(Lookup::Stored(Box::new(history)));
            }
        }
        Ok(Lookup::Missing(unreadable))
    }

    /// What the other regions of the cluster of `requested` have archived of a table in this store. The result only
    /// serves as advice, so it omits what cannot be read.
    #[boxed]
    pub(crate) async fn other_replica_windows(
        &self,
        requested: &ArchiveOwner,
        table: TableId,
    ) -> Vec<ReplicaWindow> {
        let region = ArchiveOwner::region_name(&requested.region);
        let mut owners = self.archive_owners(None).await.unwrap_or_default();
        owners.retain(|it| {
            it.cluster == requested.cluster && ArchiveOwner::region_name(&it.region) != region
        });
        let mut windows = Vec::new();
        for owner in owners {
            let Some(objects) = self.objects_in(owner.clone(), Subject::Table(table)) else {
                continue;
            };
            let content = read_content(&objects).await.ok().flatten();
            if let Some(times) = content.and_then(|it| it.times) {
                windows.push(ReplicaWindow { owner, times });
            }
        }
        windows
    }

    /// Whether a stored table has a resource policy, or had one at `at_ms`. Unknown settings count as a policy.
    #[boxed]
    async fn has_policy(&self, history: &History, at_ms: Option<u64>) -> Result<bool, ObjectError> {
        let state = self.node.control.region_state();
        if state.table_by_id(history.id).is_some_and(|table| table.own.policy.is_some()) {
            return Ok(true);
        }
        let Some(objects) = self.objects_in(history.owner.clone(), Subject::Table(history.id))
        else {
            return Ok(true);
        };
        for time_ms in [at_ms.unwrap_or(u64::MAX), u64::MAX] {
            let meta = objects.meta(time_ms).await?;
            let settings = meta.and_then(|it| LocalSettings::decode(&it.local_settings).ok());
            if settings.is_none_or(|it| it.policy.is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Like [`Self::history_named`], for a request that was authorized by the name alone. The policy of an earlier table
    /// was not evaluated, so if that or the present table has one, the name stands for the present table, and with a
    /// time for none.
    #[boxed]
    async fn authorized_history(
        &self,
        owners: &[ArchiveOwner],
        name: &str,
        at_ms: Option<u64>,
    ) -> Result<Option<Lookup>, ObjectError> {
        let found = self.history_named(owners, name, at_ms).await?;
        let Lookup::Stored(history) = &found else { return Ok(Some(found)) };
        let newest_incarnation = owners.get(..1).unwrap_or_default();
        let present = self.history_named(newest_incarnation, name, None).await?;
        let is_present_protected = match &present {
            Lookup::Live(id) if *id == history.id => return Ok(Some(found)),
            Lookup::Stored(it) if it.id == history.id => return Ok(Some(found)),
            Lookup::Stored(it) => self.has_policy(it, None).await?,
            Lookup::Live(_) | Lookup::Missing(_) => {
                let state = self.node.control.region_state();
                state.tables().get(name).is_some_and(|table| table.own.policy.is_some())
            }
        };
        if !is_present_protected && !self.has_policy(history, at_ms).await? {
            return Ok(Some(found));
        }
        Ok(if at_ms.is_some() { None } else { Some(present) })
    }

    /// The table that a name stands for in a DynamoDB request about a region of this cluster.
    #[boxed]
    pub async fn archived_in(
        &self,
        region: &str,
        table: &str,
        at_ms: Option<u64>,
    ) -> Result<NamedTable, BackendError> {
        let Some(own) = self.own_archive() else { return Ok(NamedTable::Live) };
        let named = ArchiveOwner { region: region.to_owned(), ..own.clone() };
        let owners = self.incarnations(&named).await.map_err(unreadable_error)?;
        let found =
            self.authorized_history(&owners, table, at_ms).await.map_err(unreadable_error)?;
        let history = match found {
            None => return Ok(NamedTable::Protected),
            Some(Lookup::Live(_) | Lookup::Missing(_)) => return Ok(NamedTable::Live),
            Some(Lookup::Stored(history)) => history,
        };
        let History { owner, id, definition, times } = *history;
        let definition = TableDefinition::decode(&definition).map_err(unreadable_error)?;
        let owner = if owner == own { None } else { Some(owner) };
        Ok(NamedTable::Archived(Box::new(ArchivedTable { owner, id, definition, times })))
    }
}
