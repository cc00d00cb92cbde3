//! Lists the entries of a global index, both as derived from the items and as stored in the index.

use crate::admin::inspect::broken;
use crate::indexes::{self, copy_page};
use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{EntryPage, IndexEntry};
use meridian_base::{PartitionId, hex};
use meridian_model::GlobalIndex;
use meridian_partition::read;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;

/// Entries of one page.
const PAGE: usize = 500;

/// A page of entries: for a partition of the table those that its items are to have, for a
/// partition of the index those that it holds. Each has the hash of what it shows.
pub(crate) async fn index_entries(
    node: &Node,
    (table, index): (&str, &str),
    partition: u64,
    after: Option<&str>,
) -> Result<EntryPage, AdminError> {
    let missing = |what: String| AdminError::NotFound(format!("there is no {what}"));
    let catalog = node.catalog();
    let record = catalog.table(table).ok_or_else(|| AdminError::no_table(table))?;
    let index = record.index(index).ok_or_else(|| missing(format!("index {index}")))?;
    let id = PartitionId(partition);
    let hosted = node.hosting.wake(id).await;
    let hosted = hosted.ok_or_else(|| missing(format!("replica of {partition} on this node")))?;
    let bad =
        || AdminError::Invalid("`after` must be the `next` value of the previous page".into());
    let after = after.map(|text| hex::decode(text).ok_or_else(bad)).transpose()?;
    let (entries, next) = if record.partitions.contains(&id) {
        rt::long_work::run(|| wanted(&hosted, &index.definition.index, after)).await?
    } else if hosted.spec.table == index.id {
        rt::long_work::run(|| held(&hosted, after)).await?
    } else {
        return Err(missing(format!("partition {partition} of the table or the index")));
    };
    super::inspect::ensure_unsealed(&hosted)?;
    let entries = entries.into_iter().map(|(key, hash)| IndexEntry {
        key: hex::encode(&key),
        hash: format!("{:016x}", hash.unwrap_or_default()),
    });
    let next = next.map(|key| hex::encode(&key));
    Ok(EntryPage { partition, entries: entries.collect(), next })
}

type Page = (Vec<(Vec<u8>, Option<u64>)>, Option<Vec<u8>>);

fn wanted(
    hosted: &HostedPartition,
    index: &GlobalIndex,
    after: Option<Vec<u8>>,
) -> Result<Page, AdminError> {
    let view = hosted.engine.view().map_err(broken)?;
    let (entries, next) =
        copy_page(view.as_ref(), &hosted.spec, index, after, indexes::PAGE).map_err(broken)?;
    Ok((entries.into_iter().map(|one| (one.key.clone(), one.hash())).collect(), next))
}

fn held(hosted: &HostedPartition, after: Option<Vec<u8>>) -> Result<Page, AdminError> {
    let view = hosted.engine.view().map_err(broken)?;
    let found = read::digests(view.as_ref(), &hosted.spec, false, after.as_deref(), PAGE);
    let found = found.map_err(broken)?;
    let next = found.last().filter(|_| found.len() == PAGE).map(|last| last.key.clone());
    Ok((found.into_iter().map(|one| (one.key, one.hash)).collect(), next))
}
