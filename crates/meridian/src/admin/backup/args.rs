//! The arguments of `meridian admin archive`, `backup` and `restore`.

use clap::{Args, Subcommand};
use meridian_drill::cli::durations::parse_duration;
use meridian_drill::cli::times::parse_time_ms;
use std::path::PathBuf;
use std::time::Duration;

/// What is restored.
#[derive(Debug, Args)]
pub struct SourceArgs {
    /// Name or number of the table, as `archive list` shows it; with --backup, number of the backup.
    pub source: String,
    /// SOURCE is a backup.
    #[arg(long, conflicts_with = "at")]
    pub backup: bool,
    /// As of this time: an age such as 10m, or a time such as 2026-11-28T07:30:59Z; by default the
    /// latest.
    #[arg(long, value_name = "TIME", value_parser = parse_time_ms)]
    pub at: Option<u64>,
    /// From the archive of this cluster, by its id.
    #[arg(long, value_name = "CLUSTER", requires = "from_region")]
    pub from_cluster: Option<String>,
    /// From the archive of this region; REGION.0 selects only the time before its first rebuild.
    #[arg(long, value_name = "REGION")]
    pub from_region: Option<String>,
    /// From the backup's copy in this vault.
    #[arg(long, value_name = "NAME", requires = "backup")]
    pub vault: Option<String>,
}

/// Arguments of `admin restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    pub from: SourceArgs,
    /// Name of the new table.
    pub to: String,
    /// Restore every setting that the source had at that time: stream, time to live, tags, policy,
    /// class, protection, recovery and the rest.
    #[arg(long)]
    pub all_settings: bool,
}

/// What the archive's object store holds.
#[derive(Debug, Subcommand)]
pub enum ArchiveCommand {
    /// List every table and backup in the archive, with its restorable times.
    List {
        /// List the copies in this vault instead.
        #[arg(long, value_name = "NAME")]
        vault: Option<String>,
    },
    /// Rewrap with the newest master key every data key that an older one wrapped.
    Rewrap {
        /// In the archive of this cluster, by its id.
        #[arg(long, value_name = "CLUSTER", requires = "from_region")]
        from_cluster: Option<String>,
        /// In the archive of this region.
        #[arg(long, value_name = "REGION")]
        from_region: Option<String>,
        /// Rewrap the keys of the copies in this vault instead.
        #[arg(long, value_name = "NAME")]
        vault: Option<String>,
    },
    /// Fail unless the old keys of the archive and of all vaults can be removed from every node.
    CheckKeys,
    /// Delete the history of a table, or a backup, of a region that no longer exists.
    Delete {
        /// The number that `archive list` shows.
        number: u64,
        /// NUMBER is that of a backup.
        #[arg(long)]
        backup: bool,
        /// The id of the cluster that wrote it.
        #[arg(long, value_name = "CLUSTER")]
        from_cluster: String,
        /// The region that wrote it.
        #[arg(long, value_name = "REGION")]
        from_region: String,
        /// Delete the backup's copy in this vault instead.
        #[arg(long, value_name = "NAME")]
        vault: Option<String>,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
    /// Recreate every table of a lost region, with all settings, under its own name.
    Rebuild(RebuildArgs),
    /// Recover a lost cluster from its vault: tables, replicas and routes, and paused triggers and plans.
    Recover(RecoverArgs),
}

/// Arguments of `admin archive recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Name of the vault in the configuration of the nodes.
    #[arg(long, value_name = "NAME")]
    pub vault: String,
    /// The id of the lost cluster, if the vault has copies of several.
    #[arg(long, value_name = "CLUSTER")]
    pub from_cluster: Option<String>,
    /// Let this cluster's region NEW take the place of the region LOST. Several can have the same NEW.
    #[arg(long, value_name = "LOST=NEW", value_parser = pair)]
    pub map_region: Vec<(String, String)>,
    /// Recover only these tables, and no plans.
    #[arg(long, value_name = "NAME", conflicts_with = "exclude")]
    pub table: Vec<String>,
    /// Leave out these tables.
    #[arg(long, value_name = "NAME")]
    pub exclude: Vec<String>,
    /// Of several tables named NAME, recover that of the lost REGION.
    #[arg(long, value_name = "NAME=REGION", value_parser = pair)]
    pub choose: Vec<(String, String)>,
    /// Resume the triggers, Kinesis destinations and plans that a recovery left paused. Restores nothing.
    #[arg(long)]
    pub resume: bool,
    /// Only show what would be done.
    #[arg(long)]
    pub dry_run: bool,
}

fn pair(text: &str) -> Result<(String, String), String> {
    let both = text.split_once('=').filter(|(left, right)| !left.is_empty() && !right.is_empty());
    let (left, right) = both.ok_or("write two names with `=` between them")?;
    Ok((left.to_owned(), right.to_owned()))
}

/// Arguments of `admin archive rebuild`.
#[derive(Debug, Args)]
pub struct RebuildArgs {
    /// The id of the lost cluster.
    #[arg(long, value_name = "CLUSTER")]
    pub from_cluster: String,
    /// The lost region.
    #[arg(long, value_name = "REGION")]
    pub from_region: String,
    /// As of this time, in the format of `admin restore`; by default the latest time that all its
    /// tables have.
    #[arg(long, value_name = "TIME", value_parser = parse_time_ms)]
    pub at: Option<u64>,
    /// Restore only these tables, even if they were deleted, or their archive ends earlier than that of the others.
    #[arg(long, value_name = "NAME", conflicts_with = "exclude")]
    pub table: Vec<String>,
    /// Leave out these tables.
    #[arg(long, value_name = "NAME")]
    pub exclude: Vec<String>,
    /// Restore the newest copy of each table in this vault, or with --at the newest until then.
    #[arg(long, value_name = "NAME")]
    pub vault: Option<String>,
    /// Restore this table to its own latest time, so that it does not hold back the others.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["at", "vault"])]
    pub separately: Vec<String>,
    /// Only show each table's restore time, and how much of its archive that omits.
    #[arg(long, conflicts_with = "vault")]
    pub dry_run: bool,
}

/// Backups and the archive of tables.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Restore into a scratch table and compare item by item with the archive and the live table.
    Verify(VerifyArgs),
    /// Schedule backups, with their retention, copies and restore tests.
    #[command(subcommand)]
    Plan(PlanCommand),
    /// List the backups, with their plans and their copies in vaults.
    List,
    /// Show each table's restorable times, the age of its last backup, and when each plan runs next.
    Status,
    /// Back a table up now, and wait for the backup. It is kept until it is deleted.
    Create {
        /// Name of the table.
        table: String,
        /// Name of the backup [default: `manual-` and the time].
        #[arg(long)]
        name: Option<String>,
    },
    /// Copy a backup to a vault, and wait for the copy. It is kept when the backup is deleted or expires.
    Copy {
        /// Number of the backup, as `backup list` shows it.
        number: u64,
        /// Name of the vault in the configuration of the nodes.
        #[arg(long, value_name = "NAME")]
        vault: String,
    },
}

/// Backup plans.
#[derive(Debug, Subcommand)]
pub enum PlanCommand {
    /// Create or change the plan that a TOML file describes.
    Apply {
        /// The file of the plan.
        file: PathBuf,
        /// Apply it even if backups expire as a result.
        #[arg(long)]
        yes: bool,
        /// Only show the tables that it selects and the backups that it would expire.
        #[arg(long, conflicts_with = "yes")]
        dry_run: bool,
    },
    /// List the plans.
    List,
    /// Take a plan's backups now, and wait for them. Its vault and its retention apply to them.
    Run {
        /// Name of the plan.
        name: String,
    },
    /// Remove a plan. Its backups and copies stay until they are deleted, or a plan lists it in `adopt`.
    Remove {
        /// Name of the plan.
        name: String,
    },
}

/// Arguments of `admin backup verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    #[command(flatten)]
    pub from: SourceArgs,
    /// Repeat at this interval until interrupted.
    #[arg(long, value_name = "SPAN", value_parser = parse_duration)]
    pub every: Option<Duration>,
}
