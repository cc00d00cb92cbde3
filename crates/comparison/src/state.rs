//! The state that a node keeps as the coordinator of comparisons and as a participant.

use super::announcements::RecentAnnouncements;
use super::schedule::Schedule;
use super::sessions::Sessions;
use meridian_placement::replicas::local::LocalReplicas;
use meridian_replica::context::NodeContext;
use meridian_replica::pacer::Pacer;
use meridian_replica::volume::Volume;
use meridian_runtime as rt;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::Notify;

const FILE: &str = "comparisons.json";

pub struct Comparator {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) replicas: Arc<LocalReplicas>,
    schedule: Mutex<Schedule>,
    volume: Option<Arc<dyn Volume>>,
    /// Held while the file is replaced.
    saving: tokio::sync::Mutex<()>,
    pacer: Pacer,
    pub(super) sessions: Sessions,
    pub(super) requested: Notify,
    pub(super) recent_announcements: RecentAnnouncements,
}

impl Comparator {
    /// An unreadable file does not prevent the start, because comparing again restores its content.
    pub fn open(replicas: Arc<LocalReplicas>) -> Self {
        let options = &replicas.node.options;
        let volume = options.data.volume();
        let mut schedule = Schedule::new(options.comparison.interval);
        if let Some(volume) = &volume
            && let Err(error) = volume.read(FILE).and_then(|bytes| schedule.load(&bytes))
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot read {FILE}; all partitions will be compared again");
        }
        Comparator {
            node: Arc::clone(&replicas.node),
            schedule: Mutex::new(schedule),
            volume,
            saving: Default::default(),
            pacer: Pacer::new(options.comparison.bytes_per_s_max),
            sessions: Sessions::default(),
            requested: Notify::new(),
            recent_announcements: RecentAnnouncements::default(),
            replicas,
        }
    }

    pub(super) fn schedule(&self) -> MutexGuard<'_, Schedule> {
        self.schedule.lock().expect("the lock is not poisoned")
    }

    /// Stores the schedule if it has changed. After a failure, the next change stores it.
    pub async fn save(&self) {
        let Some(volume) = self.volume.clone() else { return };
        let _saving = self.saving.lock().await;
        let Some(bytes) = self.schedule().take_unsaved() else { return };
        if let Err(error) = rt::blocking(move || volume.replace(FILE, &bytes)).await {
            tracing::warn!(%error, "cannot write {FILE}; a restart will repeat some comparisons");
        }
    }

    /// Accounts for bytes that were read, and waits until the rate allows them.
    pub(super) async fn throttle(&self, bytes: usize) {
        metrics::counter!("meridian_comparison_bytes_total").increment(bytes as u64);
        rt::sleep_until(self.pacer.reserve(bytes as u64)).await;
    }
}
