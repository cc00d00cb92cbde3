//! Downloads an object or a range of it, and resumes after an interruption.
//!
//! Tested by `store/tests.rs`.

use super::retry::{Attempts, Retry};
use super::{Store, StoreError, reserve_transfer, with_stall_timeout};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use meridian_base::boxed;
use meridian_runtime as rt;
use object_store::path::Path;
use object_store::{Error, GetOptions, GetRange, GetResult, GetResultPayload, ObjectMeta};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Bytes of one read from a file, which is enough for most objects. The library's own stream switches threads for
/// every 8 KiB.
const FILE_READ_BYTES: u64 = 8 * 1024 * 1024;
/// Most bytes that are allocated in advance, based on the length in a response header.
const PREALLOCATED_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// What to download.
pub struct DownloadRequest {
    /// None for the whole object.
    pub range: Option<Range<u64>>,
    /// The download fails with `Precondition` if the object has another ETag.
    pub e_tag: Option<String>,
    /// Bytes that are reserved before the request is sent. A larger response waits for its turn after the
    /// headers.
    pub expected_bytes: u64,
    pub retry: Retry,
}

/// A download, complete when [`Store::get`] returns it.
pub struct Download {
    pub meta: ObjectMeta,
    pub bytes: Vec<u8>,
    /// The part of the object that has not arrived yet.
    missing: Range<u64>,
}

impl Download {
    /// An object that arrives in one piece is not copied.
    fn append(&mut self, piece: Bytes) {
        self.missing.start += piece.len() as u64;
        if self.bytes.is_empty() {
            if self.missing.is_empty() {
                self.bytes = piece.into();
                return;
            }
            let rest = (self.missing.end - self.missing.start).min(PREALLOCATED_BYTES_MAX);
            self.bytes.reserve(piece.len() + to_usize(rest));
        }
        self.bytes.extend_from_slice(&piece);
    }
}

impl Store {
    /// Returns none if the object does not exist.
    #[boxed]
    pub async fn get(
        &self,
        path: &Path,
        wanted: DownloadRequest,
    ) -> Result<Option<Download>, StoreError> {
        let mut attempts = Attempts::new(wanted.retry);
        let mut download = None;
        let mut furthest = 0;
        loop {
            let is_resumed = download.is_some();
            let error = match self.attempt_get(path, &wanted, &mut download).await {
                Ok(()) => return Ok(download),
                Err(StoreError::Failed(Error::NotFound { .. })) => return Ok(None),
                // The object was overwritten.
                Err(StoreError::Failed(Error::Precondition { .. })) if is_resumed => {
                    download = None;
                    continue;
                }
                Err(error) => error,
            };
            if let Some(partial) = &download {
                if partial.missing.is_empty() {
                    return Ok(download);
                }
                if partial.bytes.len() > furthest {
                    (attempts, furthest) = (Attempts::new(wanted.retry), partial.bytes.len());
                }
            }
            // Without an ETag the rest could come from another version.
            download = download.filter(|partial| partial.meta.e_tag.is_some());
            attempts.back_off(path, error).await?;
        }
    }

    /// Starts a download, or continues the one that is given.
    async fn attempt_get(
        &self,
        path: &Path,
        wanted: &DownloadRequest,
        download: &mut Option<Download>,
    ) -> Result<(), StoreError> {
        let (range, if_match, expected_bytes) = match download {
            Some(Download { meta, missing, .. }) => {
                (Some(missing.clone()), meta.e_tag.clone(), missing.end - missing.start)
            }
            None => (wanted.range.clone(), wanted.e_tag.clone(), wanted.expected_bytes),
        };
        let range = range.map(GetRange::Bounded);
        let options = GetOptions { range, if_match, ..GetOptions::default() };
        let budget = &self.traffic.downloads;
        let timeout = self.traffic.stall_timeout;
        let mut permit = reserve_transfer(budget, expected_bytes).await;
        let response = with_stall_timeout(timeout, self.inner.get_opts(path, options)).await?;
        let size = response.range.end.saturating_sub(response.range.start);
        if size > expected_bytes {
            // Release the permit first: two downloads that each waited for more of the budget while holding some of it
            // could deadlock.
            drop(permit);
            permit = reserve_transfer(budget, size).await;
        } else if let Some(permit) = &mut permit {
            drop(permit.split(permit.num_permits().saturating_sub(to_usize(size))));
        }
        if download.as_ref().is_some_and(|partial| partial.meta.e_tag != response.meta.e_tag) {
            let source = "the store ignored If-Match".into();
            return Err(Error::Precondition { path: path.to_string(), source }.into());
        }
        let download = download.get_or_insert_with(|| Download {
            meta: response.meta.clone(),
            bytes: Vec::new(),
            missing: response.range.clone(),
        });
        let mut body = body(response);
        while let Some(bytes) = with_stall_timeout(timeout, body.try_next()).await? {
            download.append(bytes);
        }
        drop(permit);
        if download.missing.is_empty() {
            return Ok(());
        }
        Err(Error::Generic { store: "download", source: "the response ended early".into() }.into())
    }
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn body(response: GetResult) -> BoxStream<'static, object_store::Result<Bytes>> {
    let file = match response.payload {
        GetResultPayload::Stream(stream) => return stream,
        GetResultPayload::File(file, _) => Arc::new(file),
    };
    let end = response.range.end;
    let read = move |offset: u64| {
        let file = Arc::clone(&file);
        rt::blocking(move || {
            let mut bytes = vec![0; to_usize(FILE_READ_BYTES.min(end - offset))];
            match file.read_exact_at(&mut bytes, offset) {
                Ok(()) => Ok(Bytes::from(bytes)),
                Err(error) => {
                    Err(Error::Generic { store: "LocalFileSystem", source: error.into() })
                }
            }
        })
    };
    stream::iter(response.range.step_by(to_usize(FILE_READ_BYTES))).then(read).boxed()
}
