//! `admin upgrade`.

use super::ask::{self, Cluster};
use anyhow::bail;
use clap::Subcommand;
use meridian_admin::calls;
use serde_json::Value;

/// Upgrades of the cluster.
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Enable the features of the version that every node runs. Afterwards no node can be rolled back.
    Finalize,
}

pub(super) async fn finalize(cluster: &Cluster) -> anyhow::Result<Value> {
    // Older nodes lack the route. A newer node instead returns an error that lists the older nodes.
    match cluster.send_change_where_known(&calls::finalize_upgrade().verbatim()).await {
        Err(error) if ask::is_not_found(&error) => {
            bail!(
                "nothing was changed: the nodes run a version without feature levels; upgrade every node first"
            )
        }
        result => result,
    }
}
