//! Procedures of the runbooks that apply to whichever tables a run has, and the checks of their reports.

mod cancellations;
mod comparisons;
pub(super) mod guest;
mod observer;
mod queries;
mod setting;
mod settings;
pub mod swaps;
mod table_splits;

pub use settings::set_up;

use crate::cluster::workload::{Checks, join_results};
use crate::cluster::world::World;
use meridian_runtime as rt;
use settings::Ledger;
use std::sync::Arc;

/// Runs until the load and the actions have ended.
pub async fn run(world: Arc<World>, ledger: Ledger) -> Checks {
    let settings = rt::spawn(settings::change(Arc::clone(&world), ledger));
    let cancellations = rt::spawn(cancellations::run(Arc::clone(&world)));
    let others = vec![
        rt::spawn(table_splits::run(Arc::clone(&world))),
        rt::spawn(comparisons::run(Arc::clone(&world))),
        rt::spawn(observer::run(Arc::clone(&world))),
    ];
    join_results(others).await;
    let ledger = settings.await.unwrap_or_default();
    let cancelled = cancellations.await.unwrap_or_default();
    Box::pin(async move {
        settings::check(&world, &ledger).await;
        cancellations::check(&world, &cancelled).await;
        comparisons::check(&world).await;
        observer::check(&world).await;
    })
}
