//! Compares a region's global indexes with its items, entry by entry.

use std::collections::BTreeMap;

use meridian_admin::calls;
use meridian_client::cluster_file::{Cluster, Region};
use serde_json::json;

use super::dump::pages;
use super::partitions::read_all;
use super::{Comparison, Work, ask, replicas};
use crate::cluster::admin::{self, PartitionView};
use meridian_client::dynamo::{Operation, Outcome};

/// Entries by key, each with the hash of what it shows.
type Entries = BTreeMap<String, String>;

/// Compares every global index of a table in one region with the items there.
pub async fn compare(
    cluster: &Cluster,
    region: &Region,
    table: &str,
    work: &Work,
) -> anyhow::Result<Comparison> {
    let mut comparison = Comparison::default();
    for index in names(region, table).await? {
        let own = admin::partitions(cluster, &region.name, table).await?;
        let wanted = entries(cluster, &own, table, &index).await?;
        let partitions =
            admin::partitions(cluster, &region.name, &format!("{table}/{index}")).await?;
        work.add(partitions.len());
        let held = entries(cluster, &partitions, table, &index).await?;
        let compared = read_all(&partitions, |partition| async move {
            replicas::compare(cluster, partition).await.inspect(|_| work.complete_one())
        });
        comparison.differences.extend(compared.await?.into_iter().flatten());
        comparison.partitions += partitions.len();
        comparison.entries += held.len();
        let place = format!("index {index} in {}", region.name);
        comparison.differences.extend(differences(&place, &wanted, &held));
    }
    Ok(comparison)
}

async fn names(region: &Region, table: &str) -> anyhow::Result<Vec<String>> {
    let Outcome::Ok(answer) =
        ask(&region.endpoints, Operation::DescribeTable, &json!({ "TableName": table })).await?
    else {
        return Ok(Vec::new());
    };
    let listed =
        ["GlobalSecondaryIndexes", "VectorIndexes"].map(|kind| answer["Table"][kind].as_array());
    let names = listed.into_iter().flatten().flatten().map(|one| one["IndexName"].as_str());
    Ok(names.flatten().map(str::to_owned).collect())
}

async fn entries(
    cluster: &Cluster,
    partitions: &[PartitionView],
    table: &str,
    index: &str,
) -> anyhow::Result<Entries> {
    let found = read_all(partitions, |partition| {
        pages(cluster, partition, move |query| calls::entries(table, index, query))
    });
    Ok(found.await?.into_iter().flatten().map(|entry| (entry.key, entry.hash)).collect())
}

fn differences(place: &str, wanted: &Entries, held: &Entries) -> Vec<String> {
    let mut found = Vec::new();
    for (key, hash) in wanted {
        match held.get(key) {
            None => found.push(format!("{place} lacks the entry {key} with content {hash}")),
            Some(other) if other != hash => {
                found.push(format!("{place} shows {other} under {key}, the item {hash}"));
            }
            Some(_) => {}
        }
    }
    let stale = held.keys().filter(|key| !wanted.contains_key(*key));
    found.extend(stale.map(|key| format!("{place} has the entry {key}, which no item has")));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(list: &[(&str, &str)]) -> Entries {
        list.iter().map(|(key, hash)| ((*key).to_owned(), (*hash).to_owned())).collect()
    }

    #[test]
    fn missing_stale_and_other_entries_are_reported() {
        let wanted = entries(&[("a", "1"), ("b", "1"), ("c", "1")]);
        assert_eq!(differences("index", &wanted, &wanted), Vec::<String>::new());
        let held = entries(&[("a", "1"), ("b", "2"), ("d", "1")]);
        let told = differences("index", &wanted, &held);
        assert_eq!(told.len(), 3, "{told:?}");
        assert!(
            told[0].contains("shows 2 under b, the item 1")
                && told[1].contains("lacks the entry c"),
            "{told:?}"
        );
        assert!(told[2].contains("entry d, which no item has"), "{told:?}");
    }
}
