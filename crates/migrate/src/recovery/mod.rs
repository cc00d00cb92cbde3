//! Recovers the tables of a lost cluster or region from a vault or an archive, through the admin API of the cluster that
//! receives them. See `docs/internals/vaults.md`.
//!
//! `source` reads what the store has, `selection` decides which tables existed and which data belongs to each, and
//! `jobs` restores them. `cluster` and `region` add what is particular to the two [scopes](Scope).
//!
//! # Invariants
//!
//! - A recovery keeps no state. It derives each step from the store and the cluster, so it can be repeated at any point.
//! - It only reads the store, and it never replaces a table.
//! - It succeeds only if every requested table has the requested data.
//!
//! Tested beside the code, and by `tests/operations/backup/test_lost_cluster.py` and `test_vault_recovery.py`.

mod backfill;
mod cluster;
mod connection;
mod jobs;
mod region;
mod report;
mod request;
mod selection;
mod source;
mod target;

pub use connection::{Connection, Nodes};
pub use report::Outcome;
pub use request::{ClusterScope, RegionScope, Request, Scope};

use selection::{LostCluster, select};
use source::Source;

/// Runs a recovery. An error means that nothing was changed; a later failure is part of the outcome.
pub async fn recover(nodes: &Nodes, request: &Request) -> anyhow::Result<Outcome> {
    let source = Source::read(nodes, request).await?;
    let lost = LostCluster::new(&source.stored.descriptions);
    let selection = select(&Vec::from_iter(&source.entries), &lost, request);
    match &request.scope {
        Scope::Cluster(scope) => {
            cluster::recover(nodes, request, scope, &source, &lost, &selection).await
        }
        Scope::Region(scope) => {
            let plan = region::plan::plan(request, scope, &source, &lost, &selection);
            region::recover(nodes, request, &source, plan.map_err(anyhow::Error::msg)?).await
        }
    }
}
