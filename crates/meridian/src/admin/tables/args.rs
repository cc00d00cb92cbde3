//! The arguments of `meridian admin table`.

use clap::{ArgGroup, Args, Subcommand};
use meridian_control::rpo_limit::RpoLimit;
use meridian_drill::cli::durations::parse_duration;
use meridian_drill::cli::times::{parse_end_time_ms, parse_time_ms};
use serde_json::Value;
use std::collections::BTreeMap;

/// Tables.
#[derive(Debug, Subcommand)]
pub enum TableCommand {
    /// Undo the changes of a period in a live table, also a global one.
    ///
    /// Shows what it would do and asks first. Without --in, it chooses a region that has the table's history.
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
    /// Make regional tables strong while they serve, which gives them an RPO of zero.
    ///
    /// Convert together the tables that share transactions. --in names the region that has them.
    Convert {
        /// Names of the tables, separated by commas.
        #[arg(required = true, value_delimiter = ',')]
        tables: Vec<String>,
        /// The other regions that serve them: two, or one with --witness.
        #[arg(long, required = true, value_name = "A,B", value_delimiter = ',')]
        replicas: Vec<String>,
        /// A region that stores the items and votes, but serves no clients.
        #[arg(long, value_name = "REGION")]
        witness: Option<String>,
        /// Return once the conversion has begun.
        #[arg(long)]
        no_wait: bool,
    },
    /// Return strong tables to one region. The other regions delete their copies.
    ///
    /// Revert together the tables that share transactions. --in names the region that keeps them.
    Revert {
        /// Names of the tables, separated by commas.
        #[arg(required = true, value_delimiter = ',')]
        tables: Vec<String>,
        /// Return once the reversal has begun.
        #[arg(long)]
        no_wait: bool,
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
    /// Let a rebuilt replica serve although it lacks the policy or other settings of the lost one.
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
    #[command(flatten)]
    pub scope: RewindScope,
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

// What a rewind undoes, and how fast.
#[derive(Debug, Args)]
pub struct RewindScope {
    /// Name of the table.
    pub table: String,
    /// Undo the changes after this time: an age such as 10m, or a time such as 2026-11-28T07:30:59Z.
    #[arg(long, value_name = "TIME", value_parser = parse_time_ms)]
    pub to: u64,
    /// Keep the changes after this time [default: now].
    #[arg(long, value_name = "TIME", value_parser = parse_end_time_ms)]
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
    let duration =
        parse_duration(text).map_err(|_| "give a duration such as 10s or 2m, or `off`")?;
    let limit = RpoLimit::try_from(duration).map_err(|error| error.to_string())?;
    Ok(RpoSetting(Some(limit)))
}
