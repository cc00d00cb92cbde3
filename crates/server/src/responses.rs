//! Parts of HTTP responses that every listener uses.

use crate::listener::HttpResponse;
use bytes::Bytes;
use http::header::{ACCESS_CONTROL_REQUEST_METHOD, CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, HeaderName, Method, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Body;
use meridian_api::memory::MemoryExhausted;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

/// `x-amzn-requestid`, which every response carries.
pub static REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// Whether a request for a health path is a health check. HAProxy checks with OPTIONS by default, and only a CORS
/// preflight names the method that will follow.
pub fn is_health_check(method: &Method, headers: &HeaderMap) -> bool {
    match *method {
        Method::GET | Method::HEAD => true,
        Method::OPTIONS => !headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD),
        _ => false,
    }
}

/// Creates a response with the content type `kind`.
pub fn answer(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> HttpResponse {
    let mut response = HttpResponse::new(Full::new(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

pub fn json(status: StatusCode, value: &serde_json::Value) -> HttpResponse {
    answer(status, "application/json", value.to_string())
}

/// Creates a plain text response.
pub fn text(status: StatusCode, body: impl Into<Bytes>) -> HttpResponse {
    answer(status, "text/plain; charset=utf-8", body)
}

/// The response of a health check: 200, or 503 with the reason.
pub fn readiness(check: Result<(), String>) -> HttpResponse {
    match check {
        Ok(()) => text(StatusCode::OK, "ready"),
        Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

/// The body of a request: hyper's, or the complete one of a simulation.
pub trait RequestBody: Body<Data = Bytes, Error: Send> + Send + Unpin {}

impl<B: Body<Data = Bytes, Error: Send> + Send + Unpin> RequestBody for B {}

/// Why a request body was not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyError {
    /// The body exceeds the size limit.
    TooLarge,
    /// The body did not arrive in time.
    Slow,
    /// The client disconnected while sending the body.
    Broken,
    /// Other requests have exhausted the memory.
    NoMemory,
}

impl From<MemoryExhausted> for BodyError {
    fn from(_: MemoryExhausted) -> Self {
        BodyError::NoMemory
    }
}

/// Reads a whole body of at most `bytes_max`, within `time`. `take` reserves the memory for each chunk.
pub async fn read_body(
    body: impl RequestBody,
    bytes_max: usize,
    time: Duration,
    take: impl FnMut(usize) -> Result<(), MemoryExhausted>,
) -> Result<Bytes, BodyError> {
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(BodyError::TooLarge);
    }
    let mut reading = pin!(collect_body(body, bytes_max, take));
    // Most bodies arrive together with the headers, and need no timer.
    if let Poll::Ready(read) = poll_fn(|cx| Poll::Ready(reading.as_mut().poll(cx))).await {
        return read;
    }
    Box::pin(tokio::time::timeout(time, reading)).await.unwrap_or(Err(BodyError::Slow))
}

async fn collect_body(
    mut body: impl RequestBody,
    bytes_max: usize,
    mut take: impl FnMut(usize) -> Result<(), MemoryExhausted>,
) -> Result<Bytes, BodyError> {
    let mut first = Bytes::new();
    let mut all = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(part) = frame.map_err(|_| BodyError::Broken)?.into_data() else { continue };
        if first.len() + all.len() + part.len() > bytes_max {
            return Err(BodyError::TooLarge);
        }
        if take(part.len()).is_err() {
            let remaining_max = bytes_max - (first.len() + all.len() + part.len());
            drop((first, all, part));
            // Otherwise the client would see a broken connection instead of the throttle.
            Box::pin(skip_body(body, remaining_max)).await;
            return Err(BodyError::NoMemory);
        }
        if first.is_empty() && all.is_empty() {
            first = part;
            continue;
        }
        // Only a body of several chunks is copied.
        all.extend_from_slice(&std::mem::take(&mut first));
        all.extend_from_slice(&part);
    }
    Ok(if all.is_empty() { first } else { all.into() })
}

/// The maximum size of a body that is read only to be discarded.
const DISCARD_BYTES_MAX: usize = 1 << 20;
/// The timeout for discarding a body.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads and discards a body, because many clients read no response until they have sent the whole request. Returns
/// false if the body is too long or too slow, in which case the connection must be closed.
pub(crate) async fn discard_body(body: impl RequestBody) -> bool {
    tokio::time::timeout(DISCARD_TIMEOUT, skip_body(body, DISCARD_BYTES_MAX)).await.unwrap_or(false)
}

/// Returns whether the body has ended within `bytes_max`.
async fn skip_body(mut body: impl RequestBody, bytes_max: usize) -> bool {
    let mut bytes = 0;
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return false };
        bytes += frame.data_ref().map_or(0, Bytes::len);
        if bytes > bytes_max {
            return false;
        }
    }
    true
}

/// The alphabet of AWS's request ids.
const LETTERS: &[u8; 32] = b"0123456789ABCDEFGHIJKLMNOPQRSTUV";
/// The length of AWS's request ids.
const REQUEST_ID_LETTERS: usize = 52;

/// Generates request ids of 52 characters, which differ between all requests and processes.
#[derive(Debug)]
pub struct RequestIds {
    seed: u64,
    next: AtomicU64,
}

impl Default for RequestIds {
    /// Starts from a random seed.
    fn default() -> Self {
        RequestIds { seed: rand::random(), next: AtomicU64::new(rand::random()) }
    }
}

impl RequestIds {
    pub fn next(&self) -> HeaderValue {
        let mut state = self.seed ^ self.next.fetch_add(1, Ordering::Relaxed).rotate_left(32);
        let mut id = [0u8; REQUEST_ID_LETTERS];
        for block in id.chunks_mut(12) {
            let mut bits = split_mix(&mut state);
            for letter in block {
                *letter = LETTERS[(bits & 31) as usize];
                bits >>= 5;
            }
        }
        HeaderValue::from_bytes(&id).expect("every letter is printable ASCII")
    }
}

/// SplitMix64 (Steele et al., 2014): spreads a counter over 64 bits.
fn split_mix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn request_ids_look_like_those_of_aws_and_differ() {
        let ids = RequestIds::default();
        let made: Vec<HeaderValue> = (0..1000).map(|_| ids.next()).collect();
        let distinct: BTreeSet<&[u8]> = made.iter().map(HeaderValue::as_bytes).collect();
        assert_eq!(distinct.len(), 1000);
        assert!(distinct.iter().all(|id| id.len() == 52 && id.iter().all(|l| LETTERS.contains(l))));
    }
}
