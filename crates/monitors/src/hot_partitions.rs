//! Measures the request rates of partitions for the planner, and reports which tables have a hot one.
//!
//! A metric per partition would produce thousands of series, so only this node's few busiest
//! partitions are reported, labelled by table.

use meridian_base::{PartitionId, TableId};
use meridian_replica::context::NodeContext;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The number of busiest partitions that are reported.
const REPORTED_MAX: usize = 5;
/// Polling interval.
const INTERVAL: Duration = Duration::from_secs(5);

/// The table of each partition, and the number of its requests since it was opened.
type RequestCounts = BTreeMap<PartitionId, (TableId, u64)>;

/// Runs until the node stops.
pub async fn watch(node: Arc<NodeContext>) {
    let mut before = RequestCounts::new();
    let mut since = rt::now();
    let mut reported = BTreeSet::new();
    let mut led_before = BTreeMap::new();
    loop {
        rt::sleep(INTERVAL).await;
        let hosted = node.hosting.partitions();
        let uses = hosted
            .iter()
            .map(|it| (it.spec.partition, (it.spec.table, it.uses.load(Ordering::Relaxed))));
        let uses: RequestCounts = uses.collect();
        let seconds = since.elapsed().as_secs_f64();
        since = rt::now();
        let hot = hottest_tables(&before, &uses, seconds);
        let led = hosted.iter().filter_map(|it| Some((it.spec.partition, it.group.leader_term()?)));
        let led: BTreeMap<PartitionId, u64> = led.collect();
        let led_throughout = led.iter().filter(|(id, term)| led_before.get(*id) == Some(*term));
        let rate = |id| (requests_between(&before, &uses, id) as f64 / seconds).round() as u64;
        node.request_rates.replace(led_throughout.map(|(id, _)| (*id, rate(*id))).collect());
        before = uses;
        led_before = led;
        let named = hot.into_iter().map(|(table, rate)| (node.table_name(table), rate));
        let named: BTreeMap<String, f64> = named.collect();
        reported.extend(named.keys().cloned());
        reported.retain(|table| node.catalog().table(table).is_some());
        for table in &reported {
            let rate = named.get(table).copied().unwrap_or(0.0);
            let labels = [("table", table.clone())];
            metrics::gauge!("meridian_hot_partition_requests_per_second", &labels).set(rate);
        }
    }
}

/// The requests that a partition had between two polls.
fn requests_between(before: &RequestCounts, now: &RequestCounts, partition: PartitionId) -> u64 {
    let [before, now] = [before, now].map(|uses| uses.get(&partition).map_or(0, |(_, uses)| *uses));
    // The counter restarts at 0 if the partition slept between the polls.
    now.checked_sub(before).unwrap_or(now)
}

/// The requests per second of the busiest partitions. Only the busiest partition of each table is included.
fn hottest_tables(
    before: &RequestCounts,
    now: &RequestCounts,
    seconds: f64,
) -> BTreeMap<TableId, f64> {
    let requests = now.iter().map(|(id, (table, _))| (requests_between(before, now, *id), *table));
    let mut requests: Vec<(u64, TableId)> = requests.filter(|(count, _)| *count > 0).collect();
    requests.sort_unstable_by(|left, right| right.cmp(left));
    let mut hot = BTreeMap::new();
    for (count, table) in requests.into_iter().take(REPORTED_MAX) {
        hot.entry(table).or_insert(count as f64 / seconds);
    }
    hot
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_partitions_are_shown_by_their_tables() {
        let uses = |counts: &[u64]| -> RequestCounts {
            let numbered = (16..).zip(counts);
            numbered.map(|(id, uses)| (PartitionId(id), (TableId(id / 4), *uses))).collect()
        };
        let before = uses(&[100, 100, 100, 100, 900, 5]);
        let now = uses(&[110, 300, 100, 100, 40, 5, 7, 7, 1, 1, 2, 3]);
        // The partition with 900 requests slept in between.
        let expected = BTreeMap::from([(TableId(4), 100.0), (TableId(5), 20.0)]);
        assert_eq!(hottest_tables(&before, &now, 2.0), expected);
        assert_eq!(hottest_tables(&now, &now, 2.0), BTreeMap::new());
    }
}
