//! `admin objective`.
//!
//! Tested below, and by `tests/console/test_period_report.py`.

use super::ask::Cluster;
use super::show;
use crate::output;
use clap::{ArgGroup, Args, Subcommand};
use meridian_admin::types::{Objective, Objectives, RemoveObjectiveRequest};
use meridian_admin::{Body, calls, objectives};
use meridian_drill::GlobalOptions;
use meridian_drill::cli::durations::parse_duration;
use meridian_drill::errln;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Debug, Subcommand)]
pub enum ObjectiveCommand {
    /// Create or replace an objective. A table that several select gets the strictest limits.
    Set(SetArgs),
    /// Show the objectives, and the limits of each selected table.
    List,
    /// Remove an objective.
    Remove {
        /// Name of the objective.
        name: String,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("selector").required(true).multiple(true).args(["table", "tag"])))]
#[command(group(ArgGroup::new("limit").required(true).multiple(true).args(["rto_max", "rpo_max"])))]
pub struct SetArgs {
    /// Name of the objective.
    name: String,
    /// Select the tables with this name, in which * stands for any characters; may be repeated.
    #[arg(long, value_name = "PATTERN")]
    table: Vec<String>,
    /// Also select the tables that have all these tags in any region; may be repeated.
    #[arg(long, value_name = "KEY=PATTERN", value_parser = tag)]
    tag: Vec<(String, String)>,
    /// Never select the tables with this name; may be repeated.
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// The longest time for which a table may accept no writes.
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    rto_max: Option<u64>,
    /// The longest time that the writes missing after a failover may span; 0 permits none.
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    rpo_max: Option<u64>,
}

fn tag(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, pattern) = pair.ok_or("write KEY=PATTERN, such as tier=gold or team=*")?;
    Ok((key.to_owned(), pattern.to_owned()))
}

/// Rounds to the nearest millisecond, because a duration is parsed as a floating-point number.
fn duration_ms(text: &str) -> Result<u64, String> {
    u64::try_from((parse_duration(text)?.as_micros() + 500) / 1000)
        .map_err(|_| format!("{text} is too long"))
}

impl SetArgs {
    fn objective(&self) -> anyhow::Result<Objective> {
        let tags: BTreeMap<String, String> = self.tag.iter().cloned().collect();
        anyhow::ensure!(
            tags.len() == self.tag.len(),
            "--tag names a key twice, but a table must have all the tags; set one objective for each value"
        );
        Ok(Objective {
            name: self.name.clone(),
            tables: self.table.clone(),
            tags,
            exclude: self.exclude.clone(),
            rto_ms_max: self.rto_max,
            rpo_ms_max: self.rpo_max,
        })
    }
}

pub(super) async fn run(
    cluster: &Cluster,
    command: &ObjectiveCommand,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let result = execute(cluster, command).await?;
    output::print_result(globals.output, &result, text);
    Ok(())
}

async fn execute(cluster: &Cluster, command: &ObjectiveCommand) -> anyhow::Result<Value> {
    match command {
        ObjectiveCommand::Set(args) => {
            let objective = args.objective()?;
            cluster.send_change(&calls::set_objective(&objective), None).await?;
            if let Err(error) = list(cluster, Some(&args.name)).await {
                errln!("warning: the objective is set, but its tables are unknown: {error:#}");
            }
            Ok(objective.to_json())
        }
        ObjectiveCommand::List => Ok(list(cluster, None).await?.to_json()),
        ObjectiveCommand::Remove { name } => {
            let request = RemoveObjectiveRequest { name: name.clone() };
            cluster.send_change(&calls::remove_objective(&request), None).await?;
            Ok(json!({"removed": name}))
        }
    }
}

/// Fetches the objectives of all regions. Warns about selectors that match no table, in the objective `only` or in all.
async fn list(cluster: &Cluster, only: Option<&String>) -> anyhow::Result<Objectives> {
    let mut responses = Vec::new();
    let mut failures = Vec::new();
    for (region, response) in cluster.query_each_region(&calls::objectives()).await {
        match response {
            Ok(response) => responses.push(response),
            Err(error) => failures.push((region.unwrap_or_else(|| "an endpoint".into()), error)),
        }
    }
    for (source, error) in failures {
        if responses.is_empty() {
            return Err(error);
        }
        errln!("warning: the tables of {source} are unknown: {error:#}");
    }
    let combined = objectives::merged(responses);
    for unmatched in &combined.unmatched {
        if only.is_none_or(|name| *name == unmatched.objective) {
            errln!("warning: {}", unmatched.warning());
        }
    }
    Ok(combined)
}

/// Shows the map of tables in a listing as rows.
fn text(result: &Value) -> String {
    let Ok(listed) = Objectives::from_json(result) else { return show::text(result) };
    let rows = listed.tables.iter().map(|(table, limits)| {
        json!({"table": table, "rto_ms_max": limits.rto_ms_max, "rpo_ms_max": limits.rpo_ms_max})
    });
    let rows = Vec::from_iter(rows);
    show::text(&json!({"objectives": listed.objectives, "tables": rows}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: SetArgs,
    }

    fn parsed(line: &str) -> anyhow::Result<Objective> {
        Line::try_parse_from(format!("set gold {line}").split(' '))?.args.objective()
    }

    #[test]
    fn an_objective_needs_a_selector_and_a_limit() {
        let objective = parsed("--table a* --tag k=v=w --rto-max 4.1s --rpo-max 0").unwrap();
        assert_eq!((objective.rto_ms_max, objective.rpo_ms_max), (Some(4100), Some(0)));
        assert_eq!(objective.tags["k"], "v=w");
        for line in [
            "--table a",
            "--exclude a --rto-max 1s",
            "--tag k --rto-max 1s",
            "--tag k=1 --tag k=2 --rto-max 1s",
        ] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}
