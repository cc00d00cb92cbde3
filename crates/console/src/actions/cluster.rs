//! Plans the actions on regions, nodes, partitions, RPO limits, table routes and faults. Every argument is one that the
//! cluster itself has reported, or a duration or number that has been parsed.

use super::plan::{Plan, Work};
use crate::scenarios::REGION_LOSS;
use crate::visit::{PageRequest, Refusal};
use meridian_admin::health::Command;
use meridian_drill::cli::durations::rpo_limit;

/// The value of the field `to` that removes the write region of a table.
pub const EVERY_REGION: &str = "*";

/// The periods of `meridian report` that the console offers, each with its description.
pub const REPORT_PERIODS: [(&str, &str); 4] = [
    ("7d", "the last 7 days"),
    ("30d", "the last 30 days"),
    ("90d", "the last 90 days"),
    ("all", "everything that is recorded"),
];

fn admin_work(words: &[&str]) -> Work {
    Work::Command(["admin"].iter().chain(words).map(|word| (*word).to_owned()).collect())
}

pub fn fail_back(visit: &PageRequest) -> Result<Plan, Refusal> {
    let region = visit.region("region")?;
    let returns_write_regions = visit.parameters.get("return-write-regions").is_some();
    let mut words = vec!["failback".to_owned(), region.to_owned(), "--yes".to_owned()];
    let explanation = if returns_write_regions {
        "The region catches up, replicates its stranded writes, and serves traffic again. It gets back the write \
         regions that a failover or an evacuation has moved."
    } else {
        words.push("--keep-write-regions".to_owned());
        "The region catches up, replicates its stranded writes, and serves traffic again."
    };
    Ok(Plan::new(format!("Fail back to {region}"), explanation, Work::Command(words)))
}

pub fn mark_lost(visit: &PageRequest) -> Result<Plan, Refusal> {
    let region = visit.region("region")?;
    let is_without_majority = visit.parameters.get("without-majority").is_some();
    let is_forced = visit.parameters.get("force").is_some();
    let mut words = vec!["region", "fail", region];
    let mut warnings = Vec::new();
    if is_without_majority {
        words.push("--without-majority");
        warnings.push(format!(
            "The other regions have no majority without {region}. If any of its nodes still runs, the cluster splits in two. \
             Changes to access keys, plans and settings that only {region} has are discarded."
        ));
    }
    if is_forced {
        words.push("--force");
        warnings
            .push("A region that is Lost takes its place, and may lack many writes.".to_owned());
    }
    let explanation = "The other regions stop waiting for this one, and take over the tables that they have. Its \
                       latest writes stay stranded until you fail back.";
    let mut plan = Plan::new(format!("Mark {region} Lost"), explanation, admin_work(&words));
    // A link must not be able to override the checks of the cluster.
    let requested =
        Some(Command::Fail { region: region.to_owned(), is_without_majority, is_forced });
    let alternative = visit.health().summary.next.as_ref().and_then(|step| step.otherwise.as_ref());
    if !warnings.is_empty() && alternative.is_none_or(|step| step.command != requested) {
        plan.obstacles.push(
            "The state of the cluster does not call for this. See the next step on the overview."
                .to_owned(),
        );
    }
    plan.warnings = warnings;
    Ok(plan.confirmed_by(region))
}

pub fn start_node(visit: &PageRequest) -> Result<Plan, Refusal> {
    let id = node_argument(visit)?;
    let explanation = "The playground starts the node with the data that it had.";
    Ok(Plan::new(format!("Start node {id}"), explanation, admin_work(&["node", "start", &id])))
}

fn node_argument(visit: &PageRequest) -> Result<String, Refusal> {
    let views = visit.snapshot.regions.values().filter_map(|region| region.latest());
    let members = views.flat_map(|view| &view.status.nodes).map(|node| node.id);
    let mut ids = visit.snapshot.nodes.keys().copied().chain(members).map(|id| id.to_string());
    ids.find(|id| id == visit.parameters.text("node"))
        .ok_or_else(|| Refusal::not_found("The cluster has no such node."))
}

pub fn drain(visit: &PageRequest) -> Result<Plan, Refusal> {
    let id = node_argument(visit)?;
    let explanation = "Every replica moves from this node to the other nodes of its region. A replica stays if \
                       no other node can host it.";
    let plan =
        Plan::new(format!("Drain node {id}"), explanation, admin_work(&["node", "drain", &id]));
    Ok(plan.confirmed_by(&format!("node {id}")))
}

pub fn remove(visit: &PageRequest) -> Result<Plan, Refusal> {
    let id = node_argument(visit)?;
    let explanation = "The node leaves the cluster permanently, and its id cannot be reused. A running node is \
                       drained first.";
    let plan =
        Plan::new(format!("Remove node {id}"), explanation, admin_work(&["node", "remove", &id]));
    Ok(plan.confirmed_by(&format!("node {id}")))
}

pub fn cancel_operation(visit: &PageRequest) -> Result<Plan, Refusal> {
    let id = visit.parameters.text("id");
    if !id.starts_with(|first: char| first.is_ascii_lowercase()) {
        return Err(Refusal::not_found("There is no such operation."));
    }
    let explanation = "An evacuation or a drain is rolled back, and a table that is being restored is deleted. A failback \
                       or a table copy stops without a rollback.";
    Ok(Plan::new(format!("Cancel {id}"), explanation, admin_work(&["operations", "cancel", id]))
        .confirmed_by(id))
}

pub fn split(visit: &PageRequest) -> Result<Plan, Refusal> {
    visit.require_read()?;
    let region = visit.region("region")?;
    let table = visit.parameters.text("table");
    let table_view = visit.snapshot.latest_region(region).and_then(|view| view.tables.get(table));
    let mut ids = table_view
        .into_iter()
        .flat_map(|table| &table.partitions)
        .map(|partition| partition.id.to_string());
    let id = ids.find(|id| id == visit.parameters.text("partition"));
    let id = id.ok_or_else(|| {
        Refusal::not_found("The table has no such partition. It may have been split.")
    })?;
    reject_flag_like_name(table, "partition split")?;
    let explanation = "The partition is split in half, and its writes pause briefly. Partitions cannot be \
                       merged.";
    let work = admin_work(&["partition", "split", table, "--partition", &id, "--in", region]);
    Ok(Plan::new(format!("Split partition {id} of {table}"), explanation, work).confirmed_by(table))
}

/// Rejects a table name that would be parsed as a flag. The console appends flags after the name, so it cannot use
/// `--`.
pub(super) fn reject_flag_like_name(table: &str, command: &str) -> Result<(), String> {
    if table.starts_with('-') {
        return Err(format!(
            "The console cannot pass a table name that begins with a hyphen. Run \"meridian admin {command}\"."
        ));
    }
    Ok(())
}

/// The table that the form names, as an argument of `command`.
fn table_argument<'a>(visit: &'a PageRequest, command: &str) -> Result<&'a str, Refusal> {
    visit.require_read()?;
    let region = visit.region("region")?;
    let table = visit.parameters.text("table");
    if !visit.snapshot.latest_region(region).is_some_and(|view| view.tables.contains_key(table)) {
        return Err(Refusal::not_found("The region has no such table."));
    }
    reject_flag_like_name(table, command)?;
    Ok(table)
}

pub fn set_rpo(visit: &PageRequest) -> Result<Plan, Refusal> {
    let table = table_argument(visit, "table set-rpo")?;
    let (title, limit, explanation) = match visit.parameters.text("limit").trim() {
        "off" => (
            format!("Remove the RPO limit of {table}"),
            "off".to_owned(),
            "An isolated region then accepts writes for as long as clients reach it.",
        ),
        text => {
            let limit =
                rpo_limit(text).map_err(|reason| format!("The limit is not valid: {reason}."))?;
            (
                format!("Set the RPO limit of {table} to {limit}"),
                limit.to_string(),
                "A region refuses writes to the table while its replication lag exceeds the limit. With \
                 two replicas, a network partition between them stops writes in both until one is marked Lost.",
            )
        }
    };
    let work = admin_work(&["table", "set-rpo", table, &limit]);
    Ok(Plan::new(title, explanation, work).confirmed_by(table))
}

pub fn move_table(visit: &PageRequest) -> Result<Plan, Refusal> {
    let table = table_argument(visit, "table move")?;
    let form = &visit.parameters;
    let plan = if form.get("anywhere").is_some() || form.text("to") == EVERY_REGION {
        Plan::new(
            format!("Remove the write region of {table}"),
            "Every region then accepts writes to the table. If writes to an item conflict, the last writer wins.",
            admin_work(&["table", "move", table, "--anywhere"]),
        )
    } else {
        let to = visit.region("to")?;
        Plan::new(
            format!("Move {table} to {to}"),
            "Writes and strong reads are held for about half a second, and are then served only by that region. No \
             update is lost. If the region fails, writes stop until it is marked Lost.",
            admin_work(&["table", "move", table, "--to", to]),
        )
    };
    Ok(plan.confirmed_by(table))
}

pub fn share_reads(visit: &PageRequest) -> Result<Plan, Refusal> {
    let table = table_argument(visit, "table share-reads")?;
    if visit.parameters.get("off").is_some() {
        return Ok(Plan::new(
            format!("Remove the read share of {table}"),
            "Routers then send the table's eventually consistent reads to the same region as its writes.",
            admin_work(&["table", "share-reads", table, "--off"]),
        ));
    }
    let to = visit.region("to")?;
    let percent = visit.parameters.text("percent").trim();
    let percent = percent.parse::<u8>().ok().filter(|percent| (1..=100).contains(percent));
    let percent =
        percent.ok_or_else(|| "The percentage must be a whole number from 1 to 100.".to_owned())?;
    Ok(Plan::new(
        format!("Send {percent}% of the reads of {table} to {to}"),
        "Routers send this share of the table's eventually consistent reads to that region, where they can miss \
         the latest writes. Writes and strong reads are not affected.",
        admin_work(&["table", "share-reads", table, "--to", to, "--percent", &percent.to_string()]),
    ))
}

pub fn stop_fault(visit: &PageRequest) -> Result<Plan, Refusal> {
    let mut faults = visit.snapshot.faults().into_iter().map(|active| &active.fault);
    let fault = faults.find(|fault| fault.id == visit.parameters.text("fault"));
    let fault = fault.ok_or_else(|| Refusal::not_found("This fault is no longer active."))?;
    // The id is arbitrary, because the client that started the fault chose it.
    if fault.id.starts_with('-') {
        return Err("The console cannot pass a fault id that begins with a hyphen. Run \"meridian admin fault stop\"."
            .to_owned()
            .into());
    }
    let title = format!("Stop the {} fault on {}", fault.kind, fault.target);
    Ok(Plan::new(
        title,
        "The fault ends now instead of at its deadline.",
        admin_work(&["fault", "stop", &fault.id]),
    ))
}

pub fn report(visit: &PageRequest) -> Result<Plan, Refusal> {
    visit.require_read()?;
    let chosen =
        REPORT_PERIODS.into_iter().find(|period| period.0 == visit.parameters.text("period"));
    let (period, description) =
        chosen.ok_or_else(|| Refusal::not_found("The console offers no such period."))?;
    let explanation = "The report judges the drills, outages and restore tests of the period by the objectives. It \
                       changes nothing in the cluster.";
    Ok(Plan::new(format!("Report on {description}"), explanation, Work::Report { period }))
}

pub fn drill(visit: &PageRequest) -> Result<Plan, Refusal> {
    if visit.snapshot.cluster.router.is_empty() {
        return Err("Drills need a cluster with a router. Start one with \"meridian playground\"."
            .to_owned()
            .into());
    }
    let name = visit.parameters.text("scenario");
    let region = visit.region("region")?;
    let scenario = visit.app.scenarios.iter().position(|scenario| scenario.name == name);
    let scenario = scenario.ok_or_else(|| Refusal::not_found("No such scenario is installed."))?;
    if name == REGION_LOSS {
        check_can_fail_over(visit, region)?;
    }
    let explanation = "The drill creates its own table, applies load through the router, injects real faults, \
                       and then reverts its changes and accounts for every write. Other clients are affected too.";
    let work = Work::Drill { scenario, region: region.to_owned() };
    let plan = Plan::new(format!("Drill {name} in {region}"), explanation, work);
    let is_one_click = visit.app.options.is_playground && name == REGION_LOSS;
    Ok(if is_one_click { plan } else { plan.confirmed_by(region) })
}

/// `drill region-loss` measures a failover, and would end with an error if there can be none.
fn check_can_fail_over(visit: &PageRequest, region: &str) -> Result<(), String> {
    if visit.snapshot.regions.len() < 2 {
        return Err(format!(
            "The drill {REGION_LOSS} needs a second region. Choose a scenario for one region, such as node-crash."
        ));
    }
    match visit.snapshot.drill_region() {
        Some(routed) if routed != region => Err(format!(
            "The router sends traffic to {routed}, so losing {region} would cause no failover for {REGION_LOSS} to \
             measure. Choose {routed}, or the scenario region-crash to take {region} down."
        )),
        _ => Ok(()),
    }
}
