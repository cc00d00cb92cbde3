//! Keeps the announcements that the region has received for a table, for the comparisons of its next partitions.
//!
//! The nodes report them for the whole table, so asking once for each partition would be quadratic. An older
//! announcement only excludes more recent writes from a comparison, and the caller rejects one that is too old.

use meridian_base::{Announcement, TableId};
use meridian_runtime as rt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const LIFETIME_MIN: Duration = Duration::from_secs(10);
/// Both the size of a report and the duration of the comparisons grow with the table, so the lifetime must grow too.
const LIFETIME_PER_ANNOUNCEMENT: Duration = Duration::from_millis(100);

fn lifetime(announcements: usize) -> Duration {
    LIFETIME_MIN.max(LIFETIME_PER_ANNOUNCEMENT * u32::try_from(announcements).unwrap_or(u32::MAX))
}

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
        let recent = report
            .as_ref()
            .filter(|it| it.table == table && it.at.elapsed() < lifetime(it.announcements.len()))?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::{Hlc, PartitionId, RegionId};

    #[tokio::test(start_paused = true)]
    async fn the_report_of_a_large_table_is_kept_longer() {
        let announcement = Announcement {
            region: RegionId::new(1),
            partition: PartitionId(1),
            start: Vec::new(),
            end: None,
            closed: Hlc(0),
            stable: Hlc(0),
        };
        let recent = RecentAnnouncements::default();
        for (partitions, is_kept) in [(64, false), (640, true)] {
            recent.set(TableId(1), vec![announcement.clone(); partitions].into());
            rt::sleep(2 * LIFETIME_MIN).await;
            assert_eq!(recent.get(TableId(1)).is_some(), is_kept);
        }
    }
}
