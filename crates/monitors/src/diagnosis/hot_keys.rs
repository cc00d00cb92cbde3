//! The most accessed and the most throttled keys of the tables and indexes that have Contributor Insights enabled.
//!
//! # Invariants
//!
//! - Keys are user data. They exist only in memory, are reported for at most a minute, and are never logged.
//! - For a table without Contributor Insights, the only cost is checking that setting.
//!
//! Tested below, and by `tests/operations/node/test_diagnosis.py`.

use super::window::Window;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{HotKey, HotKeys};
use meridian_base::TableId;
use meridian_control::region::{IndexRecord, InsightsMode, TableRecord};
use meridian_model::global_index::partition_key_of;
use meridian_model::{Key, KeyAttribute, partition_prefix, prefix_end};
use meridian_partition::PageRequest;
use meridian_replica::context::NodeContext;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard};

/// The maximum number of keys that one summary counts.
const COUNTERS_MAX: usize = 256;
/// The maximum number of keys that a node reports for each ranking.
const REPORTED_MAX: usize = 32;

/// A Misra-Gries summary. Each count is too low by at most the total divided by [`COUNTERS_MAX`].
#[derive(Default)]
struct Summary(BTreeMap<Vec<u8>, u64>);

impl Summary {
    fn count(&mut self, key: &[u8]) {
        if let Some(count) = self.0.get_mut(key) {
            *count += 1;
        } else if self.0.len() < COUNTERS_MAX {
            self.0.insert(key.to_vec(), 1);
        } else {
            self.0.retain(|_, count| {
                *count -= 1;
                *count > 0
            });
        }
    }
}

/// Indexed by whether a summary counts whole keys instead of partition keys, and then by whether it counts throttling.
type Summaries = [[Summary; 2]; 2];

/// The keys of one access to a table or index.
pub struct Access {
    subject_id: TableId,
    mode: InsightsMode,
    partition_key: Vec<u8>,
    /// `None` for a Query, and for a table without a sort key.
    whole_key: Option<Vec<u8>>,
}

/// The id, the mode and the attributes of the partition key, if Contributor Insights is enabled.
fn insights_subject<'t>(
    table: &'t TableRecord,
    index: Option<&'t IndexRecord>,
) -> Option<(TableId, InsightsMode, &'t [KeyAttribute])> {
    Some(match index {
        None => (
            table.id,
            table.own.insights?.mode?,
            std::slice::from_ref(&table.definition.key.partition),
        ),
        Some(index) => {
            let mode = table.own.index_insights.get(index.name())?.mode?;
            (index.id, mode, &index.definition.index.keys.partition)
        }
    })
}

impl Access {
    pub fn of_item(table: &TableRecord, key: &Key) -> Option<Access> {
        let (subject_id, mode, _) = insights_subject(table, None)?;
        let whole_key = key.sort.is_some().then(|| key.encode().into_bytes());
        Some(Access {
            subject_id,
            mode,
            partition_key: partition_prefix(&key.partition),
            whole_key,
        })
    }

    /// `None` for a Scan, which has no key.
    pub fn of_page(
        table: &TableRecord,
        index: Option<&IndexRecord>,
        page: &PageRequest,
    ) -> Option<Access> {
        let (subject_id, mode, attributes) = insights_subject(table, index)?;
        let (Bound::Included(start) | Bound::Excluded(start)) = &page.start else { return None };
        let (Bound::Included(end) | Bound::Excluded(end)) = &page.end else { return None };
        let prefix = start.get(..partition_key_of(attributes, start)?.1)?;
        (*end <= prefix_end(prefix)?).then(|| Access {
            subject_id,
            mode,
            partition_key: prefix.to_vec(),
            whole_key: None,
        })
    }
}

#[derive(Default)]
pub struct KeyCounts(Mutex<Window<BTreeMap<TableId, Summaries>>>);

impl KeyCounts {
    fn window(&self) -> MutexGuard<'_, Window<BTreeMap<TableId, Summaries>>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    pub fn record(&self, access: &Access, is_throttled: bool) {
        let mut window = self.window();
        let summaries = window.current().entry(access.subject_id).or_default();
        let keys = [Some(&access.partition_key), access.whole_key.as_ref()];
        for ([accessed, throttled], key) in summaries.iter_mut().zip(keys) {
            let Some(key) = key else { continue };
            if access.mode == InsightsMode::AccessedAndThrottledKeys {
                accessed.count(key);
            }
            if is_throttled {
                throttled.count(key);
            }
        }
    }

    pub fn list(
        &self,
        node: &NodeContext,
        name: &str,
        index: Option<&str>,
    ) -> Result<HotKeys, AdminError> {
        let catalog = node.catalog();
        let table = catalog.table(name).ok_or_else(|| AdminError::table_not_found(name))?;
        let no_index =
            |index| AdminError::NotFound(format!("table {name} has no global index {index}"));
        let index =
            index.map(|index| table.index(index).ok_or_else(|| no_index(index))).transpose()?;
        let (id, _, attributes) = insights_subject(table, index).ok_or_else(|| {
            AdminError::Refused(format!(
                "keys are counted only with Contributor Insights; enable it for {name} with UpdateContributorInsights"
            ))
        })?;
        let mut totals: BTreeMap<(usize, Vec<u8>), [u64; 2]> = BTreeMap::new();
        let mut window = self.window();
        let (periods, window_ms) = window.read();
        for (is_whole, summaries) in
            periods.filter_map(|it| it.get(&id)).flat_map(|it| it.iter().enumerate())
        {
            for (ranking, Summary(counts)) in summaries.iter().enumerate() {
                for (key, count) in counts {
                    totals.entry((is_whole, key.clone())).or_default()[ranking] += count;
                }
            }
        }
        drop(window);
        let mut rest = Vec::from_iter(totals);
        let mut reported = Vec::new();
        for ranking in 0..2 {
            rest.sort_by_key(|(_, counts)| Reverse(counts[ranking]));
            let counted =
                rest.iter().take(REPORTED_MAX).filter(|(_, counts)| counts[ranking] > 0).count();
            reported.extend(rest.drain(..counted));
        }
        let keys = reported.into_iter().filter_map(|((is_whole, key), [accesses, throttled])| {
            let key = match is_whole {
                0 => NodeContext::item_json(&partition_key_of(attributes, &key)?.0),
                _ => node.key_json(id, &key),
            };
            Some(HotKey { key, accesses, throttled })
        });
        Ok(HotKeys { region: node.options.region.clone(), window_ms, keys: keys.collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_is_found_among_many_others_in_bounded_memory() {
        let mut summary = Summary::default();
        for n in 0..100_000u32 {
            summary.count(&if n % 100 == 0 { u32::MAX } else { n }.to_be_bytes());
        }
        assert!(summary.0.len() <= COUNTERS_MAX);
        assert!((600..=1_000).contains(&summary.0[&u32::MAX.to_be_bytes()[..]]));
    }
}
