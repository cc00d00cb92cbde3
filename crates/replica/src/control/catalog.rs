//! The catalog in which requests look up tables.

use meridian_control::region::{Catalog, RegionState};
use meridian_runtime as rt;
use std::sync::Arc;
use tokio::sync::watch;

/// Starts a task that rebuilds the catalog after each change of the region's state, until that channel is closed.
pub fn follow(mut state: watch::Receiver<Arc<RegionState>>) -> watch::Receiver<Arc<Catalog>> {
    let first = Arc::new(Catalog::of(&state.borrow_and_update()));
    let (sender, catalog) = watch::channel(first);
    rt::spawn(async move {
        while state.changed().await.is_ok() {
            let next = Arc::new(Catalog::of(&state.borrow_and_update()));
            if sender.send(next).is_err() {
                return;
            }
        }
    });
    catalog
}
