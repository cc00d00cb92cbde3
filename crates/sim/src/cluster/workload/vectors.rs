//! Searches the vector index that [`ITEMS`] has in some seeds. The property is `indexes`.

use super::client::{Client, Failure};
use super::tables::{ITEMS, VECTOR_INDEX, key_of, value_of};
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const TOP_K: usize = 20;

/// Searches under faults, which also keeps the caches of the nodes in use.
pub async fn read(mut client: Client) {
    while client.think(500).await {
        let Ok(found) = search_newest(&mut client).await else { continue };
        if found.iter().map(key_of).collect::<BTreeSet<_>>().len() < found.len() {
            client
                .world
                .journal
                .violation("indexes", format!("a search returns duplicates: {found:?}"));
        }
    }
}

/// Compares a search with the items of the table.
pub async fn check(client: &mut Client, items: &[Value]) -> Result<(), String> {
    let found =
        search_newest(client).await.map_err(|failure| format!("a search fails: {failure:?}"))?;
    let found: Vec<_> = found.iter().map(value_of).collect();
    let mut expected: Vec<_> =
        items.iter().filter(|it| it.get("e").is_some()).map(value_of).collect();
    expected.sort_by(|a, b| b.cmp(a));
    expected.truncate(TOP_K);
    if found == expected {
        Ok(())
    } else {
        Err(format!("a search returns {found:?}, not {expected:?}"))
    }
}

/// The items with the greatest values, which a stale cache would lack.
async fn search_newest(client: &mut Client) -> Result<Vec<Value>, Failure> {
    let body = json!({"TableName": ITEMS, "IndexName": VECTOR_INDEX, "SearchVector": [{"N": "1"}], "TopK": TOP_K});
    let response = client.send(Operation::SearchVectors, &body).await?;
    Ok(response["SearchResults"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|it| it["Item"].clone())
        .collect())
}
