//! The top-level commands for people, one in each file. They are thin layers over the admin API and `meridian_admin`,
//! and print through `terminal`. `admin` remains the detailed layer.
//!
//! # Invariants
//!
//! - Every command names its cluster. One that changes something first calls `ChangeArgs::approve`.
//! - A command that is printed as advice reaches the same cluster as the command that printed it.

mod advice;
mod evacuate;
mod failback;
mod key;
mod protect;
mod readiness;
mod rewind;
#[cfg(test)]
mod snapshots;
mod status;
mod traffic;
pub mod use_cluster;

use crate::admin::ConnectionArgs;
use clap::Subcommand;
use meridian_drill::GlobalOptions;
use std::path::Path;

/// A command that acts on the selected cluster.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show what is served where, what is at risk, and the one next step.
    Status(status::StatusArgs),
    /// Predict what would happen if a region were lost now. It changes nothing.
    Readiness(readiness::ReadinessCommandArgs),
    /// Move a region's traffic to another region without losing a write.
    Evacuate(evacuate::EvacuateArgs),
    /// Return a region to service after an evacuation or an outage.
    Failback(failback::FailbackArgs),
    /// Create an access key for an application.
    Key(key::KeyArgs),
    /// Give tables replicas, point-in-time recovery and a recovery objective.
    Protect(protect::ProtectArgs),
    /// Undo the recent changes to a table.
    Rewind(Box<rewind::RewindArgs>),
}

impl ClusterCommand {
    /// The flags that select the cluster and authenticate, which the environment completes.
    pub fn connection_mut(&mut self) -> &mut ConnectionArgs {
        match self {
            ClusterCommand::Status(args) => &mut args.connection,
            ClusterCommand::Readiness(args) => &mut args.connection,
            ClusterCommand::Evacuate(args) => &mut args.connection,
            ClusterCommand::Failback(args) => &mut args.connection,
            ClusterCommand::Key(args) => &mut args.connection,
            ClusterCommand::Protect(args) => &mut args.connection,
            ClusterCommand::Rewind(args) => &mut args.connection,
        }
    }

    /// `ca` is the authority of the selected cluster.
    pub async fn run(&self, globals: &GlobalOptions, ca: Option<&Path>) -> anyhow::Result<()> {
        match self {
            ClusterCommand::Status(args) => status::run(args, globals).await,
            ClusterCommand::Readiness(args) => readiness::run(args, globals).await,
            ClusterCommand::Evacuate(args) => evacuate::run(args, globals).await,
            ClusterCommand::Failback(args) => failback::run(args, globals).await,
            ClusterCommand::Key(args) => key::run(args, globals, ca).await,
            ClusterCommand::Protect(args) => protect::run(args, globals).await,
            ClusterCommand::Rewind(args) => rewind::run(args, globals).await,
        }
    }
}
