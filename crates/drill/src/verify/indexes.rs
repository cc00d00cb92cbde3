//! Compares a region's global indexes with its items, entry by entry.

use std::collections::BTreeMap;

use meridian_admin::calls;
use meridian_client::cluster_file::{Cluster, Region};
use serde_json::json;

use super::dump::pages;
use super::partitions::read_all;
use super::{Comparison, PartitionProgress, call_any_endpoint, replicas};
use crate::cluster::admin::{self, PartitionView};
use meridian_client::dynamo::{Operation, Outcome};

/// The hash of each index entry's projected attributes, by key.
type Entries = BTreeMap<String, String>;

/// Compares every global index of a table in one region with the items there.
pub async fn compare(
    cluster: &Cluster,
    region: &Region,
    table: &str,
    work: &PartitionProgress,
) -> anyhow::Result<Comparison> {
    let mut comparison = Comparison::default();
    for index in names(region, table).await? {
        let own = admin::partitions(cluster, &region.name, table).await?;
        let expected = entries(cluster, &own, table, &index).await?;
        let partitions =
            admin::partitions(cluster, &region.name, &format!("{table}/{index}")).await?;
        work.add(partitions.len());
        let actual = entries(cluster, &partitions, table, &index).await?;
        let compared = read_all(&partitions, |partition| async move {
            replicas::compare(cluster, partition).await.inspect(|_| work.complete_one())
        });
        for part in compared.await? {
            comparison.add(part);
        }
        comparison.partitions += partitions.len();
        comparison.entries += actual.len();
        let subject = format!("index {index} in {}", region.name);
        comparison.differences.extend(differences(&subject, &expected, &actual));
        comparison.suspected_stalls.extend(suspected_stalls(&subject, &expected, &actual));
    }
    Ok(comparison)
}

async fn names(region: &Region, table: &str) -> anyhow::Result<Vec<String>> {
    let body = json!({ "TableName": table });
    let response = match call_any_endpoint(&region.endpoints, Operation::DescribeTable, &body)
        .await?
    {
        Outcome::Ok(response) => response,
        Outcome::NotSent(error) | Outcome::Unknown(error) | Outcome::Failed { code: error, .. } => {
            anyhow::bail!("region {} does not list the indexes of {table}: {error}", region.name)
        }
    };
    let listed =
        ["GlobalSecondaryIndexes", "VectorIndexes"].map(|kind| response["Table"][kind].as_array());
    let names = listed.into_iter().flatten().flatten().map(|index| index["IndexName"].as_str());
    Ok(names.flatten().map(str::to_owned).collect())
}

async fn entries(
    cluster: &Cluster,
    partitions: &[PartitionView],
    table: &str,
    index: &str,
) -> anyhow::Result<Entries> {
    let found = read_all(partitions, |partition| {
        pages(
            cluster,
            partition,
            move |query| calls::entries(table, index, query),
            std::convert::identity,
        )
    });
    Ok(found.await?.into_iter().flatten().map(|entry| (entry.key, entry.hash)).collect())
}

fn differences(subject: &str, expected: &Entries, actual: &Entries) -> Vec<String> {
    let mut found = Vec::new();
    for (key, hash) in expected {
        match actual.get(key) {
            None => found.push(format!("{subject} lacks the entry {key} with content {hash}")),
            Some(other) if other != hash => {
                found.push(format!("{subject} shows {other} under {key}, the item {hash}"));
            }
            Some(_) => {}
        }
    }
    let stale = actual.keys().filter(|key| !expected.contains_key(*key));
    found.extend(stale.map(|key| format!("{subject} has the entry {key}, which no item has")));
    found
}

/// Describes what the index holds under each key where the item has something else.
fn suspected_stalls(subject: &str, expected: &Entries, actual: &Entries) -> Vec<String> {
    let differing = expected.iter().filter(|(key, hash)| actual.get(*key) != Some(*hash));
    let descriptions = differing.map(|(key, _)| {
        let held = actual.get(key).map_or("nothing", String::as_str);
        format!("{subject} still shows {held} under {key}, unlike the item")
    });
    descriptions.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_region_that_does_not_respond_is_not_taken_for_one_without_indexes() {
        let region = serde_json::from_value(json!({"name": "r", "endpoints": [], "nodes": []}));
        assert!(names(&region.unwrap(), "t").await.is_err());
    }

    fn entries(list: &[(&str, &str)]) -> Entries {
        list.iter().map(|(key, hash)| ((*key).to_owned(), (*hash).to_owned())).collect()
    }

    #[test]
    fn writes_to_an_item_do_not_change_a_suspected_stall_of_its_index() {
        let actual = entries(&[("a", "1"), ("c", "1")]);
        let suspected = |hash: &str| {
            suspected_stalls("index", &entries(&[("a", hash), ("b", hash), ("c", "1")]), &actual)
        };
        assert_eq!(suspected("2").len(), 2);
        assert_eq!(suspected("2"), suspected("3"));
    }

    #[test]
    fn missing_stale_and_other_entries_are_reported() {
        let expected = entries(&[("a", "1"), ("b", "1"), ("c", "1")]);
        assert_eq!(differences("index", &expected, &expected), Vec::<String>::new());
        let actual = entries(&[("a", "1"), ("b", "2"), ("d", "1")]);
        let told = differences("index", &expected, &actual);
        assert_eq!(told.len(), 3, "{told:?}");
        assert!(
            told[0].contains("shows 2 under b, the item 1")
                && told[1].contains("lacks the entry c"),
            "{told:?}"
        );
        assert!(told[2].contains("entry d, which no item has"), "{told:?}");
    }
}
