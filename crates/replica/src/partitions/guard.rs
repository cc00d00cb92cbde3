//! The conditions that a client's request must still meet at the moment when its partition's leader evaluates it.

use crate::currency::CurrencyGate;
use crate::notices::NoticeStore;
use crate::refused::Refused;
use meridian_base::{JobToken, TableId};
use meridian_control::region::{Catalog, TableRecord};
use meridian_partition::header::Marks;
use meridian_routing::fencing::{Hold, Tokens};
use meridian_runtime as rt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Mutex, watch};

/// How long a fence may hold traffic when the outcome of its handover cannot be read.
pub const HOLD_MAX: Duration = Duration::from_secs(3);
/// Refusals that are further apart belong to different holds.
pub(crate) const REFUSAL_GAP_MAX: Duration = Duration::from_secs(1);

/// Whether this region's replica must evaluate no request, because it is being backfilled.
pub(crate) fn is_incomplete(catalog: &Catalog, table: &TableRecord) -> bool {
    rt::planted!(IncompleteReplicaServes, return false);
    catalog.state().is_incomplete(table)
}

#[derive(Default)]
pub struct Guard {
    /// For a request with fencing tokens.
    pub fence: Option<FenceGuard>,
    /// For a request to a global table.
    pub route: Option<RouteGuard>,
    /// For the write of an import, a bulk put or a restore.
    pub job: Option<JobToken>,
    /// For the write of a job or of time to live, with its table.
    pub background: Option<(Arc<CurrencyGate>, TableId)>,
    /// For a write: the routers' notices, and the time when the write reached this node.
    pub queued: Option<(Arc<NoticeStore>, rt::Instant)>,
    /// For a client's write, which may expire in the pipeline's queue.
    pub ticket: Option<Arc<Ticket>>,
}

/// When a write entered a pipeline's queue, and when it left it.
pub struct Ticket {
    pub entered: rt::Instant,
    pub evaluated: OnceLock<rt::Instant>,
}

impl Guard {
    /// `leading` is the term in which the replica leads now, and `marks` are the marks of its partition.
    pub fn check(&self, leading: Option<u64>, marks: &Marks) -> Result<(), Refused> {
        if self.queued.as_ref().is_some_and(|(notices, arrived)| notices.may_be_overdue(*arrived)) {
            // The node that received the client's request knows its age, and retries it only if it is recent.
            return Err(Refused::Retry);
        }
        let mut is_job_fenced = self.job.is_some_and(|token| !marks.admits_job(token));
        rt::planted!(UnfencedJobWrites, is_job_fenced = false);
        if is_job_fenced {
            // The job gives up once it learns that another execution has replaced it.
            return Err(Refused::Retry);
        }
        if self
            .background
            .as_ref()
            .is_some_and(|(gate, table)| gate.check_background_writes(*table).is_err())
        {
            // The writer waits until the region is current before it tries again.
            return Err(Refused::Retry);
        }
        self.route.as_ref().map_or(Ok(()), |route| route.check(marks))?;
        self.fence.as_ref().map_or(Ok(()), |fence| fence.check(leading))
    }
}

/// The condition that a table's write region has not changed since it admitted a request.
pub struct RouteGuard {
    pub(super) table: TableId,
    pub(super) epoch: u64,
    pub(super) catalog: watch::Receiver<Arc<Catalog>>,
}

impl RouteGuard {
    fn check(&self, marks: &Marks) -> Result<(), Refused> {
        let catalog = self.catalog.borrow();
        let Some(table) = catalog.table_by_id(self.table) else { return Ok(()) };
        // An earlier leader may have stopped for a move that this node's catalog does not show yet.
        if table.sharing.revision < marks.generations.revision {
            return Err(Refused::Retry);
        }
        if table.write_region().map_or(0, |it| it.epoch) != self.epoch {
            return Err(Refused::Moving(Hold::Table));
        }
        Ok(())
    }
}

/// Whether a leader has confirmed, in its current term, that its catalog is up to date.
#[derive(Default)]
pub struct CatalogConfirmation {
    /// The confirmed term plus one, so that zero means none.
    pub(super) confirmed: AtomicU64,
    /// The term that is being confirmed, and since when. Locked during an attempt.
    pub(super) pending: Mutex<Option<(u64, rt::Instant)>>,
}

impl CatalogConfirmation {
    pub(super) fn is_confirmed_in(&self, term: u64) -> bool {
        self.confirmed.load(Ordering::Acquire) == term + 1
    }
}

/// The condition under which a request with fencing tokens may be served.
pub struct FenceGuard {
    pub(super) term: u64,
    pub(super) tokens: Tokens,
    pub(super) catalog: watch::Receiver<Arc<Catalog>>,
}

impl FenceGuard {
    /// `leading` is the term in which the replica leads now.
    pub fn check(&self, leading: Option<u64>) -> Result<(), Refused> {
        if leading != Some(self.term) {
            return Err(Refused::Retry);
        }
        if self.tokens.are_refused_by(self.catalog.borrow().state().handover_fences()) {
            return Err(Refused::Moving(Hold::Fence));
        }
        Ok(())
    }
}
