//! The subcommands of `meridian drill`.

use clap::{Args, Subcommand};

use crate::cli::args::{
    AccessArgs, ChaosArgs, CompareArgs, EvacuateArgs, NodeLossArgs, RegionLossArgs, RunArgs,
    TransactionsArgs,
};
use crate::growth::GrowthArgs;
use crate::region_rebuild::RegionRebuildArgs;
use crate::restore::RestoreArgs;
use crate::vault_recovery::VaultRecoveryArgs;

/// Arguments of `meridian drill`.
#[derive(Debug, Clone, Args)]
pub struct DrillArgs {
    /// What happens to the cluster.
    #[command(subcommand)]
    pub command: DrillCommand,
}

impl DrillArgs {
    /// The credentials of a subcommand that can act on an existing cluster.
    pub fn access_mut(&mut self) -> Option<&mut AccessArgs> {
        match &mut self.command {
            DrillCommand::Run(RunArgs { common, .. })
            | DrillCommand::Chaos(ChaosArgs { common, .. })
            | DrillCommand::RegionLoss(RegionLossArgs { common, .. })
            | DrillCommand::Evacuate(EvacuateArgs { common, .. })
            | DrillCommand::NodeLoss(NodeLossArgs { common, .. })
            | DrillCommand::Transactions(TransactionsArgs { common, .. }) => {
                Some(&mut common.access)
            }
            DrillCommand::Restore(args) => Some(&mut args.access),
            DrillCommand::Growth(args) => Some(&mut args.access),
            DrillCommand::Cleanup(access) => Some(access),
            _ => None,
        }
    }
}

/// What happens to the cluster.
#[derive(Debug, Clone, Subcommand)]
pub enum DrillCommand {
    /// List the built-in scenarios.
    List,
    /// Run a built-in scenario or a scenario file: timed faults and operator actions under load, with objectives.
    Run(RunArgs),
    /// Run random overlapping faults and operator actions, then check every acknowledged write.
    Chaos(ChaosArgs),
    /// Undo what a killed drill left in a cluster: faults, regions out of service, and tables.
    Cleanup(AccessArgs),
    /// Show two reports side by side.
    Compare(CompareArgs),
    /// Fail a whole region under load, then bring it back.
    RegionLoss(RegionLossArgs),
    /// Evacuate a region in an orderly way, then bring it back.
    Evacuate(EvacuateArgs),
    /// Fail the node that leads a partition, then bring it back.
    NodeLoss(NodeLossArgs),
    /// Fail a node while transactions are in progress, then bring it back.
    Transactions(TransactionsArgs),
    /// A faulty application overwrites and deletes half of the items under load, and the table is
    /// restored to the preceding second.
    Restore(RestoreArgs),
    /// Lose a whole playground with its archive, and recover a new one from its vault.
    VaultRecovery(VaultRecoveryArgs),
    /// Lose a region of a playground with its data under load, and rebuild it with new nodes.
    RegionRebuild(RegionRebuildArgs),
    /// Grow a table under load so that its partitions split, add nodes, then check its items, index, stream, replica
    /// and restore points.
    Growth(GrowthArgs),
}
