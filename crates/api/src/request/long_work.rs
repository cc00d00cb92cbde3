//! Moves the parsing of large requests and the encoding of large responses off the serving threads.
//!
//! Items that wait to be encoded need a reservation. Short work needs none, because it never waits.
//!
//! Tested by `api_tests/memory.rs` of `meridian-node`.

use meridian_base::limits::is_long_work;
use meridian_model::LazyItem;
use meridian_partition::GetOutcome;
use meridian_wire::ApiError;

use crate::backend::{Backend, LongWork};
use crate::memory::items::{lazy_overhead_bytes, result_bytes};

const OVERLOADED: &str =
    "Too many large reads are in progress on this node. Send the request again later.";

/// The number and the total size of the items in a response.
#[derive(Clone, Copy)]
pub struct ResponseSize {
    pub items: usize,
    pub bytes: usize,
    /// The additional memory of the items that are decoded.
    pub overhead_bytes: usize,
}

impl ResponseSize {
    /// `bytes` is the total size of the items that were read.
    pub fn of(items: &[LazyItem], bytes: usize) -> Self {
        let mut size = ResponseSize { items: items.len(), bytes, overhead_bytes: 0 };
        if size.is_long_work() {
            size.overhead_bytes = items.iter().map(lazy_overhead_bytes).sum();
        }
        size
    }

    fn is_long_work(self) -> bool {
        self.items > 0 && is_long_work(self.items, self.bytes)
    }
}

/// Parses a request body of the given size.
pub async fn parse<T: Send>(
    backend: &dyn Backend,
    bytes: usize,
    work: impl FnOnce() -> Result<T, ApiError> + Send,
) -> Result<T, ApiError> {
    // The listener has already charged the body to its memory limit.
    if is_long_work(0, bytes) {
        Box::pin(run(backend, LongWork::Parse, work)).await
    } else {
        work()
    }
}

/// Decodes or encodes items that were read. It may fail with a throttling error, so it must not
/// follow a write.
pub async fn encode<T: Send>(
    backend: &dyn Backend,
    size: ResponseSize,
    work: impl FnOnce() -> Result<T, ApiError> + Send,
) -> Result<T, ApiError> {
    encode_as(backend, LongWork::EncodeItems, size, work).await
}

/// Like [`encode`], for a page of a Query or Scan, which yields to point requests.
pub async fn encode_page<T: Send>(
    backend: &dyn Backend,
    size: ResponseSize,
    work: impl FnOnce() -> Result<T, ApiError> + Send,
) -> Result<T, ApiError> {
    encode_as(backend, LongWork::EncodePage, size, work).await
}

/// Like [`encode`], for items whose memory the caller has reserved.
pub async fn encode_reserved<T: Send>(
    backend: &dyn Backend,
    size: ResponseSize,
    work: impl FnOnce() -> Result<T, ApiError> + Send,
) -> Result<T, ApiError> {
    if size.is_long_work() {
        Box::pin(run(backend, LongWork::EncodeItems, work)).await
    } else {
        work()
    }
}

async fn encode_as<T: Send>(
    backend: &dyn Backend,
    kind: LongWork,
    size: ResponseSize,
    work: impl FnOnce() -> Result<T, ApiError> + Send,
) -> Result<T, ApiError> {
    if !size.is_long_work() {
        return work();
    }
    let bytes = result_bytes(size.bytes, size.overhead_bytes);
    let _reservation =
        backend.request_memory().reserve_result(bytes).map_err(|_| too_many_reads_error())?;
    Box::pin(run(backend, kind, work)).await
}

pub fn size_of<'f>(found: impl IntoIterator<Item = &'f GetOutcome>) -> ResponseSize {
    let mut size = ResponseSize { items: 0, bytes: 0, overhead_bytes: 0 };
    for outcome in found {
        size.items += 1;
        size.bytes += outcome.bytes;
        size.overhead_bytes += outcome.item.as_ref().map_or(0, lazy_overhead_bytes);
    }
    size
}

fn too_many_reads_error() -> ApiError {
    ApiError::Throttling(OVERLOADED.to_owned(), Vec::new())
}

async fn run<T: Send>(
    backend: &dyn Backend,
    kind: LongWork,
    work: impl FnOnce() -> Result<T, ApiError> + Send,
) -> Result<T, ApiError> {
    let mut result = None;
    backend.run_long_work(kind, Box::new(|| result = Some(work()))).await;
    result.unwrap_or_else(|| Err(too_many_reads_error()))
}
