//! Keeps the announcements that the region has received for a table, for the comparisons of its next partitions.
//!
//! The nodes report them for the whole table, so asking once for each partition would be quadratic. An older
//! announcement only excludes more recent writes from a comparison.

use meridian_base::{Announcement, TableId};
use meridian_runtime as rt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const AGE_MAX: Duration = Duration::from_secs(10);

struct Report {
    table: TableId,
    at: rt::Instant,
    announcements: Arc<[Announcement]>,
}

#[derive(Default)]
pub struct RecentAnnouncements(Mutex<Option<Report>>);

impl RecentAnnouncements {
    fn report(&self) -> MutexGuard<'_, Option<Report>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    pub fn get(&self, table: TableId) -> Option<Arc<[Announcement]>> {
        let report = self.report();
        let recent = report.as_ref().filter(|it| it.table == table && it.at.elapsed() < AGE_MAX)?;
        Some(Arc::clone(&recent.announcements))
    }

    pub fn set(&self, table: TableId, announcements: Arc<[Announcement]>) {
        *self.report() = Some(Report { table, at: rt::now(), announcements });
    }

    /// Makes the next comparison include the latest writes.
    pub fn clear(&self) {
        *self.report() = None;
    }
}
