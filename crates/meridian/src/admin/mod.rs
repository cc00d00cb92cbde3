//! `meridian admin`: administers a cluster through the admin listeners of its nodes.
//!
//! # Invariants
//!
//! - A change is sent to one node. Another node is tried only if the first certainly did not
//!   receive it.
//! - The exit status is 0 only if the cluster confirms that the command is complete.
//!
//! `args` is the top level of the command line, `ask` finds a responsive node, and `show` formats tables. Every other
//! module is a command or a group of commands, with its arguments.

mod args;
mod ask;
mod backup;
mod compare;
mod debug_bundle;
mod faults;
mod identities;
mod membership;
mod objectives;
mod operations;
mod partitions;
mod readiness;
mod receipts;
mod show;
mod status;
mod tables;
mod tasks;
mod top;
mod triggers;
mod upgrade;

pub use args::AdminArgs;

use crate::cluster_extras::ClusterExtras;
use crate::output;
use args::AdminCommand;
use ask::Cluster;
use backup::restore;
use membership::init::{self, ClusterCommand};
use membership::{nodes, regions};
use meridian_admin::types::{Regions, RegionsQuery};
use meridian_admin::{Body, calls};
use meridian_drill::Shell;
use operations::OperationsCommand;
use serde_json::{Value, json};
use upgrade::UpgradeCommand;

/// Does what is asked and prints the answer.
pub async fn run(args: &AdminArgs, shell: &Shell) -> anyhow::Result<()> {
    let cluster = Cluster::find(args, shell).await?;
    let result = execute(cluster.clone(), args, shell).await;
    receipts::send(&cluster).await;
    result
}

async fn execute(cluster: Cluster, args: &AdminArgs, shell: &Shell) -> anyhow::Result<()> {
    let answer = match &args.command {
        AdminCommand::Status { check, strict, watch } => {
            let check = check.then_some(status::Check { is_strict: *strict });
            return match watch {
                None => status::run(&cluster, check, shell).await,
                Some(interval) => status::watch::run(cluster, args, shell, *interval, check).await,
            };
        }
        AdminCommand::Readiness(readiness) => {
            anyhow::ensure!(
                args.in_region.is_none(),
                "readiness needs the view of every region; omit --in, and name the lost region instead"
            );
            return readiness::run(&cluster, readiness, shell).await;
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
        AdminCommand::Tasks => tasks::list(&cluster).await?,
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
        AdminCommand::Cluster(ClusterCommand::Init { nodes, if_needed, witness }) => {
            let response = if *if_needed {
                init::if_needed(&cluster, *nodes).await?
            } else {
                init::run(&cluster, *nodes).await?
            };
            for region in witness {
                init::declare_witness(&cluster, region).await?;
            }
            response
        }
        AdminCommand::Upgrade(UpgradeCommand::Finalize) => upgrade::finalize(&cluster).await?,
        AdminCommand::Region(command) => regions::run(&cluster, command).await?,
        AdminCommand::Node(command) => nodes::run(&cluster, command, shell).await?,
        AdminCommand::Fault(command) => return faults::run(&cluster, command, shell).await,
        AdminCommand::Archive(command) => restore::archive(&cluster, command, shell).await?,
        AdminCommand::Restore(args) => restore::restore(&cluster, args).await?,
        AdminCommand::Backup(command) => return backup::run(&cluster, command, shell).await,
        AdminCommand::Table(command) => return tables::run(&cluster, command, shell).await,
        AdminCommand::Trigger(command) => triggers::run(&cluster, command).await?,
        AdminCommand::Objective(command) => return objectives::run(&cluster, command, shell).await,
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
