//! `meridian verify`: checks that the replicas of each partition, and the regions of a global
//! table, hold the same data.
//!
//! Replicas are compared by digest at an equal applied index, and each is compared with its own
//! local indexes. Regions are compared item by item, including versions. Global indexes are
//! compared entry by entry with the items of their region. A table that is being written always has
//! changes in flight, so the comparison is repeated and only differences that stay exactly the same
//! are counted. So is a key under which one side stays the same through many passes, and always differs from the other.
//!
//! # Invariants
//!
//! - A replica that does not respond is reported as a difference, and does not end the comparison.
//! - A pass that could not compare every replica dismisses no difference, and never finds a table equal.
//! - A difference is not dismissed because its partition has split or moved.
//! - Two regions are compared only if the table's descriptions list them as replicas. An unrelated table of the same
//!   name is checked only within its region.
//!
//! Tested below, in `verify/dump.rs` and `verify/replicas.rs`, and as a whole by `rehearsal.rs`.

mod dump;
mod indexes;
mod partitions;
mod replicas;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use futures_util::future::{join_all, try_join, try_join_all};
use meridian_client::cluster_file::{Cluster, Region};
use serde_json::{Value, json};
use tokio::time::Instant;

pub use dump::{RegionDump, StoredItem, dump_region};
use work::PartitionProgress;

use crate::cli::args::{GlobalOptions, Output};
use crate::cli::progress::Progress;
use crate::cluster::admin;
use crate::outln;
use meridian_client::dynamo::{Client, Operation, Outcome};

/// The maximum number of differences that are listed. The others are only counted.
const LISTED_MAX: usize = 20;
/// How long differences may persist before they count.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of passes that must find a suspected stall. An item that is repeatedly created and deleted looks like one
/// in at most a quarter of the passes.
const STALL_PASSES_MIN: u32 = 10;
/// How long a comparison is retried while it fails with a different error each time, as it does while partitions split.
const CHANGING_ERROR_TIMEOUT: Duration = Duration::from_secs(120);
/// How often a comparison may begin again because a differing partition has split or moved.
const RESTARTS_MAX: u32 = 10;
/// Interval between comparisons.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for a response about a table.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `meridian verify`.
#[derive(Debug, Clone, Args)]
pub struct VerifyArgs {
    /// The table; by default all tables. `indexes TABLE` compares its global indexes alone.
    #[arg(value_name = "[indexes] TABLE", num_args = 0..=2)]
    pub table: Vec<String>,
    /// The file that contains the cluster secret [default: $MERIDIAN_ADMIN_SECRET_FILE].
    #[arg(long, value_name = "FILE")]
    pub cluster_secret_file: Option<PathBuf>,
}

/// What was compared of a table, and what differs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Comparison {
    /// Name of the table.
    pub table: String,
    /// Regions that hold it.
    pub regions: Vec<String>,
    /// Regions with an unrelated table of the same name.
    unrelated_regions: Vec<String>,
    /// Partitions whose replicas were compared, over all regions.
    pub partitions: usize,
    /// Items of one region.
    pub items: usize,
    /// Entries of global indexes, over all regions.
    pub entries: usize,
    /// Descriptions of the differences.
    pub differences: Vec<String>,
    /// Descriptions of only one side of each difference, which writes to the other side do not change.
    suspected_stalls: Vec<String>,
    /// For each partition whose replicas could not be compared, the reason.
    uncompared: BTreeMap<String, String>,
    /// The nodes of each partition, by the name with which its differences begin.
    placement: BTreeMap<String, BTreeSet<u64>>,
}

impl Comparison {
    fn add(&mut self, part: Comparison) {
        self.partitions += part.partitions;
        self.entries += part.entries;
        self.differences.extend(part.differences);
        self.suspected_stalls.extend(part.suspected_stalls);
        self.uncompared.extend(part.uncompared);
        self.placement.extend(part.placement);
    }

    /// Whether a partition with a difference has split or moved since, so that `later` describes it in other words.
    fn is_outdated_by(&self, later: &Comparison) -> bool {
        self.placement.iter().any(|(name, nodes)| {
            let prefix = format!("{name}: ");
            later.placement.get(name) != Some(nodes)
                && self.differences.iter().any(|difference| difference.starts_with(&prefix))
        })
    }
}

/// Compares the tables and prints the results. The exit status is 0 only if there are no differences.
pub async fn run(args: VerifyArgs, globals: GlobalOptions) -> anyhow::Result<ExitCode> {
    let file = globals.cluster.context("verify needs --cluster FILE or MERIDIAN_CLUSTER")?;
    let cluster = Cluster::read_validated(&file, args.cluster_secret_file.as_deref())?;
    let cluster = meridian_admin::members::refresh_members(cluster).await;
    let (tables, scope) = match args.table.as_slice() {
        [] => (table_names(&cluster).await?, Scope::All),
        [table] => (vec![table.clone()], Scope::All),
        [what, table] if what == "indexes" => (vec![table.clone()], Scope::Indexes),
        _ => anyhow::bail!("verify takes a table, or `indexes` and a table"),
    };
    let mut progress = Progress::new(u64::try_from(tables.len())?);
    let mut comparisons = Vec::new();
    for (done, table) in (0..).zip(&tables) {
        progress.advance_to(done);
        let name = format!("{table} (table {} of {})", done + 1, tables.len());
        progress.set_prefix(name);
        let work = PartitionProgress::default();
        let compared = work.show_during(
            compare_until_stable(|| compare_once(&cluster, table, scope, &work)),
            &progress,
        );
        comparisons.push(compared.await.inspect_err(|_| progress.end())?);
    }
    progress.end();
    let equal = comparisons.iter().all(|comparison| comparison.differences.is_empty());
    match globals.output {
        Output::Json => {
            let tables: Vec<Value> = comparisons.iter().map(json_of).collect();
            outln!("{}", json!({ "equal": equal, "tables": tables }));
        }
        Output::Text => comparisons.iter().for_each(print),
    }
    Ok(if equal { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn json_of(comparison: &Comparison) -> Value {
    json!({
        "table": comparison.table,
        "regions": comparison.regions,
        "unrelated_regions": comparison.unrelated_regions,
        "partitions": comparison.partitions,
        "items": comparison.items,
        "index_entries": comparison.entries,
        "difference_count": comparison.differences.len(),
        "differences": comparison.differences.iter().take(LISTED_MAX).collect::<Vec<_>>(),
    })
}

fn print(comparison: &Comparison) {
    let verdict = match comparison.differences.len() {
        0 => "equal".to_owned(),
        count => format!("{count} differences"),
    };
    outln!(
        "{}: {verdict} ({} items, {} index entries, {} partitions in {})",
        comparison.table,
        comparison.items,
        comparison.entries,
        comparison.partitions,
        comparison.regions.join(", ")
    );
    for region in &comparison.unrelated_regions {
        outln!(
            "  The unrelated table of this name in {region} was checked only within its region."
        );
    }
    for difference in comparison.differences.iter().take(LISTED_MAX) {
        outln!("  {difference}");
    }
    if comparison.differences.len() > LISTED_MAX {
        outln!("  and {} more", comparison.differences.len() - LISTED_MAX);
    }
}

/// Compares a table's replicas and regions until they are equal or the timeout expires.
pub async fn compare(cluster: &Cluster, table: &str) -> anyhow::Result<Comparison> {
    let work = PartitionProgress::default();
    compare_until_stable(|| compare_once(cluster, table, Scope::All, &work)).await
}

/// What is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    All,
    Indexes,
}

async fn compare_until_stable<F: Future<Output = anyhow::Result<Comparison>>>(
    mut compare: impl FnMut() -> F,
) -> anyhow::Result<Comparison> {
    let began = Instant::now();
    let mut before: Option<Comparison> = None;
    let mut passes = 0;
    let mut restarts = 0;
    let mut first_pass_began = began;
    let mut incomplete: Option<Comparison> = None;
    let mut errors: BTreeSet<String> = BTreeSet::new();
    loop {
        if passes == 0 {
            first_pass_began = Instant::now();
        }
        let compared = compare().await;
        let is_late = began.elapsed() >= CONVERGENCE_TIMEOUT;
        match compared {
            Ok(mut comparison) if !comparison.uncompared.is_empty() => {
                if let Some(earlier) = &incomplete {
                    comparison.differences =
                        persistent_differences(&earlier.differences, comparison.differences);
                    let is_repeated =
                        earlier.uncompared.keys().any(|it| comparison.uncompared.contains_key(it));
                    if is_late && is_repeated || began.elapsed() >= CHANGING_ERROR_TIMEOUT {
                        return Ok(with_uncompared_partitions(comparison));
                    }
                }
                incomplete = Some(comparison);
            }
            Ok(comparison) if before.as_ref().is_some_and(|it| it.is_outdated_by(&comparison)) => {
                restarts += 1;
                anyhow::ensure!(
                    restarts <= RESTARTS_MAX,
                    "the partitions of {} keep splitting or moving; try again once they have settled",
                    comparison.table
                );
                before = None;
                passes = 0;
            }
            Ok(mut comparison) => {
                passes += 1;
                let is_late = first_pass_began.elapsed() >= CONVERGENCE_TIMEOUT;
                if let Some(before) = &before {
                    comparison.differences =
                        persistent_differences(&before.differences, comparison.differences);
                    comparison.suspected_stalls = persistent_differences(
                        &before.suspected_stalls,
                        comparison.suspected_stalls,
                    );
                }
                if is_late && passes >= STALL_PASSES_MIN && comparison.differences.is_empty() {
                    comparison.differences = std::mem::take(&mut comparison.suspected_stalls);
                }
                let is_settled = if comparison.differences.is_empty() {
                    comparison.suspected_stalls.is_empty()
                } else {
                    is_late && passes > 1
                };
                if is_settled {
                    return Ok(comparison);
                }
                before = Some(comparison);
            }
            Err(error) => {
                let is_repeated = !errors.insert(format!("{error:#}"));
                if is_late && is_repeated || began.elapsed() >= CHANGING_ERROR_TIMEOUT {
                    return Err(error);
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Lists the partitions that could not be compared before the other differences.
fn with_uncompared_partitions(mut comparison: Comparison) -> Comparison {
    let reasons = comparison.uncompared.iter().map(|(name, reason)| format!("{name}: {reason}"));
    let mut differences = Vec::from_iter(reasons);
    differences.append(&mut comparison.differences);
    Comparison { differences, ..comparison }
}

/// Returns the differences that are unchanged since the previous pass. A description includes the version or
/// content of the side that is behind, so it changes when a write arrives there.
fn persistent_differences(before: &[String], now: Vec<String>) -> Vec<String> {
    let before: BTreeSet<&String> = before.iter().collect();
    now.into_iter().filter(|difference| before.contains(difference)).collect()
}

async fn compare_once(
    cluster: &Cluster,
    table: &str,
    scope: Scope,
    work: &PartitionProgress,
) -> anyhow::Result<Comparison> {
    work.begin_pass();
    let holders = holders_of(cluster, table).await?;
    let parts = holders.iter().map(|it| compare_region(cluster, it.region, table, scope, work));
    let parts = try_join_all(parts).await?;
    Ok(compare_between_regions(table, &holders, parts))
}

/// Combines the results of [`compare_region`], which are in the order of `holders`.
fn compare_between_regions(
    table: &str,
    holders: &[Holder<'_>],
    parts: Vec<(Comparison, Option<RegionDump>)>,
) -> Comparison {
    let mut comparison = Comparison { table: table.to_owned(), ..Comparison::default() };
    let mut dumps: Vec<RegionDump> = Vec::new();
    for (holder, (part, dump)) in holders.iter().zip(parts) {
        let name = &holder.region.name;
        let is_replica =
            !holder.replicas.is_empty() || holders.iter().any(|it| it.replicas.contains(name));
        comparison.add(part);
        if is_replica || holders.len() == 1 {
            comparison.regions.push(name.clone());
            dumps.extend(dump);
        } else {
            comparison.unrelated_regions.push(name.clone());
        }
    }
    comparison.items = dumps.first().map_or(0, |dump| dump.items.len());
    for other in dumps.iter().skip(1) {
        comparison.differences.extend(dump::differences(&dumps[0], other));
        comparison.suspected_stalls.extend(dump::suspected_stalls(&dumps[0], other));
        comparison.suspected_stalls.extend(dump::suspected_stalls(other, &dumps[0]));
    }
    comparison
}

/// Compares what one region holds of a table, and returns its items unless only the indexes are compared.
async fn compare_region(
    cluster: &Cluster,
    region: &Region,
    table: &str,
    scope: Scope,
    work: &PartitionProgress,
) -> anyhow::Result<(Comparison, Option<RegionDump>)> {
    let mut comparison = indexes::compare(cluster, region, table, work).await?;
    if scope == Scope::Indexes {
        return Ok((comparison, None));
    }
    let partitions = admin::partitions(cluster, &region.name, table).await?;
    comparison.partitions += partitions.len();
    work.add(partitions.len());
    let mut dump = RegionDump { region: region.name.clone(), items: Default::default() };
    let compared = partitions::read_all(&partitions, |partition| async move {
        let items = dump_region(cluster, &region.name, table, std::slice::from_ref(partition));
        try_join(replicas::compare(cluster, partition), items)
            .await
            .inspect(|_| work.complete_one())
    });
    for (part, items) in compared.await? {
        comparison.add(part);
        dump.items.extend(items.items);
    }
    Ok((comparison, Some(dump)))
}

/// A region that has a table of the given name.
struct Holder<'c> {
    region: &'c Region,
    /// The other regions that its description lists as replicas.
    replicas: BTreeSet<String>,
}

/// The regions that hold a table. If several do, it must be replicated in at least one of them.
async fn holders_of<'c>(cluster: &'c Cluster, table: &str) -> anyhow::Result<Vec<Holder<'c>>> {
    let mut holding = Vec::new();
    let body = json!({ "TableName": table });
    let requests = cluster
        .regions
        .iter()
        .map(|region| call_any_endpoint(&region.endpoints, Operation::DescribeTable, &body));
    for (region, outcome) in cluster.regions.iter().zip(join_all(requests).await) {
        match outcome? {
            Outcome::Ok(response) => {
                let listed = response["Table"]["Replicas"].as_array();
                let names =
                    listed.into_iter().flatten().map(|replica| replica["RegionName"].clone());
                let replicas = names.filter_map(|name| name.as_str().map(str::to_owned)).collect();
                holding.push(Holder { region, replicas });
            }
            Outcome::Failed { code, .. } if code == "ResourceNotFoundException" => {}
            Outcome::Failed { code, body } => anyhow::bail!("DescribeTable: {code}: {body}"),
            Outcome::NotSent(error) => anyhow::bail!("DescribeTable: NotSent: {error:?}"),
            Outcome::Unknown(reason) => anyhow::bail!("DescribeTable: {reason}"),
        }
    }
    anyhow::ensure!(!holding.is_empty(), "no region has a table {table}");
    anyhow::ensure!(
        holding.len() == 1 || holding.iter().any(|it| !it.replicas.is_empty()),
        "table {table} exists in {} but is not replicated: nothing to compare between regions",
        Vec::from_iter(holding.iter().map(|it| it.region.name.as_str())).join(", ")
    );
    Ok(holding)
}

async fn table_names(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let mut names = BTreeSet::new();
    for region in &cluster.regions {
        let mut body = json!({});
        loop {
            let response =
                match call_any_endpoint(&region.endpoints, Operation::ListTables, &body).await? {
                    Outcome::Ok(response) => response,
                    Outcome::NotSent(error)
                    | Outcome::Unknown(error)
                    | Outcome::Failed { code: error, .. } => {
                        anyhow::bail!("region {} does not list its tables: {error}", region.name)
                    }
                };
            let listed = response["TableNames"].as_array().into_iter().flatten();
            names.extend(listed.filter_map(|name| name.as_str().map(str::to_owned)));
            match response.get("LastEvaluatedTableName") {
                Some(last) if !last.is_null() => {
                    body = json!({ "ExclusiveStartTableName": last });
                }
                Some(_) | None => break,
            }
        }
    }
    Ok(names.into_iter().collect())
}

/// Calls the endpoints in turn until one succeeds or reports that the table does not exist.
async fn call_any_endpoint(
    endpoints: &[String],
    operation: Operation,
    body: &Value,
) -> anyhow::Result<Outcome> {
    let mut last = Outcome::Unknown("the region has no endpoint".to_owned());
    for url in endpoints {
        last = Client::with_timeout(url, RESPONSE_TIMEOUT)?.call(operation, body).await;
        match &last {
            Outcome::Ok(_) => return Ok(last),
            Outcome::Failed { code, .. } if code == "ResourceNotFoundException" => return Ok(last),
            Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => {}
        }
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_stays_as_it_was_is_a_difference() {
        let text = |list: &[&str]| {
            list.iter().map(|comparison| (*comparison).to_owned()).collect::<Vec<_>>()
        };
        let before = text(&["key a: one has version 5", "key b: one has version 5"]);
        let now = text(&["key b: one has version 6", "key c: one has version 5"]);
        assert_eq!(persistent_differences(&before, now), Vec::<String>::new());
        let now = text(&["key a: one has version 5", "key b: one has version 6"]);
        assert_eq!(persistent_differences(&before, now), text(&["key a: one has version 5"]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspected_stall_counts_only_after_many_passes_however_slow_they_are() {
        for (suspect_passes, expected) in [(3, 0), (u32::MAX, 1)] {
            let mut pass = 0;
            let compare = || {
                pass += 1;
                let mut comparison = Comparison::default();
                if pass <= suspect_passes {
                    comparison.differences.push(format!("one has version {pass}, two has nothing"));
                    comparison.suspected_stalls.push("two has nothing".to_owned());
                }
                async move {
                    tokio::time::sleep(CONVERGENCE_TIMEOUT).await;
                    anyhow::Ok(comparison)
                }
            };
            assert_eq!(compare_until_stable(compare).await.unwrap().differences.len(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pass_that_misses_a_replica_neither_finds_a_table_equal_nor_dismisses_a_difference() {
        // The passes that miss the replica, and the last pass in which it differs.
        let cases = [
            (1..=u32::MAX, 0, Some("partition 1: error")),
            (1..=1, u32::MAX, Some("the replicas differ")),
            (2..=3, u32::MAX, Some("the replicas differ")),
            // A replica that returns late has the whole timeout to catch up.
            (1..=18, 30, None),
        ];
        for (missing_passes, last_differing, expected) in cases {
            let mut pass = 0_u32;
            let compare = || {
                pass += 1;
                let mut comparison = Comparison::default();
                if missing_passes.contains(&pass) {
                    comparison.uncompared.insert("partition 1".to_owned(), format!("error {pass}"));
                } else if pass <= last_differing {
                    comparison.differences.push("the replicas differ".to_owned());
                }
                std::future::ready(anyhow::Ok(comparison))
            };
            let found = compare_until_stable(compare).await.unwrap().differences;
            assert_eq!(found.len(), usize::from(expected.is_some()), "{missing_passes:?}");
            assert!(found.concat().starts_with(expected.unwrap_or_default()), "{found:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_comparison_is_retried_while_its_error_changes() {
        let cases = [(vec![1, 2, 3], true), (vec![1, 1], false), (Vec::from_iter(0..100), false)];
        for (missing, succeeds) in cases {
            let mut partitions = missing.iter();
            let compare = || {
                let partition = partitions.next();
                async move {
                    tokio::time::sleep(CONVERGENCE_TIMEOUT).await;
                    anyhow::ensure!(partition.is_none(), "there is no partition {partition:?}");
                    Ok(Comparison::default())
                }
            };
            assert_eq!(compare_until_stable(compare).await.is_ok(), succeeds, "{missing:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_split_or_a_move_does_not_dismiss_a_difference_between_replicas() {
        /// The partition and its node in a pass.
        type Place = fn(u64) -> [u64; 2];
        let cases: [(Place, Option<usize>); 3] = [
            (|pass| [pass.min(2), 1], Some(1)),
            (|pass| [1, pass.min(2)], Some(1)),
            (|pass| [pass, 1], None),
        ];
        for (place, expected) in cases {
            let mut pass = 0;
            let compare = || {
                pass += 1;
                let [partition, node] = place(pass);
                let name = format!("eu partition {partition}");
                let mut comparison = Comparison::default();
                comparison.differences.push(format!("{name}: node {node} differs"));
                comparison.placement.insert(name, BTreeSet::from([node]));
                std::future::ready(anyhow::Ok(comparison))
            };
            let found = compare_until_stable(compare).await.ok();
            assert_eq!(found.map(|it| it.differences.len()), expected);
        }
    }

    #[test]
    fn a_global_table_is_not_compared_with_an_unrelated_table_of_its_name() {
        let regions: [Region; 3] = ["a", "b", "c"].map(|name| {
            serde_json::from_value(json!({"name": name, "endpoints": [], "nodes": []})).unwrap()
        });
        // The table in `a` is unrelated, and `c` does not list `b` yet.
        let listed = [None, Some("c"), None];
        let holders = Vec::from_iter(regions.iter().zip(listed).map(|(region, listed)| Holder {
            region,
            replicas: listed.into_iter().map(str::to_owned).collect(),
        }));
        let compare = |contents: [u64; 3]| {
            let parts = regions.iter().zip(contents).map(|(region, content)| {
                let item = StoredItem { partition: 1, version: "1".to_owned(), content };
                let items = BTreeMap::from([("key".to_owned(), item)]);
                (Comparison::default(), Some(RegionDump { region: region.name.clone(), items }))
            });
            compare_between_regions("t", &holders, parts.collect())
        };
        let equal = compare([9, 1, 1]);
        assert_eq!(equal.differences, Vec::<String>::new());
        assert_eq!(equal.regions, ["b", "c"]);
        assert_eq!(equal.unrelated_regions, ["a"]);
        assert_eq!(compare([1, 1, 2]).differences.len(), 1);
    }
}
