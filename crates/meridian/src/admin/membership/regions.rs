//! `admin region`.

use super::write_regions::{self, WriteRegionArgs};
use crate::admin::ask::{Cluster, is_denied};
use crate::admin::{operations, show};
use anyhow::{Context, bail};
use clap::{Subcommand, ValueEnum};
use meridian_admin::fill_progress::FillProgress;
use meridian_admin::readiness::plan_evacuation;
use meridian_admin::types::{
    AddRegionRequest, EvacuateRequest, FailRequest, FailbackRequest, FillRequest, RegionAdded,
    RegionRemoved, RegionsQuery, RemoveRegionRequest, RoleRequest, RoleSet,
};
use meridian_admin::{Body, calls};
use meridian_drill::errln;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Interval between polls of a region's backfill progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Role {
    Data,
    Witness,
}

/// One region.
#[derive(Debug, Subcommand)]
pub enum RegionCommand {
    /// Mark a region Lost. If no other serves its tables, reactivate one in its place.
    Fail {
        /// Name of the region.
        region: String,
        /// Only if the region's record is still at this epoch.
        #[arg(long, value_name = "EPOCH")]
        override_epoch: Option<u64>,
        /// Proceed even if the global group has lost its majority with the region; the group is
        /// recreated, which discards the changes to access keys, plans and settings that only that region has.
        #[arg(long)]
        without_majority: bool,
        /// Proceed even if the region responds, or the one to reactivate is Lost or not current. With
        /// --without-majority, also proceed if a second region is silent, which must then be lost too.
        #[arg(long)]
        force: bool,
    },
    /// Add a new region, consisting of its running nodes that have nodes of this cluster among their
    /// seeds.
    Add {
        /// Name of the region.
        region: String,
        /// Give it replicas of these tables: `all`, or a comma-separated list.
        #[arg(long, value_name = "TABLES")]
        tables: Option<String>,
        /// Make it a witness, which votes but has no tables and takes no traffic.
        #[arg(long, conflicts_with = "tables")]
        witness: bool,
    },
    /// Make a region without tables a witness, or a witness a data region.
    SetRole {
        /// Name of the region.
        region: String,
        /// The new role.
        #[arg(value_enum)]
        role: Role,
    },
    /// Abandon a lost region and backfill new nodes under the same region name.
    Rebuild {
        /// Name of the region.
        region: String,
        /// Backfill these tables: `all`, or a comma-separated list; by default those that it had.
        #[arg(long, value_name = "TABLES")]
        tables: Option<String>,
    },
    /// Remove a lost region permanently.
    Remove {
        /// Name of the region.
        region: String,
        /// Proceed even if it responds, if a strong table needs it, or if the other regions are not
        /// known to have received the same changes from it.
        #[arg(long)]
        force: bool,
    },
    /// Bring a region back into service: it catches up, sends what only it holds, and takes traffic again.
    Failback {
        /// Name of the region.
        region: String,
        /// Return the traffic even if the handover cannot be proven. Updates in flight may be lost.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        write_regions: WriteRegionArgs,
    },
    /// Move a region's traffic to another without a failed request.
    Evacuate {
        /// Name of the region.
        region: String,
        /// The region that takes over; by default the cluster chooses one.
        #[arg(long, value_name = "REGION")]
        to: Option<String>,
        /// Cancel an evacuation that is in progress.
        #[arg(long, conflicts_with = "to")]
        abort: bool,
        /// Leave the tables that the other region lacks in service here, instead of refusing. The
        /// region's nodes must keep running.
        #[arg(long, conflicts_with = "abort")]
        keep_regional: bool,
        /// Proceed even if tables move between other regions without a proof. Their latest updates may be lost.
        #[arg(long, conflicts_with = "abort")]
        force: bool,
        /// Show the target, the tables and the obstacles, and change nothing.
        #[arg(long, conflicts_with = "abort")]
        dry_run: bool,
    },
}

pub(in crate::admin) async fn run(
    cluster: &Cluster,
    command: &RegionCommand,
) -> anyhow::Result<Value> {
    match command {
        RegionCommand::Fail { region, override_epoch, without_majority, force } => {
            let body = FailRequest {
                override_epoch: *override_epoch,
                without_majority: *without_majority,
                force: *force,
            };
            let response =
                cluster.send_change(&calls::fail_region(region, &body), Some(region)).await?;
            print_warnings(&response.warnings);
            if *without_majority {
                await_voter_redistribution(cluster).await?;
            }
            errln!(
                "{region} is marked Lost, and takes no traffic until its failback.\n\
                 `meridian status` shows what is served where, and the next step."
            );
            Ok(response.to_json())
        }
        RegionCommand::Evacuate { region, to, abort, keep_regional, force, dry_run } => {
            let body = EvacuateRequest {
                target: to.clone(),
                abort: *abort,
                keep_regional: *keep_regional,
                force: *force,
            };
            if *dry_run {
                let plan = plan_evacuation(&cluster.evidence().await?, region, &body)?;
                let mut document = json!(plan);
                for (row, obstacle) in show::rows(&mut document, "obstacles").zip(&plan.obstacles) {
                    row["next"] = json!(obstacle.next.to_string());
                }
                return Ok(document);
            }
            let response =
                cluster.send_change(&calls::evacuate_region(region, &body), Some(region)).await?;
            print_warnings(&response.warnings);
            if !response.moved_tables.is_empty() {
                errln!(
                    "these tables have a new write region. To return them after the failback: admin table move {} --to {region}",
                    response.moved_tables.join(",")
                );
            }
            Ok(response.to_json())
        }
        RegionCommand::SetRole { region, role } => {
            Ok(set_role(cluster, region, *role).await?.to_json())
        }
        RegionCommand::Add { region, witness: true, .. } => {
            let response = add(cluster, region, false, None).await?;
            set_role(cluster, region, Role::Witness).await.with_context(|| {
                format!("{region} was added, but is not a witness yet: run `region set-role {region} witness`")
            })?;
            added_output(&response, &json!([]))
        }
        RegionCommand::Add { region, tables, witness: false } => {
            let response = add(cluster, region, false, tables.as_deref()).await?;
            let tables = match tables {
                Some(tables) => {
                    backfill_tables(
                        cluster,
                        region,
                        parse_tables(tables),
                        response.operation.is_none(),
                    )
                    .await?
                }
                None => json!([]),
            };
            added_output(&response, &tables)
        }
        RegionCommand::Rebuild { region, tables } => {
            let response = add(cluster, region, true, tables.as_deref()).await?;
            let must_exist = tables.is_some() && response.operation.is_none();
            let tables = match (tables, response.tables.clone()) {
                (Some(tables), _) => parse_tables(tables),
                (None, Some(former)) => {
                    if former.is_empty() && response.operation.is_none() {
                        errln!(
                            "warning: {region} had no replicas, so it gets none. If an earlier rebuild was \
                             interrupted, repeat this command with --tables"
                        );
                    }
                    Some(former)
                }
                (None, None) => bail!(
                    "{region} was given up before, and its list of tables with it: name them by --tables \
                     music,orders. A node's log has them: \"a lost region is being given up\""
                ),
            };
            let tables = backfill_tables(cluster, region, tables, must_exist).await?;
            match cluster.readmit_at_routers(region).await {
                // Routers do not accept access keys, but they detect the completed operation without a notification.
                Err(error)
                    if response.operation.is_some()
                        && cluster.uses_access_key()
                        && is_denied(&error) => {}
                result => result.with_context(|| {
                    format!("{region} is rebuilt, but the router was not notified to return to it")
                })?,
            }
            added_output(&response, &tables)
        }
        RegionCommand::Remove { region, force } => {
            let body = RemoveRegionRequest { force: *force };
            let call = calls::remove_region(region, &body).verbatim();
            let response = cluster.send_change(&call, Some(region)).await?;
            if let Ok(removed) = RegionRemoved::from_json(&response) {
                print_warnings(&removed.warnings);
            }
            Ok(response)
        }
        RegionCommand::Failback { region, force, write_regions } => {
            let body = FailbackRequest { force: *force };
            let response =
                cluster.send_change(&calls::fail_back_region(region, &body), Some(region)).await?;
            print_warnings(&response.warnings);
            readmit(cluster, region).await?;
            let created = &response.made_meanwhile;
            if !created.is_empty() {
                errln!(
                    "tables were created while {region} was out of service. To replicate them there: admin region add \
                     {region} --tables {}",
                    created.join(",")
                );
            }
            write_regions::offer_return(cluster, response, write_regions).await
        }
    }
}

/// Tells the routers that a region has been failed back.
pub async fn readmit(cluster: &Cluster, region: &str) -> anyhow::Result<()> {
    match cluster.readmit_at_routers(region).await {
        Err(error) if cluster.uses_access_key() && is_denied(&error) => errln!(
            "routers do not accept access keys, so they return to {region} when they see that it is Active"
        ),
        result => result.with_context(|| {
            format!("{region} is restored, but the router was not notified to return to it")
        })?,
    }
    Ok(())
}

pub(super) async fn set_role(
    cluster: &Cluster,
    region: &str,
    role: Role,
) -> anyhow::Result<RoleSet> {
    let request = RoleRequest { is_witness: role == Role::Witness };
    cluster.send_change(&calls::set_region_role(region, &request), Some(region)).await
}

fn print_warnings(warnings: &[String]) {
    warnings.iter().for_each(|warning| errln!("warning: {warning}"));
}

/// Parses the value of `--tables`. `None` means all tables.
fn parse_tables(tables: &str) -> Option<Vec<String>> {
    let names = || tables.split(',').map(|name| name.trim().to_owned());
    (tables != "all").then(|| names().filter(|name| !name.is_empty()).collect())
}

/// Adds or rebuilds a region. If the cluster starts an operation that copies the tables, waits for that operation.
async fn add(
    cluster: &Cluster,
    region: &str,
    rebuild: bool,
    tables: Option<&str>,
) -> anyhow::Result<RegionAdded> {
    let fill = tables.map(|tables| FillRequest { tables: parse_tables(tables) });
    let request = AddRegionRequest { rebuild, fill_former: rebuild && fill.is_none(), fill };
    let response = cluster.send_change_where_known(&calls::add_region(region, &request)).await?;
    print_warnings(&response.warnings);
    await_voter_redistribution(cluster).await?;
    if let Some(id) = &response.operation {
        operations::follow(cluster, id).await?;
    }
    Ok(response)
}

fn added_output(response: &RegionAdded, tables: &Value) -> anyhow::Result<Value> {
    let RegionAdded { region, nodes, used_node_ids, strong_tables, .. } = response;
    if !used_node_ids.is_empty() {
        bail!(
            "{region} has the nodes {nodes:?}, but {used_node_ids:?} did not join: see the warnings above"
        );
    }
    let mut output = json!({"region": region, "nodes": nodes, "tables": tables});
    if !strong_tables.is_empty() {
        errln!(
            "{region} copies its strong tables by itself; `meridian admin operations` shows those that are unfinished"
        );
        output["strong_tables"] = json!(strong_tables);
    }
    Ok(output)
}

/// Waits until the voters of the global group are redistributed over the regions. Until then, the loss of one region
/// may cost the group its majority.
async fn await_voter_redistribution(cluster: &Cluster) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut last_printed = String::new();
    loop {
        let response = cluster.regions(&RegionsQuery::default()).await?;
        if response.votes_settled {
            return Ok(());
        }
        let votes =
            response.regions.iter().map(|one| format!("{} {}", one.name, one.votes.unwrap_or(0)));
        let votes = votes.collect::<Vec<_>>().join(", ");
        if last_printed != votes {
            errln!("redistributing the votes of the global group: {votes}");
        }
        if began.elapsed() >= cluster.timeout() {
            bail!(
                "the votes of the global group are not yet redistributed ({votes}): the loss of one region may \
                 cost its majority. `admin status` shows which nodes do not respond; repeat the command to wait again"
            );
        }
        last_printed = votes;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Requests replicas of the `wanted` tables in a region, and waits until all are backfilled. Unless `must_exist` is
/// set, tables that were deleted, or that exist only in regions outside the cluster file, are skipped.
async fn backfill_tables(
    cluster: &Cluster,
    region: &str,
    wanted: Option<Vec<String>>,
    must_exist: bool,
) -> anyhow::Result<Value> {
    let call = calls::fill_region(region, &FillRequest { tables: wanted.clone() });
    let began = Instant::now();
    let mut last_printed = None;
    let mut warned = BTreeSet::new();
    loop {
        let (responses, unreachable) = cluster.fill_everywhere(&call, region).await?;
        for other in unreachable.into_iter().filter(|other| warned.insert(*other)) {
            errln!(
                "warning: {other} is unreachable, so tables that exist only there are not copied"
            );
        }
        let mut progress = FillProgress::of(&responses, wanted.as_deref());
        // A table also appears to be missing if its region is unreachable.
        progress.missing.retain(|_| must_exist || !warned.is_empty());
        if let Some(failure) =
            progress.failure().filter(|_| progress.is_complete() || !progress.missing.is_empty())
        {
            bail!(failure);
        }
        if progress.is_complete() {
            return Ok(progress.tables.into_values().map(Body::to_json).collect());
        }
        let finished = progress.finished();
        let total = progress.tables.len();
        if last_printed.replace(finished) != Some(finished) {
            errln!("{finished} of {total} tables are filled in {region}");
        }
        if began.elapsed() >= cluster.timeout() {
            if let Some(reason) = progress.incomplete_list {
                bail!(
                    "{region} has {finished} of {total} known tables, but the list may be incomplete because {reason}. \
                     Check `admin status` and run the command again, or name only reachable tables with --tables"
                );
            }
            let problem = progress.problem();
            bail!(
                "{region} has {finished} of {total} tables so far{}: the backfill continues. To wait for it, repeat \
                 the command with --tables {}",
                problem.map_or_else(String::new, |problem| format!(" ({problem})")),
                wanted.as_ref().map_or_else(|| "all".to_owned(), |wanted| wanted.join(","))
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
