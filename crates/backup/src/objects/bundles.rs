//! Writes and reads the bundles among the objects of [`Subject::REGION`].
//!
//! # Invariants
//!
//! - A name is never used for two contents. A node's own sequence numbers are even, and those of the bundles that a
//!   sweep stores as successors are odd.
//! - A bundle that is missing or damaged reads as empty, so that the archive ends earlier or has a reported gap.
//!
//! Tested by `cluster_tests/backup/bundles.rs`.
//!
//! [`Subject::REGION`]: meridian_archive::Subject::REGION

use super::{ObjectError, Objects, log_damage, separate_damage};
use crate::bundles::cache::Bundle;
use crate::bundles::queue::{SealedSegment, fingerprint};
use crate::store::{DownloadRequest, Retry};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_archive::{
    BundleIndex, BundledSegment, ObjectName, SleepingWatermarks, bundle_head, bundle_index_range,
};
use meridian_base::NodeId;
use object_store::PutMode;
use std::ops::Range;
use std::sync::Arc;

/// The first request for a bundle reads up to this much, which is all of most bundles.
const START_BYTES_MAX: u64 = 64 * 1024;
const INDEXES_AT_ONCE: usize = 64;
/// How many of a node's newest bundles are tried for its watermarks.
const NEWEST_TRIED_MAX: usize = 16;

/// Where a bundled segment is.
#[derive(Clone)]
pub struct LocatedSegment {
    pub segment: BundledSegment,
    pub(super) offset: u64,
    pub(super) bundle: Arc<Bundle>,
}

fn slice(bytes: &Bytes, range: &Range<u64>) -> Option<Bytes> {
    let range = usize::try_from(range.start).ok()?..usize::try_from(range.end).ok()?;
    (range.end <= bytes.len()).then(|| bytes.slice(range))
}

impl Objects {
    /// The names and sizes of the bundles of one node or of all, in order.
    pub(crate) async fn bundle_names(
        &self,
        of: Option<NodeId>,
    ) -> Result<Vec<(ObjectName, u64)>, ObjectError> {
        let folder = of.map_or("bundles".to_owned(), |node| format!("bundles/{}", node.0));
        self.list_sizes(&folder, None).await
    }

    /// Returns the fingerprint of the stored bytes.
    pub(crate) async fn put_bundle(
        &self,
        name: ObjectName,
        watermarks: SleepingWatermarks,
        segments: &[SealedSegment],
    ) -> Result<u64, ObjectError> {
        let index =
            BundleIndex { watermarks, segments: segments.iter().map(|one| one.0).collect() };
        let mut bytes = bundle_head(&self.seal(&name, index.encode()).await?);
        let bundle = Bundle::new(name, &index.segments, bytes.len() as u64, Bytes::new());
        segments.iter().for_each(|(_, sealed)| bytes.extend_from_slice(sealed));
        let fingerprint = fingerprint(&bytes);
        self.store.put(&self.path(&name), bytes, PutMode::Overwrite, Retry::Once).await?;
        self.workspace.bundles.insert(&self.prefix(), bundle);
        Ok(fingerprint)
    }

    /// Stores a bundle that follows this one, with its watermarks but without its segments.
    pub(crate) async fn put_successor_bundle(&self, name: ObjectName) -> Result<(), ObjectError> {
        let ObjectName::Bundle { node, sequence } = name else { return Ok(()) };
        let watermarks = self.newest_watermarks(&self.bundle_names(Some(node)).await?).await?;
        let successor = ObjectName::Bundle { node, sequence: sequence | 1 };
        self.put_bundle(successor, watermarks, &[]).await.map(drop)
    }

    /// The watermarks in a node's newest readable bundle.
    pub(crate) async fn newest_watermarks(
        &self,
        names: &[(ObjectName, u64)],
    ) -> Result<SleepingWatermarks, ObjectError> {
        for (name, bytes) in names.iter().rev().take(NEWEST_TRIED_MAX) {
            if let Some((watermarks, _)) = self.read_bundle(*name, *bytes).await? {
                return Ok(watermarks);
            }
        }
        Ok(SleepingWatermarks::default())
    }

    /// The indexes of bundles, in the given order.
    pub(crate) async fn bundles(
        &self,
        names: &[(ObjectName, u64)],
    ) -> Result<Vec<Arc<Bundle>>, ObjectError> {
        let cache = &self.workspace.bundles;
        let prefix = &self.prefix();
        let _loading = cache.loading.lock().await;
        let read = stream::iter(names.to_vec()).map(|(name, bytes)| async move {
            if let Some(cached) = cache.get(prefix, name) {
                return Ok(cached);
            }
            Ok(match self.read_bundle(name, bytes).await? {
                Some((_, bundle)) => cache.insert(prefix, bundle),
                None => Arc::new(Bundle::new(name, &[], 0, Bytes::new())),
            })
        });
        read.buffered(INDEXES_AT_ONCE).boxed().try_collect().await
    }

    async fn read_bundle(
        &self,
        name: ObjectName,
        bytes: u64,
    ) -> Result<Option<(SleepingWatermarks, Bundle)>, ObjectError> {
        let object = self.name_of(&name);
        let start = 0..bytes.min(START_BYTES_MAX);
        let read = async {
            let Some(start) = self.range_of(name, &Bytes::new(), start).await? else {
                return Ok(None);
            };
            let range = bundle_index_range(&object, &start)?;
            let range = range.start..range.end.min(bytes);
            let Some(sealed) = self.range_of(name, &start, range.clone()).await? else {
                return Ok(None);
            };
            let index = BundleIndex::decode(&object, &self.open(&name, sealed.into()).await?)?;
            Ok(Some((index.watermarks, Bundle::new(name, &index.segments, range.end, start))))
        };
        Ok(separate_damage(read.await)?.inspect_err(log_damage).ok().flatten())
    }

    /// A part of an object, which is downloaded unless it lies within `start`.
    async fn range_of(
        &self,
        name: ObjectName,
        start: &Bytes,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, ObjectError> {
        if let Some(known) = slice(start, &range) {
            return Ok(Some(known));
        }
        let expected_bytes = range.end.saturating_sub(range.start);
        let wanted =
            DownloadRequest { range: Some(range), e_tag: None, expected_bytes, retry: Retry::Once };
        Ok(self.store.get(&self.path(&name), wanted).await?.map(|download| download.bytes.into()))
    }

    /// The plain content of a segment of this table that is in a bundle.
    pub(crate) async fn bundled_segment(
        &self,
        located: &LocatedSegment,
    ) -> Result<Vec<u8>, ObjectError> {
        let LocatedSegment { segment, offset, bundle } = located;
        let region = self.region_objects();
        let range = *offset..offset.saturating_add(segment.bytes);
        // A deleted bundle is not damage: the partition has its own segment by now, which the next plan uses.
        let deleted = || object_store::Error::NotFound {
            path: region.name_of(&bundle.name),
            source: "the bundle was deleted while it was being read".into(),
        };
        let read = async {
            let sealed = region.range_of(bundle.name, &bundle.start, range).await?;
            self.open(&segment.name(), sealed.ok_or_else(deleted)?.into()).await
        };
        read.await.inspect_err(|_| self.workspace.bundles.remove(&region.prefix(), bundle.name))
    }
}
