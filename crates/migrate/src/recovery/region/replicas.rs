//! Keeps the recoveries of several regions from restoring one global table twice, as unrelated tables. The first
//! restores it, and each later one adds a replica.
//!
//! Tested by `tests.rs`.

use super::plan::{Plan, Planned, Replica};
use crate::recovery::backfill::{await_serving, backfill_replicas};
use crate::recovery::connection::Nodes;
use crate::recovery::report::time;
use crate::recovery::request::Request;
use crate::recovery::selection::CLEARLY_LATER_MS;
use crate::recovery::target::{Catalog, Target};
use meridian_admin::types::{RecoveredTable, RestoredTable};
use std::collections::BTreeMap;

/// Plans a replica of each global table that a region other than `home` has restored, and skips those that it may have.
pub(super) fn plan_replicas(
    plan: &mut Plan<'_>,
    request: &Request,
    home: &str,
    catalog: &anyhow::Result<Catalog>,
) {
    for table in std::mem::take(&mut plan.tables) {
        let name = table.name;
        let catalog = match catalog {
            Ok(catalog) if table.is_global => catalog,
            Err(error) if table.is_global && !request.names(name) => {
                let reason = format!(
                    "it was a global table, and another region may have restored it: {error:#}; if none has, give \
                     --table {name}"
                );
                plan.skip_needed(name, reason);
                continue;
            }
            _ => {
                plan.tables.push(table);
                continue;
            }
        };
        let others = namesakes(catalog, name, home);
        // The job reports on a table that was restored here.
        let own = catalog.get(home).and_then(|it| it.get(name));
        let first = others.first().filter(|_| !own.is_some_and(is_restored));
        let Some(first) = first else {
            plan.tables.push(table);
            continue;
        };
        let restored =
            others.iter().find_map(|it| Some((it.region, restored_ms(it.table, &table)?)));
        match restored {
            None => plan.skip_needed(
                name,
                format!(
                    "it was a global table, and {} has another table of this name; delete it and repeat the command, \
                     or give --exclude {name}",
                    first.region
                ),
            ),
            Some((region, at_ms)) if !has_requested_data(at_ms, &table, request) => plan.skip_needed(
                name,
                format!(
                    "{region} has restored this global table as of {} instead of {}; delete it and repeat the command, \
                     or give --exclude {name}",
                    time(at_ms),
                    time(table.at_ms)
                ),
            ),
            Some((region, _)) if table.is_strong => plan.skip_needed(
                name,
                format!(
                    "it was a strong table, which {region} has restored as a regional one; `admin archive recover` makes \
                     it strong, or give --exclude {name}"
                ),
            ),
            Some((region, at_ms)) => {
                let table = Planned { at_ms, ..table };
                plan.replicas.push(Replica { table, restored_in: region.to_owned() });
            }
        }
    }
}

/// Adds the planned replicas in `home`, and returns the outcome of each table.
pub(super) async fn add_replicas(
    nodes: &Nodes,
    home: &str,
    replicas: &[Replica<'_>],
) -> Vec<RestoredTable> {
    if replicas.is_empty() {
        return Vec::new();
    }
    let problems = backfill(nodes, home, replicas).await;
    let outcomes = replicas.iter().map(|Replica { table, .. }| {
        let problem = match &problems {
            Ok(problems) => problems.get(table.name).cloned(),
            Err(error) => Some(format!("{error:#}")),
        };
        RestoredTable {
            table: table.name.to_owned(),
            at: Some(time(table.at_ms)),
            status: None,
            failure: problem.map(|it| format!("it has no replica in {home}: {it}")),
        }
    });
    outcomes.collect()
}

/// Returns the reason for each table that `home` does not serve in the end.
async fn backfill(
    nodes: &Nodes,
    home: &str,
    replicas: &[Replica<'_>],
) -> anyhow::Result<BTreeMap<String, String>> {
    let target = Target::new(nodes).await?;
    let regions = target.region_names();
    anyhow::ensure!(regions.iter().any(|it| it == home), "{home} is not Active");
    let mut problems = BTreeMap::new();
    for Replica { table, restored_in } in replicas {
        anyhow::ensure!(regions.contains(restored_in), "{restored_in} is not Active");
        nodes.show(&format!(
            "warning: {restored_in} has restored the global table {}, so {home} gets an asynchronous replica; set its \
             resource policy, tags and other regional settings again",
            table.name
        ));
        target.region(restored_in).await_table(table.name).await?;
    }
    for region in &regions {
        let of_region = replicas.iter().filter(|it| it.restored_in == *region);
        let tables = of_region.map(|it| it.table.name.to_owned()).collect();
        problems.extend(backfill_replicas(&target, region, home, tables).await);
    }
    let names = replicas.iter().map(|it| it.table.name.to_owned());
    let backfilled = names.filter(|name| !problems.contains_key(name)).collect();
    for name in await_serving(&target, home, backfilled).await? {
        problems.insert(name, "it is not served yet; see `meridian admin status`".to_owned());
    }
    Ok(problems)
}

/// The failure of a global table that another command has restored in another region meanwhile.
pub(super) fn split_message(catalog: &Catalog, name: &str, home: &str) -> Option<String> {
    let other = namesakes(catalog, name, home).into_iter().find(|it| is_restored(it.table))?;
    Some(format!(
        "it was also restored in {}; delete one of the two tables, and add the replica with UpdateTable",
        other.region
    ))
}

struct Namesake<'a> {
    region: &'a str,
    table: &'a RecoveredTable,
}

fn namesakes<'a>(catalog: &'a Catalog, name: &str, home: &str) -> Vec<Namesake<'a>> {
    let others = catalog.iter().filter(|(region, _)| *region != home);
    others
        .filter_map(|(region, tables)| Some(Namesake { region, table: tables.get(name)? }))
        .collect()
}

/// False for a replica of a restored table.
fn is_restored(table: &RecoveredTable) -> bool {
    table.copy.is_some() || table.history.is_some()
}

/// The time to which `existing` was restored, if its data is that of the planned table.
fn restored_ms(existing: &RecoveredTable, planned: &Planned<'_>) -> Option<u64> {
    let entry = planned.entry;
    if let Some(history) = &existing.history {
        let is_same = history.cluster == entry.cluster && Some(history.table_id) == entry.table_id;
        return is_same.then_some(history.at_ms);
    }
    let copy = existing.copy.as_ref()?;
    let is_same =
        copy.cluster == entry.cluster && copy.region == entry.region && copy.backup == entry.number;
    is_same.then_some(copy.at_ms)
}

/// The latest times of two regions' archives differ a little, even if both were lost at once.
fn has_requested_data(restored_ms: u64, planned: &Planned<'_>, request: &Request) -> bool {
    match request.at_ms() {
        Some(_) => restored_ms == planned.at_ms,
        None => restored_ms.saturating_add(CLEARLY_LATER_MS) >= planned.at_ms,
    }
}
