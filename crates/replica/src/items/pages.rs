//! Assembles Query and Scan pages from as many partitions as their limits allow.

use crate::items::{Items, Rerouting};
use crate::messages::items::{ItemAnswer, ItemRequest};
use crate::refused::ItemError;
use meridian_base::{TableId, boxed};
use meridian_control::region::PartitionRecord;
use meridian_model::KeyRange;
use meridian_partition::{Page, PageRequest};
use std::ops::Bound;
use std::sync::Arc;

/// The keys that a request touches.
fn range_of(request: &PageRequest) -> KeyRange {
    let start = match &request.start {
        Bound::Included(key) | Bound::Excluded(key) => key.clone(),
        Bound::Unbounded => Vec::new(),
    };
    let end = match &request.end {
        // The smallest key after an included one.
        Bound::Included(key) => Some([key.as_slice(), &[0]].concat()),
        Bound::Excluded(key) => Some(key.clone()),
        Bound::Unbounded => None,
    };
    KeyRange { start, end }
}

/// The part of a request that lies in a partition's range.
pub(super) fn within(request: &PageRequest, range: &KeyRange) -> PageRequest {
    let (asked, mut part) = (range_of(request), request.clone());
    if asked.start < range.start {
        part.start = Bound::Included(range.start.clone());
    }
    if let Some(end) =
        range.end.as_ref().filter(|end| asked.end.as_ref().is_none_or(|asked| asked > *end))
    {
        part.end = Bound::Excluded(end.clone());
    }
    part
}

impl Items {
    /// Reads a page; it goes on in the next partition until a limit ends it.
    #[boxed]
    pub async fn page(
        &self,
        table: TableId,
        mut request: PageRequest,
        strong: bool,
    ) -> Result<Page, ItemError> {
        let (mut page, mut rerouting) = (Page::default(), Rerouting::default());
        let mut unread = range_of(&request);
        let mut partitions = self.reading_order(table, &unread, request.reverse)?;
        while let Some(partition) = partitions.pop() {
            let part = match self.part(&partition, &request, strong).await {
                Err(ItemError::Moved) => {
                    rerouting.wait().await?;
                    partitions = self.reading_order(table, &unread, request.reverse)?;
                    continue;
                }
                part => part?,
            };
            match (request.reverse, &partition.range) {
                (true, read) => unread.end = Some(read.start.clone()),
                (false, read) => unread.start = read.end.clone().unwrap_or_default(),
            }
            page.scanned += part.scanned;
            page.count += part.count;
            page.bytes += part.bytes;
            page.fetched += part.fetched;
            page.items.extend(part.items);
            page.resume = part.resume;
            if page.resume.is_some() {
                return Ok(page);
            }
            request.limit = request.limit.map(|limit| limit.saturating_sub(part.scanned));
            request.bytes_max = request.bytes_max.saturating_sub(part.bytes);
            debug_assert!(
                request.limit != Some(0) && request.bytes_max > 0,
                "else it had a resume"
            );
        }
        Ok(page)
    }

    /// The partitions of a range, with the one to be read first at the end.
    fn reading_order(
        &self,
        table: TableId,
        range: &KeyRange,
        reverse: bool,
    ) -> Result<Vec<Arc<PartitionRecord>>, ItemError> {
        let mut found = self.route_range(table, range);
        if found.is_empty() && self.catalog().table_by_id(table).is_none() {
            return Err(ItemError::NoTable);
        }
        if !reverse {
            found.reverse();
        }
        Ok(found)
    }

    async fn part(
        &self,
        partition: &Arc<PartitionRecord>,
        request: &PageRequest,
        strong: bool,
    ) -> Result<Page, ItemError> {
        let wanted = ItemRequest::Page(Box::new(request.clone()), strong);
        let answer = if strong {
            self.at_partition(partition.table, partition.id, &wanted).await?
        } else {
            self.anywhere(Arc::clone(partition), &wanted).await?
        };
        match answer {
            ItemAnswer::Page(page) => Ok(page),
            other => Err(other.unexpected()),
        }
    }
}
