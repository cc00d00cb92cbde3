//! A shared memory limit for all requests in progress.
//!
//! A body is charged as it arrives, and then by the multiple that its request needs. The response
//! is charged until it is sent. A response is never rejected for lack of memory, because its
//! request has already been executed; later requests are rejected instead.
//!
//! # Invariants
//!
//! - An eighth is reserved for small requests, so that large ones cannot starve them.
//! - Bodies of unauthenticated requests use at most half, and those from one address at most a
//!   quarter, not counting that eighth.
//!
//! Tested below and by `http/tests.rs`.

use crate::process;
use bytes::Bytes;
use metrics::{Counter, counter};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Least memory that a node works with: seven eighths of it are enough for the largest request beside others.
pub const REQUEST_MEMORY_BYTES_MIN: usize = 64 << 20;
/// Most memory that a process gives them if nobody says how much.
const UNASKED_BYTES_MAX: usize = 2 << 30;
/// A request is small up to this size, bytes.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// How often the body of a request is in memory while it is carried out: as text, as values, in the log.
const COPIES: usize = 3;
/// The memory of one decoded attribute value, whose JSON object may be 11 bytes. Maps and sets need the most.
const VALUE_BYTES: usize = 256;

/// What all requests of a process may use; clones share it.
#[derive(Clone)]
pub struct RequestMemory(Arc<Shared>);

struct Shared {
    bytes_max: usize,
    used: Mutex<Used>,
    refused: Counter,
}

#[derive(Default)]
struct Used {
    all: usize,
    /// Memory used by bodies of unauthenticated requests, in total and per address.
    unauthenticated: usize,
    by_address: BTreeMap<IpAddr, usize>,
}

/// There is no memory for a request now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exhausted;

/// What fits the machine, bytes: an eighth of its memory.
pub fn fitting() -> usize {
    let eighth = usize::try_from(process::memory_bytes() / 8).unwrap_or(usize::MAX);
    eighth.clamp(REQUEST_MEMORY_BYTES_MIN, UNASKED_BYTES_MAX)
}

impl RequestMemory {
    pub fn new(bytes_max: usize) -> Self {
        let refused = counter!("meridian_requests_without_memory_total");
        RequestMemory(Arc::new(Shared { bytes_max, used: Mutex::default(), refused }))
    }

    /// Begins a request without any memory; `unauthenticated_from` is where it comes from while nobody has proven who sent it.
    pub(crate) fn begin(&self, unauthenticated_from: Option<IpAddr>) -> Share {
        Share { memory: self.clone(), bytes: 0, unauthenticated_from }
    }

    /// Counts an answer until the last copy of it is dropped.
    pub(crate) fn answer(&self, body: Bytes) -> Bytes {
        self.used().all += body.len();
        Share { memory: self.clone(), bytes: body.len(), unauthenticated_from: None }.held_by(body)
    }

    fn used(&self) -> MutexGuard<'_, Used> {
        self.0.used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What one request uses; dropping it gives it back.
pub(crate) struct Share {
    memory: RequestMemory,
    bytes: usize,
    unauthenticated_from: Option<IpAddr>,
}

impl Share {
    /// Takes more for its body, if there is so much for a request like this one.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), Exhausted> {
        self.take(bytes, self.bytes + bytes <= SMALL_BYTES_MAX)
    }

    fn take(&mut self, bytes: usize, is_small: bool) -> Result<(), Exhausted> {
        let eighth = self.memory.0.bytes_max / 8;
        let spare = if is_small { eighth } else { 0 };
        let mut used = self.memory.used();
        let mut fits = used.all + bytes <= 7 * eighth + spare;
        if let Some(address) = self.unauthenticated_from {
            let own = used.by_address.get(&address).copied().unwrap_or_default();
            fits &= own + bytes <= 2 * eighth + spare;
            fits &= used.unauthenticated + bytes <= 4 * eighth + spare;
        }
        if !fits {
            self.memory.0.refused.increment(1);
            return Err(Exhausted);
        }
        used.all += bytes;
        if let Some(address) = self.unauthenticated_from {
            used.unauthenticated += bytes;
            *used.by_address.entry(address).or_default() += bytes;
        }
        self.bytes += bytes;
        Ok(())
    }

    /// Takes what it needs to carry out a request that was received whole, from somebody who may make it.
    pub(crate) fn carry_out(&mut self, body: &[u8]) -> Result<(), Exhausted> {
        self.become_known();
        let values = memchr::memchr_iter(b'{', body).count() * VALUE_BYTES;
        // Every request must fit on an otherwise idle node.
        let values = values.min((self.memory.0.bytes_max / 4 * 3).saturating_sub(self.bytes));
        self.take(values.max(self.bytes * (COPIES - 1)), self.bytes <= SMALL_BYTES_MAX)
    }

    /// The same bytes, which keep this until the last copy of them is dropped.
    pub(crate) fn held_by(self, body: Bytes) -> Bytes {
        Bytes::from_owner(Held { body, _share: self })
    }

    fn become_known(&mut self) {
        let Some(address) = self.unauthenticated_from.take() else { return };
        let mut used = self.memory.used();
        used.unauthenticated -= self.bytes;
        if let Some(own) = used.by_address.get_mut(&address) {
            *own -= self.bytes;
            if *own == 0 {
                used.by_address.remove(&address);
            }
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.become_known();
        self.memory.used().all -= self.bytes;
    }
}

struct Held {
    body: Bytes,
    _share: Share,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: usize = 1 << 20;

    #[test]
    fn large_requests_leave_some_to_small_ones() {
        let memory = RequestMemory::new(64 * MB);
        let mut large = memory.begin(None);
        large.grow(16 * MB).unwrap();
        large.carry_out(b"").unwrap();
        let mut other = memory.begin(None);
        assert_eq!(other.grow(9 * MB), Err(Exhausted));
        assert_eq!(other.grow(8 * MB), Ok(()));
        assert_eq!(memory.begin(None).grow(MB), Err(Exhausted));
        let mut small = memory.begin(None);
        assert_eq!(small.grow(SMALL_BYTES_MAX).and_then(|()| small.carry_out(b"")), Ok(()));
        drop((large, small));
        assert_eq!(other.grow(MB), Ok(()));
        drop(other);
        assert_eq!(memory.used().all, 0);
    }

    #[test]
    fn a_body_of_many_small_values_is_charged_for_their_decoded_size() {
        let memory = RequestMemory::new(64 * MB);
        let admit = |body: &str| {
            let mut share = memory.begin(None);
            share.grow(body.len()).and_then(|()| share.carry_out(body.as_bytes())).map(|()| share)
        };
        let nested = r#"{"M":{"a":{"N":"1"}}},"#.repeat(100_000);
        let first = admit(&nested).unwrap();
        assert!(admit(&nested).is_err() && admit(&"x".repeat(nested.len())).is_ok());
        drop(first);
        assert!(admit(&nested.repeat(7)).is_ok());
    }

    #[test]
    fn an_answer_counts_until_it_is_sent_and_is_never_refused() {
        let memory = RequestMemory::new(64 * MB);
        let answer = memory.answer(Bytes::from(vec![7; 65 * MB]));
        let rest = answer.slice(MB..2 * MB);
        drop(answer);
        assert_eq!(memory.begin(None).grow(1), Err(Exhausted));
        assert_eq!(rest[0], 7);
        drop(rest);
        assert_eq!(memory.begin(None).grow(1), Ok(()));
    }

    #[test]
    fn unauthenticated_requests_have_a_total_quota_and_one_per_address() {
        let memory = RequestMemory::new(64 * MB);
        let from = |host: u8| memory.begin(Some(IpAddr::from([192, 0, 2, host])));
        let mut shares = Vec::new();
        for host in [1, 1, 2, 2] {
            let mut share = from(host);
            assert_eq!(share.grow(8 * MB), Ok(()));
            shares.push(share);
        }
        assert_eq!(from(1).grow(MB), Err(Exhausted));
        assert_eq!(from(3).grow(MB), Err(Exhausted), "unauthenticated requests share half");
        assert_eq!(from(1).grow(1000), Ok(()), "small ones have their own part");
        assert_eq!(memory.begin(None).grow(MB), Ok(()));
        // Once authenticated, a request no longer counts against the unauthenticated quota.
        shares[0].become_known();
        assert_eq!(from(1).grow(MB), Ok(()));
        drop(shares);
        let used = memory.used();
        assert_eq!((used.all, used.unauthenticated, used.by_address.len()), (0, 0, 0));
    }
}
