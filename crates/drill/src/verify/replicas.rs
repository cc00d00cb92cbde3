//! Compares the replicas of one partition by digest at an equal applied index, or key by key if
//! they never reach an equal one. Each node also compares its local indexes with its items, entry
//! by entry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::try_join_all;
use meridian_admin::calls;
use meridian_admin::types::{self, DigestQuery, IndexDifference};
use meridian_client::cluster_file::Cluster;

use super::dump::pages_of;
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
) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for attempt in 1..=ATTEMPTS {
        let digests = digests(cluster, partition).await?;
        match verdict(&digests) {
            Verdict::Equal => return Ok(Vec::new()),
            Verdict::Different(what) => found = vec![what],
            Verdict::NotComparable(what) => found = vec![what],
            Verdict::Moving => found.clear(),
        }
        tokio::time::sleep(BACKOFF_STEP * attempt).await;
    }
    if found.is_empty() {
        found = by_key(cluster, partition).await?;
    }
    let name = format!("{} partition {}", partition.region, partition.partition);
    Ok(found.into_iter().map(|what| format!("{name}: {what}")).collect())
}

type Digests = BTreeMap<u64, Result<Digest, String>>;

/// Requests all digests at once, which makes it likely that the replicas are at the same log index.
async fn digests(cluster: &Cluster, partition: &PartitionView) -> anyhow::Result<Digests> {
    let requests = partition.replicas.iter().map(|node| async move {
        let admin = Admin::of_node(cluster, *node)?;
        let query = DigestQuery { partition: Some(partition.partition) };
        let call = match partition.table.split_once('/') {
            Some((table, index)) => calls::index_digest(table, index, &query),
            None => calls::digest(&partition.table, &query),
        };
        let digest = match admin.send(&call).await {
            Ok(answer) => select(&answer, partition.partition).map_err(|error| error.to_string()),
            Err(error) => Err(format!("{error:#}")),
        };
        anyhow::Ok((*node, digest))
    });
    Ok(try_join_all(requests).await?.into_iter().collect())
}

/// What replicas hold, key by key. A change that is under way is a difference here too.
async fn by_key(cluster: &Cluster, partition: &PartitionView) -> anyhow::Result<Vec<String>> {
    let mut replicas = Vec::new();
    for node in &partition.replicas {
        replicas.push((*node, content(cluster, *node, partition).await?));
    }
    let Some(((first, theirs), others)) = replicas.split_first() else { return Ok(Vec::new()) };
    Ok(others
        .iter()
        .flat_map(|(node, ours)| differences((*first, theirs), (*node, ours)))
        .collect())
}

/// Versions, or hashes of what an index shows, by key.
type Content = BTreeMap<String, String>;

async fn content(
    cluster: &Cluster,
    node: u64,
    partition: &PartitionView,
) -> anyhow::Result<Content> {
    let admin = Admin::of_node(cluster, node)?;
    // The partitions of an index are those of a table of both names.
    let (name, id) = (&partition.table, partition.partition);
    if let Some((table, index)) = name.split_once('/') {
        let entries = pages_of(&admin, id, |query| calls::entries(table, index, query)).await?;
        return Ok(entries.into_iter().map(|one| (one.key, one.hash)).collect());
    }
    let items = pages_of(&admin, id, |query| calls::dump(name, query)).await?;
    Ok(items.into_iter().map(|one| (one.key.to_string(), one.version)).collect())
}

fn differences((first, theirs): (u64, &Content), (node, ours): (u64, &Content)) -> Vec<String> {
    let keys: BTreeSet<&String> = theirs.keys().chain(ours.keys()).collect();
    let differing = keys.into_iter().filter(|key| theirs.get(*key) != ours.get(*key));
    let text = |content: &Content, key: &String| {
        content.get(key).map_or_else(|| "nothing".to_owned(), Clone::clone)
    };
    let told = differing.map(|key| {
        let (theirs, ours) = (text(theirs, key), text(ours, key));
        format!("key {key}: node {first} has {theirs}, node {node} has {ours}")
    });
    told.collect()
}

enum Verdict {
    /// They apply changes, and stand at different ones.
    Moving,
    Equal,
    Different(String),
    NotComparable(String),
}

fn verdict(digests: &Digests) -> Verdict {
    let mut known: BTreeMap<u64, &Digest> = BTreeMap::new();
    for (node, digest) in digests {
        match digest {
            Ok(digest) => known.insert(*node, digest),
            Err(error) => return Verdict::NotComparable(format!("node {node}: {error}")),
        };
    }
    let Some((first, theirs)) = known.first_key_value() else {
        return Verdict::NotComparable("no replica is known".to_owned());
    };
    for (node, digest) in &known {
        if !digest.indexes.is_empty() {
            return Verdict::Different(format!("node {node}: {}", digest.indexes.join(", ")));
        }
        if digest.applied != theirs.applied {
            return Verdict::Moving;
        }
        if digest != theirs {
            return Verdict::Different(format!(
                "at applied index {} node {first} has {} items with hash {}, node {node} {} with {}",
                digest.applied, theirs.items, theirs.hash, digest.items, digest.hash
            ));
        }
    }
    Verdict::Equal
}

/// The digest of one partition among those of a node.
fn select(digests: &[types::Digest], partition: u64) -> anyhow::Result<Digest> {
    let one = digests.iter().find(|one| one.partition == partition);
    let one = one.context("the node holds no such replica")?;
    Ok(Digest {
        applied: one.applied,
        hash: one.hash.clone(),
        items: one.items,
        indexes: one.index_differences.iter().map(index_difference).collect(),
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
        assert!(matches!(verdict(&equal), Verdict::Equal));
        let different = Digests::from([(1, digest(5, "a")), (2, digest(5, "b"))]);
        assert!(matches!(verdict(&different), Verdict::Different(_)));
        let behind = Digests::from([(1, digest(5, "a")), (2, digest(6, "b"))]);
        assert!(matches!(verdict(&behind), Verdict::Moving));
        let silent = Digests::from([(1, digest(5, "a")), (2, Err("refused".to_owned()))]);
        assert!(matches!(verdict(&silent), Verdict::NotComparable(_)));
        assert!(matches!(verdict(&Digests::new()), Verdict::NotComparable(_)));
    }

    #[test]
    fn replicas_that_move_are_compared_key_by_key() {
        let content = |list: &[(&str, &str)]| -> Content {
            list.iter().map(|(key, shown)| ((*key).to_owned(), (*shown).to_owned())).collect()
        };
        let one = content(&[("a", "1"), ("b", "1")]);
        assert_eq!(differences((1, &one), (2, &one)), Vec::<String>::new());
        let found = differences((1, &one), (2, &content(&[("a", "2"), ("c", "1")])));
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
            Digests::from([(1, Ok(select(&[types::Digest::default(), odd], 3).unwrap()))]);
        let Verdict::Different(what) = verdict(&digests) else { panic!("an index differs") };
        assert!(what.contains("index by-size lacks 2 entries and has 1"), "{what}");
        assert!(select(&[], 3).is_err());
    }
}
