//! Compares the replicas of one partition by digest at an equal applied index, and key by key if
//! no such digests are equal. Each node also compares its local indexes with its items, entry
//! by entry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::try_join_all;
use meridian_admin::calls;
use meridian_admin::types::{self, DigestQuery, IndexDifference, PageQuery, VersionedItem};
use meridian_client::cluster_file::Cluster;

use super::Comparison;
use super::dump::{content_hash, pages_of};
use crate::cluster::admin::{Admin, PartitionView};

/// Attempts to catch all replicas at the same applied index.
const ATTEMPTS: u32 = 10;
/// The backoff grows by this with each attempt. Replicas that have just woken agree within a few milliseconds.
const BACKOFF_STEP: Duration = Duration::from_millis(20);

/// The digest of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Digest {
    applied: u64,
    hash: String,
    items: u64,
    /// How local indexes differ from the items.
    indexes: Vec<String>,
}

/// What differs between the replicas of a partition.
pub(super) async fn compare(
    cluster: &Cluster,
    partition: &PartitionView,
) -> anyhow::Result<Comparison> {
    let name = format!("{} partition {}", partition.region, partition.partition);
    let mut comparison = Comparison::default();
    comparison.placement.insert(name.clone(), partition.replicas.iter().copied().collect());
    let mut difference = None;
    let mut obstacle = None;
    for attempt in 1..=ATTEMPTS {
        let digests = digests(cluster, partition).await?;
        obstacle = None;
        match compare_digests(&digests) {
            DigestComparison::Equal => return Ok(comparison),
            DigestComparison::Different(description) => difference = Some(description),
            DigestComparison::NotComparable(description) => obstacle = Some(description),
            DigestComparison::Applying => {}
        }
        tokio::time::sleep(BACKOFF_STEP * attempt).await;
    }
    let mut found = Vec::from_iter(difference);
    match obstacle {
        Some(description) => {
            comparison.uncompared.insert(name.clone(), description);
        }
        // Under load, only some passes find an equal applied index, but all of them find the same keys.
        None => found.extend(compare_by_key(cluster, partition).await?),
    }
    comparison.differences.extend(found.iter().map(|description| format!("{name}: {description}")));
    Ok(comparison)
}

type Digests = BTreeMap<u64, Result<Digest, String>>;

/// Requests all digests concurrently, which makes it likely that the replicas are at the same log index.
async fn digests(cluster: &Cluster, partition: &PartitionView) -> anyhow::Result<Digests> {
    let requests = partition.replicas.iter().map(|node| async move {
        let admin = Admin::of_node(cluster, *node)?;
        let query = DigestQuery { partition: Some(partition.partition) };
        let call = match partition.table.split_once('/') {
            Some((table, index)) => calls::index_digest(table, index, &query),
            None => calls::digest(&partition.table, &query),
        };
        let digest = match admin.send(&call).await {
            Ok(response) => {
                find_digest(&response, partition.partition).map_err(|error| error.to_string())
            }
            Err(error) => Err(format!("{error:#}")),
        };
        anyhow::Ok((*node, digest))
    });
    Ok(try_join_all(requests).await?.into_iter().collect())
}

/// Compares the replicas key by key. A change in flight also appears as a difference.
async fn compare_by_key(
    cluster: &Cluster,
    partition: &PartitionView,
) -> anyhow::Result<Vec<String>> {
    let mut replicas = Vec::new();
    for node in &partition.replicas {
        replicas.push((*node, content(cluster, *node, partition).await?));
    }
    let Some(((first, reference), others)) = replicas.split_first() else { return Ok(Vec::new()) };
    Ok(others
        .iter()
        .flat_map(|(node, compared)| differences(*first, reference, *node, compared))
        .collect())
}

/// The version and the hash of each item, or the hash of each index entry, by key.
type Content = BTreeMap<String, String>;

async fn content(
    cluster: &Cluster,
    node: u64,
    partition: &PartitionView,
) -> anyhow::Result<Content> {
    let admin = Admin::of_node(cluster, node)?;
    // An index is stored as a table named TABLE/INDEX.
    let name = &partition.table;
    let id = partition.partition;
    if let Some((table, index)) = name.split_once('/') {
        let call = |query: &PageQuery| calls::entries(table, index, query);
        let entries = pages_of(&admin, id, call, |entry| (entry.key, entry.hash)).await?;
        return Ok(entries.into_iter().collect());
    }
    let call = |query: &PageQuery| calls::dump(name, query);
    let summarize = |item: VersionedItem| {
        let state = format!("{} with content {:016x}", item.version, content_hash(&item));
        (item.key.to_string(), state)
    };
    let items = pages_of(&admin, id, call, summarize).await?;
    Ok(items.into_iter().collect())
}

fn differences(first: u64, reference: &Content, node: u64, compared: &Content) -> Vec<String> {
    let keys: BTreeSet<&String> = reference.keys().chain(compared.keys()).collect();
    let differing = keys.into_iter().filter(|key| reference.get(*key) != compared.get(*key));
    let text = |content: &Content, key: &String| {
        content.get(key).map_or_else(|| "nothing".to_owned(), Clone::clone)
    };
    let descriptions = differing.map(|key| {
        let reference = text(reference, key);
        let compared = text(compared, key);
        format!("key {key}: node {first} has {reference}, node {node} has {compared}")
    });
    descriptions.collect()
}

enum DigestComparison {
    /// The replicas are still applying changes, and are at different log indexes.
    Applying,
    Equal,
    Different(String),
    /// A replica's digest is unavailable, for the given reason.
    NotComparable(String),
}

fn compare_digests(digests: &Digests) -> DigestComparison {
    let mut known: BTreeMap<u64, &Digest> = BTreeMap::new();
    for (node, digest) in digests {
        match digest {
            Ok(digest) => known.insert(*node, digest),
            Err(error) => return DigestComparison::NotComparable(format!("node {node}: {error}")),
        };
    }
    let Some((first, reference)) = known.first_key_value() else {
        return DigestComparison::NotComparable("no replica is known".to_owned());
    };
    for (node, digest) in &known {
        if !digest.indexes.is_empty() {
            return DigestComparison::Different(format!(
                "node {node}: {}",
                digest.indexes.join(", ")
            ));
        }
        if digest.applied != reference.applied {
            return DigestComparison::Applying;
        }
        if digest != reference {
            // Every write changes the index and the hashes, and a description that changes does not count.
            return DigestComparison::Different(format!(
                "nodes {first} and {node} have different data at the same applied index"
            ));
        }
    }
    DigestComparison::Equal
}

/// The digest of one partition among those of a node.
fn find_digest(digests: &[types::Digest], partition: u64) -> anyhow::Result<Digest> {
    let digest = digests.iter().find(|digest| digest.partition == partition);
    let digest = digest.context("the node holds no such replica")?;
    Ok(Digest {
        applied: digest.applied,
        hash: digest.hash.clone(),
        items: digest.items,
        indexes: digest.index_differences.iter().map(index_difference).collect(),
    })
}

fn index_difference(IndexDifference { index, missing, stale }: &IndexDifference) -> String {
    format!("index {index} lacks {missing} entries and has {stale} that no item has")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(applied: u64, hash: &str) -> Result<Digest, String> {
        Ok(Digest { applied, hash: hash.to_owned(), items: 1, indexes: Vec::new() })
    }

    #[test]
    fn replicas_are_compared_at_one_index_only() {
        let equal = Digests::from([(1, digest(5, "a")), (2, digest(5, "a"))]);
        assert!(matches!(compare_digests(&equal), DigestComparison::Equal));
        let different = Digests::from([(1, digest(5, "a")), (2, digest(5, "b"))]);
        assert!(matches!(compare_digests(&different), DigestComparison::Different(_)));
        let behind = Digests::from([(1, digest(5, "a")), (2, digest(6, "b"))]);
        assert!(matches!(compare_digests(&behind), DigestComparison::Applying));
        let silent = Digests::from([(1, digest(5, "a")), (2, Err("refused".to_owned()))]);
        assert!(matches!(compare_digests(&silent), DigestComparison::NotComparable(_)));
        assert!(matches!(compare_digests(&Digests::new()), DigestComparison::NotComparable(_)));
    }

    #[test]
    fn writes_do_not_change_the_description_of_different_replicas() {
        let describe = |applied, one: &str, other: &str| {
            let digests = Digests::from([(1, digest(applied, one)), (2, digest(applied, other))]);
            let DigestComparison::Different(description) = compare_digests(&digests) else {
                panic!("the replicas differ")
            };
            description
        };
        assert_eq!(describe(5, "a", "b"), describe(6, "c", "d"));
    }

    #[test]
    fn replicas_that_move_are_compared_key_by_key() {
        let content = |list: &[(&str, &str)]| -> Content {
            list.iter().map(|(key, shown)| ((*key).to_owned(), (*shown).to_owned())).collect()
        };
        let digest = content(&[("a", "1"), ("b", "1")]);
        assert_eq!(differences(1, &digest, 2, &digest), Vec::<String>::new());
        let found = differences(1, &digest, 2, &content(&[("a", "2"), ("c", "1")]));
        let expected = [
            "key a: node 1 has 1, node 2 has 2",
            "key b: node 1 has 1, node 2 has nothing",
            "key c: node 1 has nothing, node 2 has 1",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn a_local_index_that_differs_from_its_items_is_reported() {
        let index_differences =
            vec![IndexDifference { index: "by-size".into(), missing: 2, stale: 1 }];
        let odd = types::Digest { partition: 3, index_differences, ..Default::default() };
        let digests =
            Digests::from([(1, Ok(find_digest(&[types::Digest::default(), odd], 3).unwrap()))]);
        let DigestComparison::Different(description) = compare_digests(&digests) else {
            panic!("an index differs")
        };
        assert!(description.contains("index by-size lacks 2 entries and has 1"), "{description}");
        assert!(find_digest(&[], 3).is_err());
    }
}
