//! The arguments of `meridian admin table`.

use clap::{ArgGroup, Args, Subcommand};
use meridian_control::rpo_limit::RpoLimit;
use meridian_drill::cli::durations::span;
use meridian_drill::cli::times::moment;
use serde_json::Value;
use std::collections::BTreeMap;

/// Tables.
#[derive(Debug, Subcommand)]
pub enum TableCommand {
    /// Undo the changes of a period in a live table, also a global one.
    ///
    /// Shows what it would do and asks first. The table needs point-in-time recovery in the region.
    Rewind(Box<RewindArgs>),
    /// Atomically swap the names of two tables.
    Swap {
        /// Name of the first table.
        first: String,
        /// Name of the second table.
        second: String,
    },
    /// Delete a table that is still being restored, which clients cannot do, or one that
    /// `backup verify` left behind. Without --force, any other table is refused.
    Drop {
        /// Name of the table.
        table: String,
        /// End a DeleteTable that waits for unavailable partitions or parked changes. A transaction may stay partial in
        /// other tables, and the parked changes are lost.
        #[arg(long)]
        force: bool,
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

#[derive(Debug, Args)]
pub struct RewindArgs {
    /// Name of the table.
    pub table: String,
    /// Undo the changes after this time: 2026-11-28T07:30:59Z, 2026-11-28T08:30:59+01:00, or seconds since 1970.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub to: u64,
    /// Keep the changes after this time [default: now].
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub until: Option<u64>,
    /// Rewind only the items that satisfy this key condition, as in a Query.
    #[arg(long, value_name = "EXPRESSION", visible_alias = "key-condition-expression")]
    pub key_condition: Option<String>,
    /// Rewind only the items that satisfied this filter at the end of the period, or before their deletion.
    #[arg(long, value_name = "EXPRESSION", visible_alias = "filter-expression")]
    pub filter: Option<String>,
    /// The attribute names of the expressions, such as {"#s": "status"}.
    #[arg(long, value_name = "JSON", visible_alias = "expression-attribute-names", value_parser = names)]
    pub names: Option<BTreeMap<String, String>>,
    /// The values of the expressions, such as {":v": {"S": "text"}}.
    #[arg(long, value_name = "JSON", visible_alias = "expression-attribute-values", value_parser = values)]
    pub values: Option<BTreeMap<String, Value>>,
    /// Also rewind the items that were changed again after the period. Those changes are lost.
    #[arg(long)]
    pub overwrite: bool,
    /// Write at most this many items per second.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub rate: Option<u64>,
    /// Show what would be done, and change nothing.
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// List at most this many items that are left alone. The console uses it to bound its memory.
    #[arg(long, hide = true)]
    pub list_max: Option<usize>,
}

fn names(text: &str) -> Result<BTreeMap<String, String>, String> {
    serde_json::from_str(text)
        .map_err(|error| format!(r##"{error}; write an object such as {{"#s": "status"}}"##))
}

fn values(text: &str) -> Result<BTreeMap<String, Value>, String> {
    serde_json::from_str(text)
        .map_err(|error| format!(r#"{error}; write an object such as {{":v": {{"S": "text"}}}}"#))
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
