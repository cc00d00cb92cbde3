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
pub mod ask;
mod backup;
mod compare;
mod debug_bundle;
mod faults;
pub mod identities;
pub mod membership;
mod objectives;
mod operations;
mod partitions;
pub mod readiness;
mod receipts;
mod region_watch;
mod show;
pub mod status;
pub mod tables;
mod tasks;
mod top;
mod triggers;
mod upgrade;

pub use args::{AdminArgs, ConnectionArgs, Members};

use crate::cluster_extras::ClusterExtras;
use crate::output;
use args::AdminCommand;
use ask::Cluster;
use backup::restore;
use membership::init::{self, ClusterCommand};
use membership::{nodes, regions};
use meridian_admin::types::{Regions, RegionsQuery};
use meridian_admin::{Body, calls};
use meridian_drill::GlobalOptions;
use operations::OperationsCommand;
use serde_json::{Value, json};
use upgrade::UpgradeCommand;

/// Runs the admin command and prints its result.
pub async fn run(args: &AdminArgs, globals: &GlobalOptions) -> anyhow::Result<()> {
    let cluster = Cluster::find(args, globals).await?;
    let result = execute(cluster.clone(), args, globals).await;
    receipts::send(&cluster).await;
    result
}

async fn execute(
    cluster: Cluster,
    args: &AdminArgs,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let document = match &args.command {
        AdminCommand::Status { check, strict, watch } => {
            let check = check.then_some(status::Check { is_strict: *strict });
            return match watch {
                None => status::run(&cluster, check, globals).await,
                Some(interval) => {
                    status::watch::run(cluster, args, globals, *interval, check).await
                }
            };
        }
        AdminCommand::Readiness(readiness) => {
            anyhow::ensure!(
                args.in_region.is_none(),
                "readiness needs the view of every region; omit --in, and name the lost region instead"
            );
            return readiness::run(&cluster, readiness, globals).await;
        }
        AdminCommand::DebugBundle { out } => {
            return debug_bundle::run(&cluster, out.as_deref(), globals).await;
        }
        AdminCommand::Tables => return tables::list::run(&cluster, globals).await,
        AdminCommand::Operations { command: None } => operations::list(&cluster).await?,
        AdminCommand::Operations { command: Some(OperationsCommand::Cancel { id }) } => {
            operations::cancel(&cluster, id.clone()).await?
        }
        AdminCommand::Lag => cluster.listing(calls::lag()).await?,
        AdminCommand::Tasks => tasks::list(&cluster).await?,
        AdminCommand::Top { table } => return top::run(&cluster, table.as_deref(), globals).await,
        AdminCommand::Regions => {
            let listing = cluster.regions(&RegionsQuery { survivors: true }).await?;
            output::print_result(globals.output, &listing.to_json(), |_| {
                show::text(&with_node_counts(&listing))
            });
            return Ok(());
        }
        AdminCommand::ClusterFile => {
            let listing = cluster.regions(&RegionsQuery::default()).await?;
            let known =
                globals.cluster.as_deref().map(meridian_client::cluster_file::Cluster::read);
            let sample_endpoint =
                args.connection.endpoint.first().map(String::as_str).unwrap_or_default();
            let current = meridian_admin::members::cluster_from_response(
                known.transpose()?.as_ref(),
                &listing,
                sample_endpoint,
            )?;
            let extras = globals.cluster.as_deref().map(ClusterExtras::read).transpose()?;
            let file =
                show::merge_objects(vec![json!(current), json!(extras.unwrap_or_default())])?;
            output::print_line(&serde_json::to_string_pretty(&file)?);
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
        AdminCommand::Upgrade(UpgradeCommand::Finalize { yes }) => {
            upgrade::finalize(&cluster, *yes).await?
        }
        AdminCommand::Region(command) => regions::run(&cluster, command).await?,
        AdminCommand::Node(command) => nodes::run(&cluster, command, globals).await?,
        AdminCommand::Fault(command) => return faults::run(&cluster, command, globals).await,
        AdminCommand::Archive(command) => restore::archive(&cluster, command, globals).await?,
        AdminCommand::Restore(args) => restore::restore(&cluster, args).await?,
        AdminCommand::Backup(command) => return backup::run(&cluster, command, globals).await,
        AdminCommand::Table(command) => return tables::run(&cluster, command, globals).await,
        AdminCommand::Trigger(command) => triggers::run(&cluster, command).await?,
        AdminCommand::Objective(command) => {
            return objectives::run(&cluster, command, globals).await;
        }
        AdminCommand::Partition(command) => partitions::run(&cluster, command).await?,
        AdminCommand::Compare(command) => return compare::run(&cluster, command, globals).await,
        AdminCommand::User(command) => {
            identities::run_holder_command(&cluster, "user", command).await?
        }
        AdminCommand::Group(command) => identities::run_group_command(&cluster, command).await?,
        AdminCommand::Role(command) => {
            return identities::run_role_command(&cluster, command, globals).await;
        }
        AdminCommand::Key(command) => {
            return identities::run_key_command(&cluster, command, globals).await;
        }
        AdminCommand::Policy(command) => {
            return identities::run_policy_command(&cluster, command, globals).await;
        }
    };
    output::print_result(globals.output, &document, show::text);
    Ok(())
}

/// The regions as JSON, with each list of endpoints replaced by the number of nodes.
fn with_node_counts(regions: &Regions) -> Value {
    let mut document = regions.to_json();
    for (row, region) in show::rows(&mut document, "regions").zip(&regions.regions) {
        if let Value::Object(fields) = row {
            fields.remove("endpoints");
            fields.insert("nodes".to_owned(), json!(region.endpoints.len()));
        }
    }
    document
}
