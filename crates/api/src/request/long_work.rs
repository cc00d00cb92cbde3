//! Moves the parsing of large requests and the encoding of large responses off the serving threads.

use meridian_base::limits::is_long_work;
use meridian_partition::GetOutcome;
use meridian_wire::ApiError;

use crate::backend::{Backend, LongWork};

const OVERLOADED: &str =
    "Too many large reads are in progress on this node. Send the request again later.";

/// The number and the total size of the items in a response.
#[derive(Clone, Copy)]
pub struct ResponseSize {
    pub items: usize,
    pub bytes: usize,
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

async fn encode_as<T: Send>(
    backend: &dyn Backend,
    kind: fn(usize) -> LongWork,
    size: ResponseSize,
    work: impl FnOnce() -> Result<T, ApiError> + Send,
) -> Result<T, ApiError> {
    if size.items > 0 && is_long_work(size.items, size.bytes) {
        Box::pin(run(backend, kind(size.bytes), work)).await
    } else {
        work()
    }
}

pub fn size_of<'f>(found: impl IntoIterator<Item = &'f GetOutcome>) -> ResponseSize {
    let mut size = ResponseSize { items: 0, bytes: 0 };
    for outcome in found {
        size.items += 1;
        size.bytes += outcome.bytes;
    }
    size
}

async fn run<T: Send>(
    backend: &dyn Backend,
    kind: LongWork,
    work: impl FnOnce() -> Result<T, ApiError> + Send,
) -> Result<T, ApiError> {
    let mut result = None;
    backend.run_long_work(kind, Box::new(|| result = Some(work()))).await;
    result.unwrap_or_else(|| Err(ApiError::Throttling(OVERLOADED.to_owned(), Vec::new())))
}
