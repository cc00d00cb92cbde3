//! Finds the table or backup that a restore names, and the time to restore.

use crate::catalog::histories::Lookup;
use crate::inventory::{earlier_replica_windows, numbered_subject, read_content};
use crate::objects::Objects;
use crate::restore::error::{RestoreError, unavailable_error};
use crate::restore::restores::Restores;
use meridian_admin::backend::ArchivedSource;
use meridian_api::backups::point_in_time::Restorable;
use meridian_archive::Subject;
use meridian_base::{BackupId, TableId};
use meridian_control::region::{ArchiveOwner, TableRecord};
use meridian_control::time::iso_label;
use meridian_replica::context::NodeContext;
use std::sync::Arc;

/// The resolved source of a restore: a table's history or a backup.
pub(crate) struct ResolvedSource {
    pub(super) owner: ArchiveOwner,
    pub(super) subject: Subject,
    pub(crate) objects: Arc<Objects>,
}

pub(crate) fn no_archive_error() -> RestoreError {
    RestoreError::Refused(
        "this node has no archive: its configuration sets neither archive_dir nor archive_url"
            .to_owned(),
    )
}

pub(super) fn no_restorable_time_error() -> RestoreError {
    RestoreError::Refused("the archive has no restorable time for the table yet".to_owned())
}

fn not_found_error(
    from: &ArchivedSource,
    named: &ArchiveOwner,
    unreadable: Option<String>,
) -> RestoreError {
    let ArchiveOwner { cluster, region, vault } = named;
    let store = vault.as_ref().map_or("the archive of".to_owned(), |it| format!("in vault {it},"));
    let kind = if from.is_backup { "backup" } else { "table" };
    let hint = unreadable.map(|error| format!("; {error}")).unwrap_or_default();
    RestoreError::SourceNotFound(format!(
        "{store} region {region} of cluster {cluster} has no {kind} {}{hint}",
        from.source
    ))
}

/// A stored table or backup that matches a request.
#[derive(Debug, PartialEq, Eq)]
struct Candidate {
    owner: ArchiveOwner,
    number: u64,
}

/// Chooses among the matches in several incarnations, each of which counts from 1. `current` and `last_backup` are this
/// region's.
fn choose(
    from: &ArchivedSource,
    mut candidates: Vec<Candidate>,
    current: u16,
    last_backup: BackupId,
) -> Result<Candidate, RestoreError> {
    let is_meant = |it: &Candidate| match &from.region {
        None => it.owner.incarnation() == current,
        // With the cluster, the request repeats a row of the listing.
        Some(region) => from.cluster.is_some() && it.owner.region == *region,
    };
    let is_exact = candidates.iter().any(is_meant);
    if is_exact {
        candidates.retain(is_meant);
    }
    // The request may mean a backup of the current incarnation that is deleted, or has no copy.
    let is_reused = !is_exact
        && from.is_backup
        && from.region.is_none()
        && candidates.iter().any(|it| it.number <= last_backup.0);
    if candidates.len() == 1 && !is_reused {
        return Ok(candidates.remove(0));
    }
    let choice =
        |it: &Candidate| format!("{} of region {}", it.number, it.owner.qualified_region());
    Err(RestoreError::Invalid(format!(
        "`source`: {} is ambiguous; specify a number, and its region with --from-region: {}",
        from.source,
        Vec::from_iter(candidates.iter().map(choice)).join(", ")
    )))
}

impl Restores {
    /// Fails unless this node can use a vault, or else the archive.
    pub(crate) fn require_store(&self, vault: Option<&str>) -> Result<(), RestoreError> {
        let Some(vault) = vault else {
            return if self.archive.is_configured() { Ok(()) } else { Err(no_archive_error()) };
        };
        self.archive.vault_store(vault)?;
        Ok(())
    }

    pub(crate) fn resolve_source(
        &self,
        owner: ArchiveOwner,
        subject: Subject,
    ) -> Result<ResolvedSource, RestoreError> {
        self.require_store(owner.vault.as_deref())?;
        let objects =
            self.archive.objects_in(owner.clone(), subject).ok_or_else(no_archive_error)?;
        Ok(ResolvedSource { owner, subject, objects })
    }

    fn own_archive(&self) -> Result<ArchiveOwner, RestoreError> {
        let own = self.archive.own_archive();
        own.ok_or_else(|| unavailable_error("the cluster is not bootstrapped yet"))
    }

    /// The region that a request names, by default this one. [`Archive::incarnations`] resolves it.
    ///
    /// [`Archive::incarnations`]: crate::archive::Archive::incarnations
    pub(super) fn named_region(
        &self,
        cluster: Option<String>,
        region: Option<String>,
    ) -> Result<ArchiveOwner, RestoreError> {
        let own = self.own_archive()?;
        Ok(ArchiveOwner {
            cluster: cluster.unwrap_or(own.cluster),
            region: region.unwrap_or_else(|| self.archive.node.options.region.clone()),
            vault: None,
        })
    }

    /// Finds the source of a restore to `at_ms`, in any incarnation of its region.
    pub(super) async fn archived_source(
        &self,
        from: &ArchivedSource,
        at_ms: Option<u64>,
    ) -> Result<ResolvedSource, RestoreError> {
        self.require_store(from.vault.as_deref())?;
        if from.vault.is_some() && !from.is_backup {
            return Err(RestoreError::Invalid(
                "`vault`: a vault holds only backups, so `backup` must be true".to_owned(),
            ));
        }
        let named = self.named_region(from.cluster.clone(), from.region.clone())?;
        let named = ArchiveOwner { vault: from.vault.clone(), ..named };
        let owners = self.archive.incarnations(&named).await?;
        let own = self.own_archive()?;
        // The name of a live table has precedence, even if it is a number.
        let is_live = !from.is_backup
            && owners.contains(&own)
            && self.archive.node.control.region_state().tables().contains_key(&from.source);
        let mut candidates = Vec::new();
        if !is_live && let Ok(number) = from.source.parse() {
            let subject = numbered_subject(from.is_backup, number);
            for owner in &owners {
                if self.archive.archived_subjects(owner).await?.contains(&subject) {
                    candidates.push(Candidate { owner: owner.clone(), number });
                }
            }
        }
        let mut unreadable = None;
        if candidates.is_empty() && from.is_backup {
            for owner in &owners {
                for entry in self.archive.list_inventory(owner).await? {
                    let number = entry.number();
                    match &entry.content {
                        _ if !entry.is_backup() => {}
                        Ok(content) if content.meta.name != from.source => {}
                        Ok(_) => candidates.push(Candidate { owner: owner.clone(), number }),
                        Err(error) => {
                            unreadable = unreadable.or(Some(format!(
                                "the name of backup {number} cannot be read: {error}"
                            )));
                        }
                    }
                }
            }
        } else if candidates.is_empty() {
            match self.archive.history_named(&owners, &from.source, at_ms).await? {
                Lookup::Live(id) => return self.resolve_source(own, Subject::Table(id)),
                Lookup::Stored(it) => return self.resolve_source(it.owner, Subject::Table(it.id)),
                Lookup::Missing(error) => unreadable = error,
            }
        }
        if candidates.is_empty() {
            return Err(not_found_error(from, &named, unreadable));
        }
        let last_backup = self.archive.node.control.region_state().last_backup();
        let Candidate { owner, number } = choose(from, candidates, own.incarnation(), last_backup)?;
        self.resolve_source(owner, numbered_subject(from.is_backup, number))
    }

    /// The restorable times of a source.
    async fn times_of(&self, resolved: &ResolvedSource) -> Result<Restorable, RestoreError> {
        let content = read_content(&resolved.objects).await?;
        let mut times =
            content.and_then(|content| content.times).ok_or_else(no_restorable_time_error)?;
        let state = self.archive.node.control.region_state();
        let own = self.archive.own_archive().is_some_and(|own| own == resolved.owner);
        match resolved.subject {
            // A backup has a single point in time. Without the backup's record, that time is the last time that all its
            // partitions cover, which is at most a second later.
            Subject::Backup(id) => {
                let known = state.all_backups().get(&id).filter(|_| own);
                times.latest_ms = known.map_or(times.latest_ms, |backup| backup.at_ms);
                times.earliest_ms = times.latest_ms;
            }
            Subject::Table(_) => {}
        }
        Ok(times)
    }

    /// The source from which a table was restored, whatever its name is now.
    pub(super) fn source_of(&self, table: &TableRecord) -> Result<ResolvedSource, RestoreError> {
        let missing = || RestoreError::Refused(format!("table {} was not restored", table.name));
        let source = &table.restore.as_ref().ok_or_else(missing)?.source;
        let owner = source.owner.clone().map_or_else(|| self.own_archive(), Ok)?;
        self.resolve_source(
            owner,
            source.backup.map_or(Subject::Table(source.table), Subject::Backup),
        )
    }

    /// The requested time if it is archived, or the latest one if none is requested.
    pub(super) async fn restore_time(
        &self,
        resolved: &ResolvedSource,
        at_ms: Option<u64>,
    ) -> Result<u64, RestoreError> {
        let latest = self.times_of(resolved).await;
        let Some(at_ms) = at_ms else { return latest.map(|times| times.latest_ms) };
        if let Some(period) = resolved.objects.ambiguous_period(at_ms).await? {
            let at = iso_label(at_ms);
            return Err(RestoreError::TimeNotArchived(format!(
                "`at`: {at}Z cannot be restored: {period}"
            )));
        }
        let contains = |times: &Restorable| (times.earliest_ms..=times.latest_ms).contains(&at_ms);
        let mut all = Vec::from_iter(latest.as_ref().ok().copied());
        if !all.iter().any(contains) && matches!(resolved.subject, Subject::Table(_)) {
            all.extend(earlier_replica_windows(&resolved.objects).await?);
        }
        if all.iter().any(contains) {
            return Ok(at_ms);
        }
        let advice = self.other_region_advice(resolved, at_ms).await;
        if let Err(RestoreError::Refused(reason)) = &latest {
            return Err(RestoreError::Refused(format!("{reason}{advice}")));
        }
        latest?;
        let span = |it: &Restorable| {
            format!("{}Z to {}Z", iso_label(it.earliest_ms), iso_label(it.latest_ms))
        };
        Err(RestoreError::TimeNotArchived(format!(
            "`at`: {}Z is not archived; what can be restored is {}{advice}",
            iso_label(at_ms),
            Vec::from_iter(all.iter().rev().map(span)).join(", and ")
        )))
    }

    /// Names a region whose replica of the source has a history of that time, as a suffix for an error message.
    async fn other_region_advice(&self, resolved: &ResolvedSource, at_ms: u64) -> String {
        let Subject::Table(table) = resolved.subject else { return String::new() };
        let windows = self.archive.other_replica_windows(&resolved.owner, table).await;
        let covering =
            windows.iter().find(|it| (it.times.earliest_ms..=it.times.latest_ms).contains(&at_ms));
        covering.map_or_else(String::new, |it| {
            let region = ArchiveOwner::region_name(&it.owner.region);
            format!(
                "; another replica has archived that time, so restore with --from-region {region}"
            )
        })
    }
}

/// The table of a backup of this region.
pub(super) fn table_of_backup(node: &NodeContext, id: BackupId) -> Option<TableId> {
    node.control.region_state().all_backups().get(&id).map(|backup| backup.table)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The incarnation whose backup 1 is chosen in a region that was rebuilt once.
    fn chosen(
        cluster: Option<&str>,
        region: Option<&str>,
        stored: &[u16],
        last: u64,
    ) -> Option<u16> {
        let from = ArchivedSource {
            source: "1".to_owned(),
            is_backup: true,
            cluster: cluster.map(str::to_owned),
            region: region.map(str::to_owned),
            vault: None,
        };
        let first = ArchiveOwner { cluster: "c".to_owned(), region: "r".to_owned(), vault: None };
        let candidates =
            stored.iter().map(|n| Candidate { owner: first.in_incarnation(*n), number: 1 });
        choose(&from, candidates.collect(), 1, BackupId(last)).ok().map(|it| it.owner.incarnation())
    }

    #[test]
    fn a_number_that_a_rebuilt_region_has_used_twice_is_never_guessed() {
        assert_eq!(chosen(None, None, &[0], 0), Some(0));
        assert_eq!(chosen(None, None, &[1, 0], 1), Some(1));
        assert_eq!(chosen(None, None, &[0], 1), None);
        assert_eq!(chosen(None, Some("r"), &[1], 1), Some(1));
        assert_eq!(chosen(None, Some("r"), &[1, 0], 1), None);
        assert_eq!(chosen(None, Some("r.0"), &[0], 1), Some(0));
        assert_eq!(chosen(Some("c"), Some("r"), &[1, 0], 1), Some(0));
    }
}
