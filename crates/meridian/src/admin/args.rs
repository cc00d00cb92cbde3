//! The options and the list of commands of `meridian admin`.

use super::backup::args::{ArchiveCommand, BackupCommand, RestoreArgs};
use super::compare::args::CompareCommand;
use super::faults::FaultCommand;
use super::identities::args::{
    GroupCommand, HolderCommand, KeyCommand, PolicyCommand, RoleCommand,
};
use super::membership::init::ClusterCommand;
use super::membership::nodes::NodeCommand;
use super::membership::regions::RegionCommand;
use super::objectives::ObjectiveCommand;
use super::operations::OperationsCommand;
use super::partitions::PartitionCommand;
use super::readiness::ReadinessArgs;
use super::tables::args::TableCommand;
use super::triggers::args::TriggerCommand;
use super::upgrade::UpgradeCommand;
use clap::{Args, Subcommand};
use meridian_drill::cli::durations::parse_duration;
use std::path::PathBuf;
use std::time::Duration;

const CLUSTER: &str = "Cluster options";
/// The shortest interval of `status --watch`, because each refresh queries every node.
const WATCH_INTERVAL_MIN: Duration = Duration::from_millis(100);

// The flags of every command that calls the admin API.
#[derive(Debug, Args)]
pub struct ConnectionArgs {
    /// Admin URL of a node, instead of a cluster file; may be repeated. The variables and
    /// `meridian use` are then ignored.
    #[arg(long, global = true, help_heading = CLUSTER, value_name = "URL", conflicts_with = "cluster")]
    pub endpoint: Vec<String>,
    /// The file that contains the cluster secret [default: $MERIDIAN_ADMIN_SECRET_FILE, or the selected cluster's].
    #[arg(long, global = true, help_heading = CLUSTER, value_name = "FILE")]
    pub cluster_secret_file: Option<PathBuf>,
    /// Authenticate with an access key instead, as printed by `admin key add --output json`.
    #[arg(long, global = true, help_heading = CLUSTER, value_name = "FILE", conflicts_with = "cluster_secret_file")]
    pub access_key_file: Option<PathBuf>,
    /// Admin URL of a router, instead of those in the cluster file; may be repeated.
    #[arg(long, global = true, help_heading = CLUSTER, value_name = "URL")]
    pub router: Vec<String>,
    /// Timeout for a change, for an operation whose region has no quorum, and for `status --watch --check`.
    #[arg(long, global = true, help_heading = CLUSTER, default_value = "10m", value_parser = parse_duration)]
    pub timeout: Duration,
}

/// Arguments of `admin`.
#[derive(Debug, Args)]
pub struct AdminArgs {
    #[command(flatten)]
    pub connection: ConnectionArgs,
    /// Contact only this region; a command that acts on one region, such as restore, requires it if there are
    /// several.
    #[arg(long = "in", global = true, help_heading = CLUSTER, value_name = "REGION")]
    pub in_region: Option<String>,
    /// What to do.
    #[command(subcommand)]
    pub command: AdminCommand,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum AdminCommand {
    /// Show the cluster's health and problems, and its routers, regions, nodes and tables.
    Status {
        /// Exit with status 1 if the cluster is not healthy. With --watch, wait until it is healthy, for at most --timeout.
        #[arg(long)]
        check: bool,
        /// Let --check also fail for concerns, such as slow nodes and split routers.
        #[arg(long, requires = "check")]
        strict: bool,
        /// Refresh at this interval until interrupted [default: 2s].
        #[arg(long, value_name = "INTERVAL", num_args = 0..=1, default_missing_value = "2s", value_parser = interval)]
        watch: Option<Duration>,
    },
    /// Predict what would happen to each table if a region were lost now. It injects no fault and changes nothing.
    Readiness(ReadinessArgs),
    /// Collect status, tasks, metrics and configuration from all nodes and routers into one archive.
    ///
    /// The archive contains no secrets and no items. It does contain addresses, file paths and table names.
    DebugBundle {
        /// The file to create, which must not exist [default: meridian-debug-TIME.tar.gz].
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Show the tables with their condition, regions and partitions.
    Tables,
    /// Show the regions and their states.
    Regions,
    /// Show the recorded conflicts of a table.
    Conflicts {
        /// Name of the table.
        table: String,
    },
    /// Show the replication lag between regions.
    Lag,
    /// Show the background tasks of nodes and partitions, and their errors.
    Tasks,
    /// Show the latency of each table, the latest slow requests and the hottest keys.
    ///
    /// Keys are counted for tables with Contributor Insights, and shown to callers who may scan the table.
    Top {
        /// Show only this table.
        #[arg(long)]
        table: Option<String>,
    },
    /// Show long operations with their progress and outcome, or cancel one.
    Operations {
        /// Lists them if absent.
        #[command(subcommand)]
        command: Option<OperationsCommand>,
    },
    /// Print the cluster file for the cluster's current nodes.
    ClusterFile,
    /// Bootstrap the cluster.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Finalize an upgrade.
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Add, evacuate, fail, fail back, rebuild or remove a region.
    #[command(subcommand)]
    Region(RegionCommand),
    /// Add, drain, remove or restart a node.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Deliver the streams of tables to HTTP endpoints or Lambda functions.
    #[command(subcommand)]
    Trigger(TriggerCommand),
    /// Set, list and remove the RTO and RPO objectives of tables.
    #[command(subcommand)]
    Objective(ObjectiveCommand),
    /// Inject, list and stop faults.
    #[command(subcommand)]
    Fault(FaultCommand),
    /// List the archive, rewrap its keys, recover from it, or delete what a lost region left.
    #[command(subcommand)]
    Archive(ArchiveCommand),
    /// Restore a new table from the archive, and wait until it serves requests.
    Restore(RestoreArgs),
    /// Plan, list, copy and verify backups.
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Move a table's traffic, set its RPO limit, rewind it, swap two tables, or drop an unfinished restore.
    #[command(subcommand)]
    Table(TableCommand),
    /// List or split the partitions of a table.
    #[command(subcommand)]
    Partition(PartitionCommand),
    /// Compare replicas and regions, and replace a replica that differs.
    #[command(subcommand)]
    Compare(CompareCommand),
    /// Manage users.
    #[command(subcommand)]
    User(HolderCommand),
    /// Manage groups of users.
    #[command(subcommand)]
    Group(GroupCommand),
    /// Manage roles, and issue temporary access keys.
    #[command(subcommand)]
    Role(RoleCommand),
    /// Manage the policies of users, groups and roles.
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Manage access keys.
    #[command(subcommand)]
    Key(KeyCommand),
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = Some(parse_duration(text)?).filter(|interval| *interval >= WATCH_INTERVAL_MIN);
    interval.ok_or_else(|| format!("the interval must be at least {WATCH_INTERVAL_MIN:?}"))
}

/// The nodes to which a command talks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Members {
    /// Those of the cluster file, for a command that works through any node and must not wait for one that is down.
    Listed,
    /// The cluster's current members, which its file may not list yet.
    Current,
    /// Like `Current`, but without an unlisted node that would receive the secret in clear text.
    Confidential,
}

impl AdminCommand {
    pub fn members(&self) -> Members {
        use AdminCommand::*;
        match self {
            Status { .. } | Readiness(_) | DebugBundle { .. } => Members::Confidential,
            Node(NodeCommand::Start { .. }) => Members::Listed,
            Tables | Regions | Conflicts { .. } | Lag | Tasks | Top { .. } => Members::Current,
            Archive(_) | Restore(_) | Backup(_) | Table(_) | Partition(_) => Members::Current,
            Compare(_) | Operations { .. } | Trigger(_) | Objective(_) | Node(_) => {
                Members::Current
            }
            ClusterFile | Cluster(_) | Upgrade(_) | Region(_) | Fault(_) => Members::Listed,
            User(_) | Group(_) | Role(_) | Policy(_) | Key(_) => Members::Listed,
        }
    }
}
