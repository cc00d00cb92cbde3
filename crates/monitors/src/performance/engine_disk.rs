//! Times the engine's disk if it is not that of the Raft log. The engine's own syncs are too large and too rare for that.

use meridian_raft::log::{SyncTimer, SyncTimes};
use meridian_replica::context::NodeContext;
use meridian_replica::options::DataDir;
use meridian_runtime as rt;
use meridian_storage::{DiskProbe, EngineKind};
use std::sync::Arc;

pub(super) struct EngineDisk {
    probe: DiskProbe,
    timer: SyncTimer,
}

impl EngineDisk {
    pub(super) async fn open(node: &NodeContext) -> Option<Arc<EngineDisk>> {
        let DataDir::Path(dir) = &node.options.data else { return None };
        if node.options.engine == EngineKind::Memory {
            return None;
        }
        let dir = dir.clone();
        let probe = rt::blocking(move || DiskProbe::of_engine(&dir)).await;
        let probe = probe.inspect_err(|error| {
            tracing::warn!(%error, "cannot time the engine's disk; only that of the Raft log is judged");
        });
        Some(Arc::new(EngineDisk { probe: probe.ok()??, timer: SyncTimer::default() }))
    }

    pub(super) fn sync_times(&self) -> SyncTimes {
        self.timer.times()
    }

    /// Begins a sync, and does not wait for it.
    pub(super) fn probe(self: &Arc<Self>) {
        self.timer.begin();
        let disk = Arc::clone(self);
        rt::spawn(rt::blocking(move || {
            // The engine reports the errors of its volume. A sync that fails slowly is still slow.
            let _ = disk.probe.sync();
            disk.timer.end(true);
        }));
    }
}
