//! Parts of HTTP responses that every listener uses.

use crate::listener::HttpResponse;
use crate::load_shedding::Exhausted;
use bytes::Bytes;
use http::header::{ACCESS_CONTROL_REQUEST_METHOD, CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, HeaderName, Method, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Body;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

/// `x-amzn-requestid`, which every answer carries.
pub(crate) static REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// Whether a request for a health path asks for the health. HAProxy checks with OPTIONS by default, and only a CORS
/// preflight names the method that will follow.
pub(crate) fn is_health_check(method: &Method, headers: &HeaderMap) -> bool {
    match *method {
        Method::GET | Method::HEAD => true,
        Method::OPTIONS => !headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD),
        _ => false,
    }
}

/// An answer of one content type.
pub fn answer(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> HttpResponse {
    let mut response = HttpResponse::new(Full::new(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

pub(crate) fn json(status: StatusCode, value: &serde_json::Value) -> HttpResponse {
    answer(status, "application/json", value.to_string())
}

/// A plain text answer.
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

/// The body of a request: hyper's, or the complete one of a [simulation](crate::router::simulation).
pub trait RequestBody: Body<Data = Bytes, Error: Send> + Send + Unpin {}

impl<B: Body<Data = Bytes, Error: Send> + Send + Unpin> RequestBody for B {}

/// Why a request body was not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyError {
    /// Larger than the limit.
    TooLarge,
    /// Not there in time.
    Slow,
    /// The client went away in the middle of it.
    Broken,
    /// Other requests use up the memory.
    NoMemory,
}

impl From<Exhausted> for BodyError {
    fn from(_: Exhausted) -> Self {
        BodyError::NoMemory
    }
}

/// Reads a whole body of at most `bytes_max`, within `time`; `take` is asked for the memory of each part of it.
pub async fn read_body(
    body: impl RequestBody,
    bytes_max: usize,
    time: Duration,
    take: impl FnMut(usize) -> Result<(), Exhausted>,
) -> Result<Bytes, BodyError> {
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(BodyError::TooLarge);
    }
    let mut reading = pin!(collect_body(body, bytes_max, take));
    // Most bodies come with their heads, and need no timer.
    if let Poll::Ready(read) = poll_fn(|cx| Poll::Ready(reading.as_mut().poll(cx))).await {
        return read;
    }
    Box::pin(tokio::time::timeout(time, reading)).await.unwrap_or(Err(BodyError::Slow))
}

async fn collect_body(
    mut body: impl RequestBody,
    bytes_max: usize,
    mut take: impl FnMut(usize) -> Result<(), Exhausted>,
) -> Result<Bytes, BodyError> {
    let (mut first, mut all) = (Bytes::new(), Vec::new());
    while let Some(frame) = body.frame().await {
        let Ok(part) = frame.map_err(|_| BodyError::Broken)?.into_data() else { continue };
        if first.len() + all.len() + part.len() > bytes_max {
            return Err(BodyError::TooLarge);
        }
        take(part.len())?;
        if first.is_empty() && all.is_empty() {
            first = part;
            continue;
        }
        // Most bodies are one part, which need not be copied.
        all.extend_from_slice(&std::mem::take(&mut first));
        all.extend_from_slice(&part);
    }
    Ok(if all.is_empty() { first } else { all.into() })
}

/// Most bytes of a body that are read only to be forgotten.
const DISCARD_BYTES_MAX: usize = 1 << 20;
/// Timeout for that.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads a body that nobody needs, since many clients read no answer before they have sent all. False if it is long or
/// slow: then the connection has to end.
pub(crate) async fn forget_body(mut body: impl RequestBody) -> bool {
    let forgetting = async {
        let mut bytes = 0;
        while let Some(frame) = body.frame().await {
            let Ok(frame) = frame else { return false };
            bytes += frame.data_ref().map_or(0, Bytes::len);
            if bytes > DISCARD_BYTES_MAX {
                return false;
            }
        }
        true
    };
    tokio::time::timeout(DISCARD_TIMEOUT, forgetting).await.unwrap_or(false)
}

/// Letters of request ids, as AWS uses them.
const LETTERS: &[u8; 32] = b"0123456789ABCDEFGHIJKLMNOPQRSTUV";
/// Length of a request id, as AWS makes them.
const REQUEST_ID_LETTERS: usize = 52;

/// Makes request ids: 52 letters, different for every request of every process.
#[derive(Debug)]
pub(crate) struct RequestIds {
    seed: u64,
    next: AtomicU64,
}

impl RequestIds {
    /// Starts from a random seed.
    pub(crate) fn new() -> Self {
        RequestIds { seed: rand::random(), next: AtomicU64::new(rand::random()) }
    }

    pub(crate) fn next(&self) -> HeaderValue {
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
        let ids = RequestIds::new();
        let made: Vec<HeaderValue> = (0..1000).map(|_| ids.next()).collect();
        let distinct: BTreeSet<&[u8]> = made.iter().map(HeaderValue::as_bytes).collect();
        assert_eq!(distinct.len(), 1000);
        assert!(distinct.iter().all(|id| id.len() == 52 && id.iter().all(|l| LETTERS.contains(l))));
    }
}
