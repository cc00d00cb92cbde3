//! The command line of what `meridian admin` does with the archive and with tables.

use crate::cli::span;
use clap::{ArgGroup, Args, Subcommand};
use meridian_control::rpo_limit::RpoLimit;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

/// What is restored.
#[derive(Debug, Args)]
pub struct SourceArgs {
    /// Name or number of the table, as `archive list` shows it; with --backup, number of the backup.
    pub source: String,
    /// SOURCE is a backup.
    #[arg(long, conflicts_with = "at")]
    pub backup: bool,
    /// As of this time: 2026-11-28T07:30:59Z (Z is UTC), 2026-11-28T08:30:59+01:00, or whole
    /// seconds since 1970; the latest when absent.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub at: Option<u64>,
    /// From the archive of this cluster, by its id.
    #[arg(long, value_name = "CLUSTER", requires = "from_region")]
    pub from_cluster: Option<String>,
    /// From the archive of this region.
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
    },
    /// Recreate every table of a lost region, with all settings, under its own name.
    Rebuild(RebuildArgs),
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
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub at: Option<u64>,
    /// Restore only these tables, even if their archive ends earlier than that of the others.
    #[arg(long, value_name = "NAME")]
    pub table: Vec<String>,
    /// Restore the newest copy of each table in this vault, or with --at the newest until then.
    #[arg(long, value_name = "NAME")]
    pub vault: Option<String>,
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
    /// Show for each table the age of its last backup, copy and restore test.
    Status,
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
    /// Remove a plan. Its backups and copies stay until they are deleted individually.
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
    #[arg(long, value_name = "SPAN", value_parser = span)]
    pub every: Option<Duration>,
}

/// Tables.
#[derive(Debug, Subcommand)]
pub enum TableCommand {
    /// Atomically swap the names of two tables.
    Swap {
        /// Name of the first table.
        first: String,
        /// Name of the second table.
        second: String,
    },
    /// Delete a table that is still being restored, which clients cannot do, or one that
    /// `backup verify` left behind. Any other table is refused.
    Drop {
        /// Name of the table.
        table: String,
    },
    /// Limit the writes that a global table can lose with a region.
    ///
    /// A region refuses writes to the table while no other region has acknowledged them to within the limit.
    SetRpo {
        /// Name of the global table.
        table: String,
        /// A duration from 5s to 24h, or `off`.
        #[arg(value_parser = rpo_setting)]
        limit: RpoSetting,
    },
    /// Give global tables one write region, without losing an update.
    ///
    /// The other regions forward writes and strong reads to it, so no conflicts occur. If it fails, the tables accept no
    /// writes until it is marked Lost.
    #[command(group = ArgGroup::new("target").required(true))]
    Move {
        /// Names of the tables, separated by commas. They move together.
        #[arg(required = true, value_delimiter = ',')]
        tables: Vec<String>,
        /// The new write region.
        #[arg(long, value_name = "REGION", group = "target")]
        to: Option<String>,
        /// Let every region write again.
        #[arg(long, group = "target")]
        anywhere: bool,
    },
    /// Have routers send a percentage of eventually consistent reads to a region.
    #[command(group = ArgGroup::new("target").required(true))]
    ShareReads {
        /// Names of the global tables, separated by commas.
        #[arg(required = true, value_delimiter = ',')]
        tables: Vec<String>,
        /// The region that gets the reads while it lags by at most 2 s.
        #[arg(long, value_name = "REGION", group = "target", requires = "percent")]
        to: Option<String>,
        /// From 1 to 100.
        #[arg(long, value_name = "N", conflicts_with = "off", value_parser = clap::value_parser!(u8).range(1..=100))]
        percent: Option<u8>,
        /// Remove the share.
        #[arg(long, group = "target")]
        off: bool,
    },
    /// List the tables that have a write region or a read share.
    Routes,
    /// Accept that a rebuilt replica lacks settings of its predecessor.
    ///
    /// A replica that lacks its resource policy serves nothing until it gets one or this command is run.
    Waive {
        /// Name of the table.
        table: String,
    },
    /// Let a partial replica serve after the last complete one was lost.
    ///
    /// The items that its backfill had not copied are missing afterwards.
    Promote {
        /// Name of the table.
        table: String,
    },
}

/// An RPO limit, or none for `off`.
#[derive(Debug, Clone, Copy)]
pub struct RpoSetting(pub Option<RpoLimit>);

fn rpo_setting(text: &str) -> Result<RpoSetting, String> {
    if text == "off" {
        return Ok(RpoSetting(None));
    }
    let duration = span(text).map_err(|_| "give a duration such as 10s or 2m, or `off`")?;
    let limit = RpoLimit::try_from(duration).map_err(|error| error.to_string())?;
    Ok(RpoSetting(Some(limit)))
}

/// The first second that has a year of five digits: whoever writes more means milliseconds.
const SECONDS_END: u64 = 253_402_300_800;

/// A time as RFC 3339 writes it, or in seconds since the Unix epoch; ms since then.
fn moment(text: &str) -> Result<u64, String> {
    let ms = match text.parse::<u64>() {
        Ok(seconds) if seconds < SECONDS_END => Some(seconds * 1000),
        _ => written_ms(text),
    };
    ms.ok_or_else(|| {
        "write 2026-11-28T07:30:59Z (Z is UTC), 2026-11-28T08:30:59+01:00, or whole seconds since \
         1970"
            .to_owned()
    })
}

/// What `humantime` reads, which knows UTC only, and the same with an offset.
fn written_ms(text: &str) -> Option<u64> {
    let utc_ms = |text: &str| {
        let since = humantime::parse_rfc3339(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
        u64::try_from(since.as_millis()).ok()
    };
    let (local, zone) = text.split_at_checked(text.len().checked_sub("+01:00".len())?)?;
    let local_ms = || utc_ms(&format!("{local}+00:00"));
    let span_ms = |span: &str| utc_ms(&format!("1970-01-01T{span}:00Z"));
    if let Some(ahead) = zone.strip_prefix('+') {
        local_ms()?.checked_sub(span_ms(ahead)?)
    } else if let Some(behind) = zone.strip_prefix('-') {
        local_ms()?.checked_add(span_ms(behind)?)
    } else {
        utc_ms(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_written_in_several_ways() {
        let ms = 1_795_851_059_000;
        for text in [
            "2026-11-28T07:30:59Z",
            "2026-11-28T07:30:59+00:00",
            "2026-11-28T08:30:59+01:00",
            "2026-11-28T13:00:59+05:30",
            "2026-11-27T23:30:59-08:00",
            "1795851059",
        ] {
            assert_eq!(moment(text), Ok(ms), "{text}");
        }
        assert_eq!(moment("2026-11-28T07:30:59.250Z"), Ok(ms + 250));
        assert_eq!(moment("2026-11-28T08:30:59.250+01:00"), Ok(ms + 250));
    }

    #[test]
    fn an_invalid_time_is_refused_with_the_valid_forms() {
        for text in [
            "",
            "now",
            "2026-11-28",
            "2026-11-28T07:30:59",
            "2026-11-28T07:30:59Z+01:00",
            "2026-11-28T07:30:59+25:00",
            "1970-01-01T00:30:00+01:00",
            "1795851059000",
            "18446744073709551615",
        ] {
            assert!(moment(text).is_err_and(|why| why.contains("Z is UTC")), "{text}");
        }
    }
}
