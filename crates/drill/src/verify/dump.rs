//! The items of a region with their versions, as its nodes dump them.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use anyhow::Context as _;
use meridian_admin::Body;
use meridian_admin::calls::{self, Call};
use meridian_admin::types::{EntryPage, IndexEntry, ItemPage, PageQuery, VersionedItem};
use meridian_client::cluster_file::Cluster;

use crate::cluster::admin::{Admin, PartitionView};

/// What one region holds under a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredItem {
    /// The partition that holds it; partitions differ between regions.
    pub partition: u64,
    /// The version of the write that produced the item.
    pub version: String,
    /// A hash of the content, because whole tables are compared and the items may be large.
    pub(super) content: u64,
}

/// A table in one region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionDump {
    /// Name of the region.
    pub region: String,
    /// By the key's JSON.
    pub items: BTreeMap<String, StoredItem>,
}

/// Dumps every partition of a table in one region, each from its leader or else from a replica.
pub async fn dump_region(
    cluster: &Cluster,
    region: &str,
    table: &str,
    partitions: &[PartitionView],
) -> anyhow::Result<RegionDump> {
    let mut dump = RegionDump { region: region.to_owned(), items: BTreeMap::new() };
    for partition in partitions {
        let id = partition.partition;
        let reduce = |item| stored_item(&item, id);
        let items = pages(cluster, partition, |query| calls::dump(table, query), reduce).await;
        let items = items.with_context(|| format!("cannot dump table {table} in {region}"))?;
        dump.items.extend(items.into_iter().flatten());
    }
    Ok(dump)
}

/// One response of a paginated call.
pub(super) trait Page: Body {
    type Entry;

    /// The entries, and the position at which the next page starts.
    fn into_parts(self) -> (Vec<Self::Entry>, Option<String>);
}

impl Page for ItemPage {
    type Entry = VersionedItem;

    fn into_parts(self) -> (Vec<VersionedItem>, Option<String>) {
        (self.items, self.next)
    }
}

impl Page for EntryPage {
    type Entry = IndexEntry;

    fn into_parts(self) -> (Vec<IndexEntry>, Option<String>) {
        (self.entries, self.next)
    }
}

/// Reads all pages of a call for one partition, from its leader or else from a replica. Only what `reduce` returns
/// for each entry is kept, because a partition can hold gigabytes.
pub(super) async fn pages<P: Page, T>(
    cluster: &Cluster,
    partition: &PartitionView,
    call: impl Fn(&PageQuery) -> Call<P>,
    reduce: impl Fn(P::Entry) -> T,
) -> anyhow::Result<Vec<T>> {
    let mut last = anyhow::anyhow!("partition {} has no replica", partition.partition);
    // The leader of a strong table may be in another region.
    let leader = partition.leader.iter().filter(|node| partition.replicas.contains(node));
    for node in leader.chain(&partition.replicas) {
        let admin = Admin::of_node(cluster, *node)?;
        match pages_of(&admin, partition.partition, &call, &reduce).await {
            Ok(found) => return Ok(found),
            Err(error) => last = error,
        }
    }
    Err(last)
}

pub(super) async fn pages_of<P: Page, T>(
    admin: &Admin,
    partition: u64,
    call: impl Fn(&PageQuery) -> Call<P>,
    reduce: impl Fn(P::Entry) -> T,
) -> anyhow::Result<Vec<T>> {
    let mut found = Vec::new();
    let mut query = PageQuery { partition, after: None };
    loop {
        let (listed, next) = admin.send(&call(&query)).await?.into_parts();
        found.extend(listed.into_iter().map(&reduce));
        if next.is_none() || next == query.after {
            return Ok(found);
        }
        query.after = next;
    }
}

/// Converts an entry of a dump. Returns `None` for a tombstone.
fn stored_item(entry: &VersionedItem, partition: u64) -> Option<(String, StoredItem)> {
    entry.item.as_object().filter(|attributes| !attributes.is_empty())?;
    let item =
        StoredItem { partition, version: entry.version.clone(), content: content_hash(entry) };
    Some((entry.key.to_string(), item))
}

pub(super) fn content_hash(entry: &VersionedItem) -> u64 {
    let mut hasher = DefaultHasher::new();
    entry.item.to_string().hash(&mut hasher);
    hasher.finish()
}

/// The numbers of a version, which has the form `MILLISECONDS:COUNTER@REGION`.
fn version_order(version: &str) -> Vec<u64> {
    version.split([':', '@', '.']).map(|number| number.parse().unwrap_or(0)).collect()
}

/// What differs between two regions, key by key.
pub(super) fn differences(first: &RegionDump, other: &RegionDump) -> Vec<String> {
    let mut found = Vec::new();
    for (key, item) in &first.items {
        match other.items.get(key) {
            None => found.push(format!(
                "key {key}: {} has version {}, {} has nothing",
                first.region, item.version, other.region
            )),
            Some(theirs) if theirs.version != item.version => {
                let mut sides = [(&first.region, &item.version), (&other.region, &theirs.version)];
                sides.sort_by_key(|side| version_order(side.1));
                let [(behind, version), (ahead, _)] = sides;
                // The newer version is omitted, so that further writes do not hide a region that receives none.
                found.push(format!(
                    "key {key}: {behind} has version {version}, {ahead} has a newer one"
                ));
            }
            Some(theirs) if theirs.content != item.content => found.push(format!(
                "key {key}: {} and {} have the same version {} with different content",
                first.region, other.region, item.version
            )),
            Some(_) => {}
        }
    }
    for (key, item) in other.items.iter().filter(|(key, _)| !first.items.contains_key(*key)) {
        found.push(format!(
            "key {key}: {} has version {}, {} has nothing",
            other.region, item.version, first.region
        ));
    }
    found
}

/// Describes what `region` holds under each key where `other` has something else.
pub(super) fn suspected_stalls(region: &RegionDump, other: &RegionDump) -> Vec<String> {
    let describe = |key: &String, held: &str| {
        format!("key {key}: {} still has {held}, unlike {}", region.region, other.region)
    };
    let mut found = Vec::new();
    for (key, item) in &region.items {
        if other.items.get(key).is_none_or(|theirs| theirs.version != item.version) {
            found.push(describe(key, &format!("version {}", item.version)));
        }
    }
    let absent = other.items.keys().filter(|key| !region.items.contains_key(*key));
    found.extend(absent.map(|key| describe(key, "nothing")));
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn dump(region: &str, entries: &[VersionedItem]) -> RegionDump {
        let items = entries.iter().filter_map(|entry| stored_item(entry, 1)).collect();
        RegionDump { region: region.to_owned(), items }
    }

    fn entry(key: &str, value: &str, version: &str) -> VersionedItem {
        VersionedItem {
            key: json!({"pk": {"S": key}}),
            item: json!({"pk": {"S": key}, "v": {"S": value}}),
            version: version.to_owned(),
        }
    }

    #[test]
    fn equal_regions_do_not_differ() {
        let entries = [entry("a", "1", "5@1"), entry("b", "2", "6@2")];
        let tombstone = VersionedItem {
            key: json!({"pk": {"S": "gone"}}),
            item: json!(null),
            version: "7@1".to_owned(),
        };
        let mut with_tombstone = entries.to_vec();
        with_tombstone.push(tombstone);
        with_tombstone.push(VersionedItem {
            key: json!({"pk": {"S": "gone too"}}),
            item: json!({}),
            version: "8@1".to_owned(),
        });
        let found = differences(&dump("one", &entries), &dump("other", &with_tombstone));
        assert_eq!(found, Vec::<String>::new());
    }

    #[test]
    fn a_difference_stays_the_same_until_the_older_region_changes() {
        let compare = |one: &str, two: &str| {
            differences(
                &dump("one", &[entry("a", "1", one)]),
                &dump("two", &[entry("a", "2", two)]),
            )
        };
        assert_eq!(compare("7:10@1.0", "7:9@1.0"), compare("8:0@1.0", "7:9@1.0"));
        assert_eq!(compare("7:9@1.0", "7:10@2.0"), compare("7:9@1.0", "8:0@2.0"));
        assert_ne!(compare("8:0@1.0", "7:9@1.0"), compare("9:0@1.0", "8:0@1.0"));
    }

    #[test]
    fn writes_and_deletes_in_another_region_do_not_change_a_suspected_stall() {
        let empty = dump("stalled", &[]);
        let outdated = dump("stalled", &[entry("a", "1", "5")]);
        let written = |version: &str| dump("busy", &[entry("a", "2", version)]);
        let absent = suspected_stalls(&empty, &written("6"));
        assert_eq!(absent.len(), 1);
        assert_eq!(absent, suspected_stalls(&empty, &written("7")));
        let kept = suspected_stalls(&outdated, &written("6"));
        assert_eq!(kept.len(), 1);
        assert_eq!(kept, suspected_stalls(&outdated, &dump("busy", &[])));
        assert!(suspected_stalls(&outdated, &written("5")).is_empty());
    }

    #[test]
    fn each_kind_of_difference_is_named() {
        let first =
            dump("one", &[entry("a", "1", "5"), entry("b", "1", "5"), entry("c", "1", "5")]);
        let other =
            dump("two", &[entry("a", "1", "6"), entry("b", "2", "5"), entry("d", "1", "5")]);
        let found = differences(&first, &other);
        assert_eq!(found.len(), 4);
        assert!(found[0].contains("one has version 5, two has a newer one"));
        assert!(found[1].contains("same version 5 with different content"));
        assert!(found[2].contains("\"c\"") && found[2].contains("two has nothing"));
        assert!(found[3].contains("\"d\"") && found[3].contains("one has nothing"));
    }
}
