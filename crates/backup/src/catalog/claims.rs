//! Keeps the expiry of an earlier incarnation, or an operator, from deleting what a restore reads, in whichever region
//! or cluster that restore runs.
//!
//! Both sides store a *claim*: an empty object in the incarnation's folder, whose name has its end.
//!
//! # Invariants
//!
//! - Each side stores its claim before it looks for those of the other, so at least one of them yields.
//! - A claim ends by itself, because its owner may be lost. A running restore renews its claim.
//! - A restore that cannot store its claim still runs.
//! - A restore also stores a short claim on its source. Only that one refuses an operator's deletion in another region.
//!
//! Tested below, by `cluster_tests/backup/manifests.rs` and by `tests/operations/backup/test_earlier_expiry.py`.

use crate::archive::Archive;
use crate::objects::{DELETION_MARKER_TTL_MS, ObjectError, confirm_absence};
use crate::restore::error::{RestoreError, unavailable_error};
use crate::store::{Retry, Store};
use meridian_archive::Subject;
use meridian_base::boxed;
use meridian_control::region::{ArchiveOwner, RestoreSource};
use meridian_runtime as rt;
use object_store::path::Path;
use object_store::{ObjectMeta, PutMode};
use std::time::Duration;

const DAY_MS: u64 = 24 * 3600 * 1000;
/// The purpose of the claim that all restores of one day share.
const RESTORE: &str = "restore";
/// A restore's claim covers the current day and this many more, so that it outlasts an outage of its region.
const RESTORE_CLAIM_DAYS: u64 = 2;
const MINUTE_MS: u64 = 60_000;
/// The start of the purpose of a restore's short claim, which continues with its source and its region.
const READ: &str = "read";
/// A short claim covers the current minute and this many more.
const READ_CLAIM_MINUTES: u64 = 4;
/// A deletion stops after this time, so that it has ended before its claim does.
const DELETION_TIMEOUT: Duration = Duration::from_millis(DELETION_MARKER_TTL_MS / 3 * 2);

#[derive(Debug, PartialEq, Eq)]
struct Claim {
    purpose: String,
    until_ms: u64,
}

impl Claim {
    fn of_restore(now_ms: u64) -> Claim {
        let until_ms = (now_ms / DAY_MS + 1 + RESTORE_CLAIM_DAYS) * DAY_MS;
        Claim { purpose: RESTORE.to_owned(), until_ms }
    }

    fn of_read(subject: Subject, reader: &ArchiveOwner, now_ms: u64) -> Claim {
        let until_ms = (now_ms / MINUTE_MS + 1 + READ_CLAIM_MINUTES) * MINUTE_MS;
        let purpose = format!("{}{}-{}", read_of(subject), reader.cluster, reader.region);
        Claim { purpose, until_ms }
    }

    fn of_deletion(subject: Subject, now_ms: u64) -> Claim {
        Claim { purpose: deletion_of(subject), until_ms: now_ms + DELETION_MARKER_TTL_MS }
    }

    /// Whether this is the current claim of a restore from `subject` in another region than `own`.
    fn is_foreign_read(&self, subject: Subject, own: &ArchiveOwner, now_ms: u64) -> bool {
        now_ms < self.until_ms
            && self.purpose.starts_with(&read_of(subject))
            && self.purpose != Claim::of_read(subject, own, now_ms).purpose
    }

    fn name(&self) -> String {
        format!("{}-{:020}", self.purpose, self.until_ms)
    }

    fn parse(name: &str) -> Option<Claim> {
        let (purpose, until) = name.rsplit_once('-')?;
        Some(Claim { purpose: purpose.to_owned(), until_ms: until.parse().ok()? })
    }
}

fn name_of(subject: Subject) -> String {
    match subject {
        Subject::Table(id) => format!("table-{}", id.0),
        Subject::Backup(id) => format!("backup-{}", id.0),
    }
}

fn deletion_of(subject: Subject) -> String {
    format!("delete-{}", name_of(subject))
}

fn read_of(subject: Subject) -> String {
    format!("{READ}-{}-by-", name_of(subject))
}

/// The claims on the objects of one incarnation.
struct Claims {
    store: Store,
    folder: String,
}

impl Claims {
    fn of(archive: &Archive, owner: &ArchiveOwner) -> Option<Claims> {
        let (store, _) = archive.store(None)?;
        Some(Claims { store, folder: format!("{}/{}/claims", owner.cluster, owner.region) })
    }

    fn path(&self, claim: &Claim) -> Path {
        Path::from(format!("{}/{}", self.folder, claim.name()))
    }

    async fn put(&self, claim: &Claim) -> Result<(), ObjectError> {
        Ok(self.store.put(&self.path(claim), Vec::new(), PutMode::Overwrite, Retry::Once).await?)
    }

    #[boxed]
    async fn list(&self) -> Result<Vec<Claim>, ObjectError> {
        let folder = Path::from(self.folder.as_str());
        let parse = |object: ObjectMeta| Claim::parse(object.location.filename()?);
        Ok(confirm_absence(|| self.store.list(&folder, None, parse)).await?)
    }

    #[boxed]
    async fn delete_ended_reads(&self, now_ms: u64) -> Result<(), ObjectError> {
        let mut listed = self.list().await?;
        listed.retain(|it| it.purpose.starts_with(READ) && it.until_ms <= now_ms);
        let ended = Vec::from_iter(listed.iter().map(|it| self.path(it)));
        self.store.delete(ended).await?;
        Ok(())
    }

    /// Runs the deletion that has stored the claim `own`, unless another claim blocks it, and then removes `own`.
    async fn delete_unless<T, E: From<ObjectError>>(
        &self,
        own: &Claim,
        now_ms: u64,
        is_blocking: impl Fn(&Claim) -> bool,
        deletion: impl Future<Output = Result<T, E>>,
    ) -> Result<Option<T>, E> {
        let claimed = async move {
            let mut listed = match self.list().await {
                Ok(listed) => listed,
                Err(error) => {
                    // Nothing was deleted. If this fails too, the claim ends by itself.
                    let _ = self.store.delete(vec![self.path(own)]).await;
                    return Err(E::from(error));
                }
            };
            let is_blocked = listed.iter().any(is_blocking);
            let result = if is_blocked { None } else { Some(deletion.await?) };
            // After an error the claim stays, because a deletion may still be in flight.
            listed.retain(|it| it.until_ms <= now_ms);
            let ended = Vec::from_iter(listed.iter().chain([own]).map(|it| self.path(it)));
            self.store.delete(ended).await.map_err(ObjectError::from)?;
            Ok::<_, E>(result)
        };
        rt::timeout(DELETION_TIMEOUT, claimed).await.map_err(|_| ObjectError::Unresponsive)?
    }
}

impl Archive {
    /// Claims the source of a restore that is about to begin. Fails if that source is being deleted.
    #[boxed]
    pub async fn claim_source(&self, source: &RestoreSource) -> Result<(), RestoreError> {
        let Some(owner) = &source.owner else { return Ok(()) };
        let Some(objects) = self.unthrottled_objects_of_source(source) else { return Ok(()) };
        let Some(claims) = self.claim_for_restore(owner, objects.subject()).await? else {
            return Ok(());
        };
        let deletion = deletion_of(objects.subject());
        let now_ms = self.node.options.clock.now_ms();
        let is_being_deleted =
            claims.list().await?.iter().any(|it| it.purpose == deletion && now_ms < it.until_ms);
        // A deletion may also have ended since the source was found.
        if is_being_deleted || objects.meta(u64::MAX).await?.is_none() {
            return Err(unavailable_error(format!(
                "{} is from before a rebuild, and is being deleted",
                objects.prefix()
            )));
        }
        Ok(())
    }

    /// Renews the claims of this region's running restores.
    #[boxed]
    pub(super) async fn renew_claims(&self) -> Result<(), ObjectError> {
        let state = self.node.control.region_state();
        let restores = state.tables().values().filter_map(|table| table.restore.as_ref());
        let running = Vec::from_iter(restores.filter(|it| !it.pending.is_empty()));
        for restore in running {
            let Some(owner) = &restore.source.owner else { continue };
            let Some(objects) = self.unthrottled_objects_of_source(&restore.source) else {
                continue;
            };
            let Some(claims) = self.claim_for_restore(owner, objects.subject()).await? else {
                continue;
            };
            if let Err(error) = claims.delete_ended_reads(self.node.options.clock.now_ms()).await {
                tracing::warn!(region = owner.region, %error, "ended claims cannot be deleted");
            }
        }
        Ok(())
    }

    /// The claims on `owner`, unless it is a vault or the last incarnation of its region.
    #[boxed]
    async fn claims_on_earlier(&self, owner: &ArchiveOwner) -> Result<Option<Claims>, ObjectError> {
        if owner.vault.is_some() {
            return Ok(None);
        }
        let incarnations = self.incarnations(&owner.in_incarnation(0)).await?;
        let is_earlier = incarnations.first().is_some_and(|newest| newest != owner);
        Ok(Claims::of(self, owner).filter(|_| is_earlier))
    }

    /// Returns `None` if nothing expires the objects of `owner`.
    #[boxed]
    async fn claim_for_restore(
        &self,
        owner: &ArchiveOwner,
        subject: Subject,
    ) -> Result<Option<Claims>, ObjectError> {
        let Some(claims) = self.claims_on_earlier(owner).await? else { return Ok(None) };
        let now_ms = self.node.options.clock.now_ms();
        let mut own = vec![Claim::of_restore(now_ms)];
        own.extend(self.own_archive().map(|reader| Claim::of_read(subject, &reader, now_ms)));
        for claim in &own {
            if let Err(error) = claims.put(claim).await {
                tracing::warn!(region = owner.region, %error, "a restore cannot keep its source from being deleted");
            }
        }
        Ok(Some(claims))
    }

    /// Runs the deletion of a table's or a backup's objects, unless a restore has claimed their incarnation.
    pub(super) async fn delete_unclaimed<T>(
        &self,
        owner: &ArchiveOwner,
        subject: Subject,
        deletion: impl Future<Output = Result<T, ObjectError>>,
    ) -> Result<Option<T>, ObjectError> {
        let Some(claims) = Claims::of(self, owner) else { return Ok(None) };
        let now_ms = self.node.options.clock.now_ms();
        let own = Claim::of_deletion(subject, now_ms);
        claims.put(&own).await?;
        let is_blocking = |it: &Claim| it.purpose == RESTORE && now_ms < it.until_ms;
        let result = claims.delete_unless(&own, now_ms, is_blocking, deletion).await?;
        if result.is_none() {
            tracing::info!(region = owner.region, "an expiry is postponed for a restore");
        }
        Ok(result)
    }

    /// Runs an operator's deletion of a table's or a backup's objects. Returns `None` instead if another region
    /// restores from them, or did so within the last minutes.
    pub(crate) async fn delete_unread<T, E: From<ObjectError>>(
        &self,
        owner: &ArchiveOwner,
        subject: Subject,
        deletion: impl Future<Output = Result<T, E>>,
    ) -> Result<Option<T>, E> {
        let Some(deleter) = self.own_archive() else { return deletion.await.map(Some) };
        let claims = self.claims_on_earlier(owner).await?;
        let Some(claims) = claims else { return deletion.await.map(Some) };
        let now_ms = self.node.options.clock.now_ms();
        let own = Claim::of_deletion(subject, now_ms);
        // A deletion must be able to make room in a full store.
        if let Err(error) = claims.put(&own).await {
            tracing::warn!(region = owner.region, %error, "a deletion cannot keep restores from beginning");
        }
        let is_blocking = |it: &Claim| it.is_foreign_read(subject, &deleter, now_ms);
        claims.delete_unless(&own, now_ms, is_blocking, deletion).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::STALL_TIMEOUT;
    use crate::store::TrafficLimits;
    use meridian_base::BackupId;
    use object_store::ObjectStoreExt;
    use object_store::memory::InMemory;
    use object_store::throttle::{ThrottleConfig, ThrottledStore};
    use std::sync::Arc;

    #[tokio::test(start_paused = true)]
    async fn a_deletion_that_fails_before_it_begins_removes_its_claim() {
        let wait_list_per_call = Duration::from_millis(DAY_MS);
        let config = ThrottleConfig { wait_list_per_call, ..ThrottleConfig::default() };
        let inner = Arc::new(ThrottledStore::new(InMemory::new(), config));
        let store = Store::new(Arc::clone(&inner) as _, TrafficLimits::new(STALL_TIMEOUT));
        let claims = Claims { store, folder: "claims".to_owned() };
        let own = Claim::of_deletion(Subject::Backup(BackupId(1)), 0);
        claims.put(&own).await.unwrap();
        let deletion = async { Ok::<(), ObjectError>(()) };
        assert!(claims.delete_unless(&own, 0, |_| false, deletion).await.is_err());
        assert!(inner.head(&claims.path(&own)).await.is_err());
    }

    #[test]
    fn a_short_claim_holds_for_its_source_against_other_regions_for_minutes() {
        let region =
            |name: &str| ArchiveOwner { cluster: "c".into(), region: name.into(), vault: None };
        let source = Subject::Backup(BackupId(1));
        let claim = Claim::parse(&Claim::of_read(source, &region("eu"), 0).name()).unwrap();
        assert!(claim.is_foreign_read(source, &region("us"), 5 * MINUTE_MS - 1));
        assert!(!claim.is_foreign_read(source, &region("us"), 5 * MINUTE_MS));
        assert!(!claim.is_foreign_read(source, &region("eu"), 0));
        assert!(!claim.is_foreign_read(Subject::Backup(BackupId(12)), &region("us"), 0));
    }

    #[test]
    fn the_restores_of_a_day_share_a_claim_that_lasts_two_more_days() {
        let claim = Claim::of_restore(DAY_MS);
        assert_eq!(claim, Claim::of_restore(2 * DAY_MS - 1));
        assert_eq!(claim.name(), "restore-00000000000345600000");
        assert_eq!(Claim::parse(&claim.name()), Some(claim));
        assert_eq!(Claim::parse("delete-backup-3-07").unwrap().purpose, "delete-backup-3");
    }
}
