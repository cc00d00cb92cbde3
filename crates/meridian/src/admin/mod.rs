//! `meridian admin`: administers a cluster through the admin listeners of its nodes.
//!
//! # Invariants
//!
//! - A change is sent to one node. Another node is tried only if the first certainly did not
//!   receive it.
//! - The exit status is 0 only if the cluster confirms that the command is complete.
//!
//! `args`, `archive_args` and `identity_args` are the command line, `ask` finds a responsive node,
//! `show` formats tables; `debug_bundle`, `faults`, `partitions`, `regions`, `restore`, `verify` and `tables` are commands that
//! take several calls.

mod archive_args;
mod args;
mod ask;
mod backups;
mod compare;
mod compare_args;
mod debug_bundle;
mod faults;
mod identities;
mod identity_args;
mod init;
mod operations;
mod partitions;
mod rebuild;
mod regions;
mod restore;
mod restore_jobs;
mod show;
mod status;
mod tables;
mod top;
mod trigger_args;
mod triggers;
mod verify;

pub use args::AdminArgs;

use crate::cli::Shell;
use crate::cluster_extras::ClusterExtras;
use crate::output;
use anyhow::bail;
use args::{AdminCommand, ClusterCommand, NodeCommand, OperationsCommand, UpgradeCommand};
use ask::Cluster;
use meridian_admin::types::{
    NodeRequest, Regions, RegionsQuery, RemoveNodeRequest, TaskCounts, Tasks,
};
use meridian_admin::{Body, calls};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Does what is asked and prints the answer.
pub async fn run(args: &AdminArgs, shell: &Shell) -> anyhow::Result<()> {
    let cluster = Cluster::find(args, shell).await?;
    let answer = match &args.command {
        AdminCommand::Status { check, strict, watch } => {
            let check = check.then_some(status::Check { is_strict: *strict });
            return match watch {
                None => status::run(&cluster, check, shell).await,
                Some(interval) => status::watch::run(cluster, args, shell, *interval, check).await,
            };
        }
        AdminCommand::DebugBundle { out } => {
            return debug_bundle::run(&cluster, out.as_deref(), shell).await;
        }
        AdminCommand::Tables => cluster.listing(calls::tables()).await?,
        AdminCommand::Operations { command: None } => operations::list(&cluster).await?,
        AdminCommand::Operations { command: Some(OperationsCommand::Cancel { id }) } => {
            operations::cancel(&cluster, id.clone()).await?
        }
        AdminCommand::Lag => cluster.listing(calls::lag()).await?,
        AdminCommand::Tasks => tasks(&cluster).await?,
        AdminCommand::Top { table } => return top::run(&cluster, table.as_deref(), shell).await,
        AdminCommand::Regions => {
            let answer = cluster.regions(&RegionsQuery { survivors: true }).await?;
            output::result(shell.output, &answer.to_json(), |_| show::text(&counted(&answer)));
            return Ok(());
        }
        AdminCommand::ClusterFile => {
            let answer = cluster.regions(&RegionsQuery::default()).await?;
            let known = shell.cluster.as_deref().map(meridian_client::cluster_file::Cluster::read);
            let like = args.endpoint.first().map(String::as_str).unwrap_or_default();
            let current =
                meridian_admin::members::current(known.transpose()?.as_ref(), &answer, like)?;
            let extras = shell.cluster.as_deref().map(ClusterExtras::read).transpose()?;
            let file = show::joined(vec![json!(current), json!(extras.unwrap_or_default())])?;
            output::line(&serde_json::to_string_pretty(&file)?);
            return Ok(());
        }
        AdminCommand::Conflicts { table } => cluster.listing(calls::conflicts(table)).await?,
        AdminCommand::Cluster(ClusterCommand::Init { nodes, if_needed: false }) => {
            init::run(&cluster, *nodes).await?
        }
        AdminCommand::Cluster(ClusterCommand::Init { nodes, .. }) => {
            init::if_needed(&cluster, *nodes).await?
        }
        AdminCommand::Upgrade(UpgradeCommand::Finalize) => finalize_upgrade(&cluster).await?,
        AdminCommand::Region(command) => regions::run(&cluster, command).await?,
        AdminCommand::Node(command) => node(&cluster, command).await?,
        AdminCommand::Fault(command) => return faults::run(&cluster, command, shell).await,
        AdminCommand::Archive(command) => restore::archive(&cluster, command, shell).await?,
        AdminCommand::Restore(args) => restore::restore(&cluster, args).await?,
        AdminCommand::Backup(command) => return backups::run(&cluster, command, shell).await,
        AdminCommand::Table(command) => tables::run(&cluster, command).await?,
        AdminCommand::Trigger(command) => triggers::run(&cluster, command).await?,
        AdminCommand::Partition(command) => partitions::run(&cluster, command).await?,
        AdminCommand::Compare(command) => return compare::run(&cluster, command, shell).await,
        AdminCommand::User(command) => identities::holder(&cluster, "user", command).await?,
        AdminCommand::Group(command) => identities::group(&cluster, command).await?,
        AdminCommand::Role(command) => return identities::role(&cluster, command, shell).await,
        AdminCommand::Key(command) => return identities::key(&cluster, command, shell).await,
        AdminCommand::Policy(command) => return identities::policy(&cluster, command, shell).await,
    };
    output::result(shell.output, &answer, show::text);
    Ok(())
}

/// The regions with the number of their nodes instead of where these are reached.
fn counted(regions: &Regions) -> Value {
    let mut answer = regions.to_json();
    for (row, region) in show::rows(&mut answer, "regions").zip(&regions.regions) {
        let nodes = region.endpoints.as_ref().map(Vec::len);
        if let Value::Object(fields) = row {
            fields.remove("endpoints");
            fields.insert("nodes".to_owned(), json!(nodes));
        }
    }
    answer
}

/// What the nodes say of their tasks, together.
async fn tasks(cluster: &Cluster) -> anyhow::Result<Value> {
    let (mut failing, mut silent) = (Vec::new(), Vec::new());
    let mut totals: BTreeMap<String, TaskCounts> = BTreeMap::new();
    for (node, said) in cluster.each(&calls::tasks()).await {
        let Some(said) = said else {
            silent.push(json!({ "node": node }));
            continue;
        };
        failing.extend(said.failing);
        for row in said.tasks {
            add_task(totals.entry(row.task.clone()).or_default(), row);
        }
    }
    let tasks: Vec<TaskCounts> = totals.into_values().collect();
    anyhow::ensure!(!tasks.is_empty() || silent.is_empty(), "no node answers");
    let mut answer = Tasks { failing, tasks }.to_json();
    answer["silent"] = silent.into();
    Ok(answer)
}

/// Adds one node's row for a task to the row of the cluster.
fn add_task(total: &mut TaskCounts, row: TaskCounts) {
    total.task = row.task;
    total.working += row.working;
    total.waiting += row.waiting;
    total.failing += row.failing;
    total.finished += row.finished;
    total.panics += row.panics;
    if row.last_error_age_s.unwrap_or(u64::MAX) <= total.last_error_age_s.unwrap_or(u64::MAX) {
        (total.last_error_age_s, total.last_error) = (row.last_error_age_s, row.last_error);
    }
}

async fn finalize_upgrade(cluster: &Cluster) -> anyhow::Result<Value> {
    // Older nodes lack the route. A newer node names all of them.
    match cluster.change_where_known(&calls::finalize_upgrade().verbatim()).await {
        Err(error) if ask::is_not_found(&error) => {
            bail!(
                "nothing was changed: the nodes run a version without feature levels; upgrade every node first"
            )
        }
        result => result,
    }
}

async fn node(cluster: &Cluster, command: &NodeCommand) -> anyhow::Result<Value> {
    let call = match *command {
        NodeCommand::Start { node } => return Ok(cluster.start_node(node).await?.to_json()),
        NodeCommand::Add { node } => calls::add_node(&NodeRequest { node }).verbatim(),
        NodeCommand::Drain { node, cancel: true } => {
            return operations::cancel(cluster, format!("drain/{node}")).await;
        }
        NodeCommand::Drain { node, cancel: false } => {
            calls::drain_node(&NodeRequest { node }).verbatim()
        }
        NodeCommand::Remove { node, force } => {
            calls::remove_node(&RemoveNodeRequest { node, force }).verbatim()
        }
    };
    cluster.change_where_known(&call).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rows_of_a_task_are_summed_and_keep_the_newest_error() {
        let row = |age: Option<u64>, error: &str| TaskCounts {
            task: "t".to_owned(),
            last_error_age_s: age,
            last_error: age.map(|_| error.to_owned()),
            ..TaskCounts::default()
        };
        let mut total = TaskCounts::default();
        for row in [
            TaskCounts { working: 1, panics: 2, ..row(Some(9), "old") },
            TaskCounts { failing: 1, panics: 1, ..row(Some(3), "new") },
            TaskCounts { working: 2, waiting: 4, ..row(None, "") },
        ] {
            add_task(&mut total, row);
        }
        let expected = json!({
            "task": "t", "working": 3, "waiting": 4, "failing": 1, "finished": 0, "panics": 3,
            "last_error_age_s": 3, "last_error": "new",
        });
        assert_eq!(json!(total), expected);
    }
}
