//! The union of the [notices](meridian_admin::notice) that routers have posted to this node.
//!
//! A write gets its version when it is evaluated. One that waits in a region that the routers have left could therefore
//! overwrite a newer write that another region has acknowledged, and is refused after [`WRITE_AGE_MAX`].
//!
//! # Invariants
//!
//! - The store is bounded and is kept only in memory, so it works with a hung disk. Routers refill it after a restart.
//! - A void notice has no effect and is never listed. A withdrawn one is kept, because it supersedes stale copies.
//!
//! Tested below, and by `cluster_tests/regions/notices.rs` of `meridian-node`.

use meridian_admin::backend::AdminError;
use meridian_admin::notice::Notice;
use meridian_control::global::GlobalState;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

/// Half of the time for which routers hold writes after a move; replication needs the rest.
pub const WRITE_AGE_MAX: Duration = Duration::from_millis(500);
/// For this long after a notice, a region may still get writes from routers that are leaving it. Later writes come from
/// clients that stay: other router groups, and clients without a router.
const DEPARTURE: Duration = Duration::from_secs(30);
const NEGLIGIBLE_WAIT: Duration = Duration::from_millis(10);
/// There is at most one notice for each router group and region.
const NOTICES_MAX: usize = 256;
/// The total length of the names and the reason in one notice.
const NOTICE_BYTES_MAX: usize = 1024;

/// By region and router group, each with the time of its arrival.
type Kept = BTreeMap<(String, Vec<String>), (Notice, rt::Instant)>;

pub struct NoticeStore {
    own_region: String,
    global: watch::Receiver<Arc<GlobalState>>,
    kept: Mutex<Kept>,
    /// For each region, its `restored_ms` when a router last reported waiting for its failback.
    abandoned: Mutex<BTreeMap<String, u64>>,
}

impl NoticeStore {
    pub fn new(own_region: String, global: watch::Receiver<Arc<GlobalState>>) -> NoticeStore {
        NoticeStore { own_region, global, kept: Mutex::default(), abandoned: Mutex::default() }
    }

    /// Locks the notices, after dropping those that a failback or rebuild has voided.
    fn lock_valid_notices(&self) -> MutexGuard<'_, Kept> {
        let mut kept = self.kept.lock().expect("the lock is not poisoned");
        kept.retain(|_, (notice, _)| self.is_applicable(notice));
        kept
    }

    /// False if the notice is void, or if this node does not know its region.
    fn is_applicable(&self, notice: &Notice) -> bool {
        self.global.borrow().regions().get(&notice.region).is_some_and(|record| {
            !notice.is_void(record.id.incarnation.into(), record.restored_ms.unwrap_or(0))
        })
    }

    /// Merges posted notices. If the store is full, it still updates those that it has.
    pub fn add(&self, notices: Vec<Notice>) -> Result<(), AdminError> {
        notices.iter().try_for_each(validate)?;
        let mut kept = self.lock_valid_notices();
        let mut result = Ok(());
        for notice in notices.into_iter().filter(|notice| self.is_applicable(notice)) {
            let key = (notice.region.clone(), notice.group.clone());
            match kept.get(&key) {
                Some((known, _)) if !notice.supersedes(known) => {}
                None if kept.len() >= NOTICES_MAX => {
                    result = Err(AdminError::Refused(format!(
                        "this node already stores {NOTICES_MAX} notices; use fewer distinct \
                         region orders among the routers, and fail back the regions that they \
                         have left"
                    )));
                }
                Some(_) | None => {
                    let Notice { region, group, reason, withdrawn, .. } = &notice;
                    tracing::info!(region, ?group, reason, withdrawn, "received a router's notice");
                    kept.insert(key, (notice, rt::now()));
                }
            }
        }
        result
    }

    pub fn list(&self) -> Vec<Notice> {
        self.lock_valid_notices().values().map(|(notice, _)| notice.clone()).collect()
    }

    /// Records the regions that a router has left. A router without `follow_routers` leaves a region without posting a
    /// notice.
    pub fn add_abandoned(&self, mut regions: BTreeMap<String, u64>) {
        regions.retain(|region, restored_ms| {
            self.restored_ms(region).is_some_and(|known| known <= *restored_ms)
        });
        self.abandoned.lock().expect("the lock is not poisoned").extend(regions);
    }

    /// Whether a router has left the region since its last failback.
    pub fn is_abandoned(&self, region: &str) -> bool {
        let reported =
            self.abandoned.lock().expect("the lock is not poisoned").get(region).copied();
        reported.is_some() && reported >= self.restored_ms(region)
            || self.has_notice_in_force(region)
    }

    fn restored_ms(&self, region: &str) -> Option<u64> {
        Some(self.global.borrow().regions().get(region)?.restored_ms.unwrap_or(0))
    }

    /// Whether some group of routers has left the region and has not returned.
    pub fn has_notice_in_force(&self, region: &str) -> bool {
        self.any_in_force(region, |_| true)
    }

    /// Whether a write that a client sent to this node at `arrived` must not be attempted any more.
    pub fn is_overdue(&self, arrived: rt::Instant) -> bool {
        let age = arrived.elapsed();
        age >= WRITE_AGE_MAX && self.may_have_stranded(&self.own_region, age)
    }

    /// Whether a write that has waited for admission must be refused. The write's age is normally measured from its
    /// admission, which is sufficient only if no notice has arrived before then.
    pub fn is_overdue_at_admission(&self, waited: Duration) -> bool {
        waited >= NEGLIGIBLE_WAIT && self.may_have_stranded(&self.own_region, waited)
    }

    /// Whether a write of this age precedes a notice about its region, and is too old to have replicated promptly.
    pub fn is_old_and_precedes_notice(&self, region: &str, age: Duration) -> bool {
        age > WRITE_AGE_MAX && self.any_in_force(region, |received| received.elapsed() < age)
    }

    /// Whether a write of this age may have reached the region through a router that has left it since.
    pub fn may_have_stranded(&self, region: &str, age: Duration) -> bool {
        self.any_in_force(region, |received| received.elapsed() < age.saturating_add(DEPARTURE))
    }

    /// As [`NoticeStore::is_overdue`], for a leader, which does not know how long the write has waited on another node.
    /// It also returns true for every write that is still queued [`WRITE_AGE_MAX`] after a notice, because such a write
    /// may precede the notice.
    pub fn may_be_overdue(&self, arrived: rt::Instant) -> bool {
        self.any_in_force(&self.own_region, |received| {
            let now = rt::now();
            (now >= arrived + WRITE_AGE_MAX && arrived < received + DEPARTURE)
                || (arrived..now).contains(&(received + WRITE_AGE_MAX))
        })
    }

    fn any_in_force(&self, region: &str, matches: impl Fn(rt::Instant) -> bool) -> bool {
        self.lock_valid_notices().values().any(|(notice, received)| {
            notice.region == region && !notice.withdrawn && matches(*received)
        })
    }
}

fn validate(notice: &Notice) -> Result<(), AdminError> {
    let texts = notice.group.iter().chain([&notice.region, &notice.reason]);
    let problem = if texts.map(|text| text.len() + 1).sum::<usize>() > NOTICE_BYTES_MAX {
        format!("its names exceed {NOTICE_BYTES_MAX} bytes")
    } else if !notice.group.contains(&notice.region) {
        format!("its `group` does not list its region {}", notice.region)
    } else {
        return Ok(());
    };
    Err(AdminError::Invalid(format!("invalid notice: {problem}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::LogIndex;
    use meridian_control::global::{Command, RegionStatus};

    fn cluster() -> (watch::Sender<Arc<GlobalState>>, NoticeStore) {
        let mut global = GlobalState::new();
        let regions = vec!["a".to_owned(), "b".to_owned()];
        let init = Command::InitCluster { cluster: "c".to_owned(), regions, at_ms: 1 };
        global.apply(LogIndex(1), &init).unwrap();
        let (state, global) = watch::channel(Arc::new(global));
        (state, NoticeStore::new("a".to_owned(), global))
    }

    fn notice(store: &NoticeStore, region: &str, other: &str) -> Notice {
        Notice {
            group: vec![region.to_owned(), other.to_owned()],
            region: region.to_owned(),
            incarnation: store.global.borrow().regions()["a"].id.incarnation.into(),
            restored_ms: 0,
            sequence: 1,
            withdrawn: false,
            reason: "silent".to_owned(),
        }
    }

    #[test]
    fn a_stale_copy_does_not_undo_a_withdrawal() {
        let (_state, store) = cluster();
        let left = notice(&store, "a", "b");
        store.add(vec![left.clone(), notice(&store, "unknown", "b")]).unwrap();
        assert_eq!(
            (store.has_notice_in_force("a"), store.has_notice_in_force("b"), store.list().len()),
            (true, false, 1)
        );
        let withdrawn = Notice { sequence: 2, withdrawn: true, ..left.clone() };
        store.add(vec![withdrawn.clone(), left]).unwrap();
        assert_eq!((store.has_notice_in_force("a"), store.list()), (false, vec![withdrawn]));
    }

    #[test]
    fn a_write_that_waited_for_admission_is_overdue_under_a_notice() {
        let (_state, store) = cluster();
        let waited = Duration::from_millis(100);
        assert!(!store.is_overdue_at_admission(waited));
        store.add(vec![notice(&store, "a", "b")]).unwrap();
        assert!(store.is_overdue_at_admission(waited));
        assert!(!store.is_overdue_at_admission(Duration::ZERO));
    }

    #[test]
    fn a_failback_voids_a_notice_although_routers_repeat_it() {
        let (state, store) = cluster();
        let left = notice(&store, "a", "b");
        store.add(vec![left.clone()]).unwrap();
        let steps = [RegionStatus::Lost, RegionStatus::Recovering, RegionStatus::Active];
        for (index, to) in (2..).zip(steps) {
            assert!(store.has_notice_in_force("a"));
            state.send_modify(|global| {
                let region = "a".to_owned();
                let expected_epoch = global.regions()["a"].epoch;
                let step = Command::SetRegionState { region, to, expected_epoch, at_ms: 9 };
                Arc::make_mut(global).apply(LogIndex(index), &step).unwrap();
            });
        }
        store.add(vec![left]).unwrap();
        assert_eq!((store.has_notice_in_force("a"), store.list()), (false, vec![]));
    }

    #[tokio::test(start_paused = true)]
    async fn writes_become_overdue_only_under_a_notice_about_their_own_region() {
        let (_state, store) = cluster();
        let old = rt::now();
        let overdue = |arrived| (store.is_overdue(arrived), store.may_be_overdue(arrived));
        store.add(vec![notice(&store, "b", "a")]).unwrap();
        rt::sleep(WRITE_AGE_MAX).await;
        assert_eq!(overdue(old), (false, false));
        store.add(vec![notice(&store, "a", "b")]).unwrap();
        assert_eq!(overdue(old), (true, true));
        rt::sleep(WRITE_AGE_MAX * 4 / 5).await;
        let forwarded = rt::now();
        assert_eq!(overdue(forwarded), (false, false));
        rt::sleep(WRITE_AGE_MAX * 2 / 5).await;
        assert_eq!((overdue(forwarded), overdue(rt::now())), ((false, true), (false, false)));

        rt::sleep(DEPARTURE).await;
        let staying = rt::now();
        rt::sleep(WRITE_AGE_MAX).await;
        assert_eq!((overdue(old), overdue(staying)), ((true, true), (false, false)));
        let stranded = [old, staying].map(|sent| store.may_have_stranded("b", sent.elapsed()));
        assert_eq!(stranded, [true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_delayed_write_from_before_a_notice_was_left_behind() {
        let (_state, store) = cluster();
        let left_behind = |ms| store.is_old_and_precedes_notice("b", Duration::from_millis(ms));
        assert!(!left_behind(600));
        store.add(vec![notice(&store, "b", "a")]).unwrap();
        assert_eq!([100, 600].map(left_behind), [false, true]);
        rt::sleep(Duration::from_secs(5)).await;
        assert_eq!([4_000, 6_000].map(left_behind), [false, true]);
    }

    #[test]
    fn the_store_is_bounded() {
        let (_state, store) = cluster();
        let long = notice(&store, "a", &"x".repeat(NOTICE_BYTES_MAX));
        let foreign = Notice { group: vec!["b".to_owned()], ..notice(&store, "a", "b") };
        for invalid in [long, foreign] {
            assert!(matches!(store.add(vec![invalid]), Err(AdminError::Invalid(_))));
        }
        let newer = Notice { sequence: 2, ..notice(&store, "a", "0") };
        let many = (0..=NOTICES_MAX).map(|group| notice(&store, "a", &group.to_string()));
        let refused = store.add(many.chain([newer.clone()]).collect());
        assert!(matches!(refused, Err(AdminError::Refused(_))));
        assert!(store.list().len() == NOTICES_MAX && store.list().contains(&newer));
    }
}
