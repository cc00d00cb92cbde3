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
mod debug_bundle;
mod faults;
mod identities;
mod identity_args;
mod init;
mod partitions;
mod regions;
mod restore;
mod show;
mod status;
mod tables;
mod verify;

pub use args::AdminArgs;

use crate::cli::Shell;
use crate::cluster_extras::ClusterExtras;
use crate::output;
use anyhow::bail;
use archive_args::BackupCommand;
use args::{AdminCommand, ClusterCommand, NodeCommand, UpgradeCommand};
use ask::Cluster;
use meridian_drill::cluster::url::escaped;
use meridian_drill::health::joined;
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
        AdminCommand::Tables => cluster.everywhere("/admin/tables").await?,
        AdminCommand::Lag => cluster.everywhere("/admin/lag").await?,
        AdminCommand::Tasks => tasks(&cluster).await?,
        AdminCommand::Regions => {
            let answer = cluster.everywhere("/admin/regions?survivors=true").await?;
            output::result(shell.output, &answer, |answer: &Value| show::text(&counted(answer)));
            return Ok(());
        }
        AdminCommand::ClusterFile => {
            let answer = cluster.everywhere("/admin/regions").await?;
            let known = shell.cluster.as_deref().map(meridian_client::cluster_file::Cluster::read);
            let like = args.endpoint.first().map(String::as_str).unwrap_or_default();
            let current =
                meridian_client::members::current(known.transpose()?.as_ref(), &answer, like)?;
            let extras = shell.cluster.as_deref().map(ClusterExtras::read).transpose()?;
            let file = joined(vec![json!(current), json!(extras.unwrap_or_default())])?;
            output::line(&serde_json::to_string_pretty(&file)?);
            return Ok(());
        }
        AdminCommand::Conflicts { table } => {
            cluster.everywhere(&format!("/admin/conflicts/{}", escaped(table))).await?
        }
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
        AdminCommand::Backup(BackupCommand::Verify(args)) => {
            return verify::run(&cluster, args, shell).await;
        }
        AdminCommand::Table(command) => tables::run(&cluster, command).await?,
        AdminCommand::Partition(command) => partitions::run(&cluster, command).await?,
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
fn counted(answer: &Value) -> Value {
    let mut answer = answer.clone();
    for region in answer["regions"].as_array_mut().into_iter().flatten() {
        let nodes = region["endpoints"].as_array().map(Vec::len);
        if let Value::Object(fields) = region {
            fields.remove("endpoints");
            fields.insert("nodes".to_owned(), json!(nodes));
        }
    }
    answer
}

/// What the nodes say of their tasks, together.
async fn tasks(cluster: &Cluster) -> anyhow::Result<Value> {
    let (mut failing, mut silent) = (Vec::new(), Vec::new());
    let mut totals: BTreeMap<String, Value> = BTreeMap::new();
    let list = |said: &Value, name: &str| said[name].as_array().cloned().unwrap_or_default();
    for (node, said) in cluster.each("/admin/tasks").await {
        let Some(said) = said else {
            silent.push(json!({ "node": node }));
            continue;
        };
        failing.extend(list(&said, "failing"));
        for task in list(&said, "tasks") {
            let name = task["task"].as_str().unwrap_or_default();
            add_task(totals.entry(name.to_owned()).or_insert_with(|| json!({"task": name})), &task);
        }
    }
    let tasks: Vec<Value> = totals.into_values().collect();
    anyhow::ensure!(!tasks.is_empty() || silent.is_empty(), "no node answers");
    Ok(json!({"failing": failing, "tasks": tasks, "silent": silent}))
}

/// Adds one node's row for a task to the row of the cluster. Nodes of older releases omit some fields.
fn add_task(total: &mut Value, row: &Value) {
    for field in ["working", "waiting", "failing", "finished", "panics"] {
        let count = |row: &Value| row[field].as_u64().unwrap_or_default();
        total[field] = json!(count(total) + count(row));
    }
    let age = |row: &Value| row["last_error_age_s"].as_u64().unwrap_or(u64::MAX);
    if age(row) <= age(total) {
        for field in ["last_error_age_s", "last_error"] {
            total[field] = row[field].clone();
        }
    }
}

async fn finalize_upgrade(cluster: &Cluster) -> anyhow::Result<Value> {
    // Older nodes lack the route. A newer node names all of them.
    match cluster.change_where_known("/admin/upgrade/finalize", &json!({})).await {
        Err(error) if ask::is_not_found(&error) => {
            bail!(
                "nothing was changed: the nodes run a version without feature levels; upgrade every node first"
            )
        }
        result => result,
    }
}

async fn node(cluster: &Cluster, command: &NodeCommand) -> anyhow::Result<Value> {
    let body = |node: &u64| json!({ "node": node });
    match command {
        NodeCommand::Start { node } => cluster.start_node(*node).await,
        NodeCommand::Add { node } => {
            cluster.change_where_known("/admin/node/add", &body(node)).await
        }
        NodeCommand::Drain { node } => {
            cluster.change_where_known("/admin/node/drain", &body(node)).await
        }
        NodeCommand::Remove { node, force } => {
            let body = json!({ "node": node, "force": force });
            cluster.change_where_known("/admin/node/remove", &body).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rows_of_a_task_are_summed_and_keep_the_newest_error() {
        let mut total = json!({"task": "t"});
        for row in [
            json!({"working": 1, "panics": 2, "last_error_age_s": 9, "last_error": "old"}),
            json!({"failing": 1, "panics": 1, "last_error_age_s": 3, "last_error": "new"}),
            json!({"working": 2, "waiting": 4, "failing": 0}),
        ] {
            add_task(&mut total, &row);
        }
        let expected = json!({
            "task": "t", "working": 3, "waiting": 4, "failing": 1, "finished": 0, "panics": 3,
            "last_error_age_s": 3, "last_error": "new",
        });
        assert_eq!(total, expected);
    }
}
