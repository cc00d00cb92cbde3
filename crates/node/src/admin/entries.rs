//! Lists the entries of a global index, both as derived from the items and as stored in the index.

use crate::admin::inspect::read_error;
use crate::indexes::{self, copy_page};
use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{EntryPage, IndexEntry};
use meridian_base::{PartitionId, hex};
use meridian_model::GlobalIndex;
use meridian_partition::read;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;

/// The most entries in a page.
const PAGE: usize = 500;

/// A page of index entries. For a partition of the table, they are derived from its items. For a partition of the
/// index, they are the stored entries. Each entry has the hash of its projected attributes.
pub(crate) async fn index_entries(
    node: &Node,
    table: &str,
    index: &str,
    partition: u64,
    after: Option<&str>,
) -> Result<EntryPage, AdminError> {
    let missing = |what: String| AdminError::NotFound(format!("there is no {what}"));
    let catalog = node.context.catalog();
    let record = catalog.table(table).ok_or_else(|| AdminError::table_not_found(table))?;
    let index = record.index(index).ok_or_else(|| missing(format!("index {index}")))?;
    let id = PartitionId(partition);
    let hosted = node.context.hosting.wake(id).await;
    let hosted = hosted.ok_or_else(|| missing(format!("replica of {partition} on this node")))?;
    let invalid_position =
        || AdminError::Invalid("`after` must be the `next` value of the previous page".into());
    let after = after.map(|text| hex::decode(text).ok_or_else(invalid_position)).transpose()?;
    let (entries, next) = if record.partitions.contains(&id) {
        rt::long_work::run(|| derived_entries(&hosted, &index.definition.index, after)).await?
    } else if hosted.spec.table == index.id {
        rt::long_work::run(|| stored_entries(&hosted, after)).await?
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

fn derived_entries(
    hosted: &HostedPartition,
    index: &GlobalIndex,
    after: Option<Vec<u8>>,
) -> Result<Page, AdminError> {
    let view = hosted.engine.view().map_err(read_error)?;
    let (entries, next) =
        copy_page(view.as_ref(), &hosted.spec, index, after, indexes::PAGE).map_err(read_error)?;
    Ok((entries.into_iter().map(|entry| (entry.key.clone(), entry.hash())).collect(), next))
}

fn stored_entries(hosted: &HostedPartition, after: Option<Vec<u8>>) -> Result<Page, AdminError> {
    let view = hosted.engine.view().map_err(read_error)?;
    let found = read::digests(view.as_ref(), &hosted.spec, false, after.as_deref(), PAGE);
    let found = found.map_err(read_error)?;
    let next = found.last().filter(|_| found.len() == PAGE).map(|last| last.key.clone());
    Ok((found.into_iter().map(|entry| (entry.key, entry.hash)).collect(), next))
}
