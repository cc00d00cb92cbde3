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

use bytes::Bytes;
use meridian_config::REQUEST_MEMORY_BYTES_MIN;
use meridian_runtime::os;
use metrics::{Counter, counter};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The upper bound of the default memory limit.
const DEFAULT_BYTES_MAX: usize = 2 << 30;
/// A request up to this size counts as small.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// The number of copies of a request's body in memory during execution: as text, as values, and in the log.
const COPIES: usize = 3;
/// The memory of one decoded attribute value, whose JSON object may be 11 bytes. Maps and sets need the most.
const VALUE_BYTES: usize = 256;

/// The memory budget of all requests of a process. Clones share it.
#[derive(Clone)]
pub struct RequestMemory(Arc<Shared>);

struct Shared {
    bytes_max: usize,
    used: Mutex<MemoryUsage>,
    refused: Counter,
}

#[derive(Default)]
struct MemoryUsage {
    all: usize,
    /// Memory used by bodies of unauthenticated requests, in total and per address.
    unauthenticated: usize,
    by_address: BTreeMap<IpAddr, usize>,
}

/// There is no memory for a request now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryExhausted;

/// The default limit in bytes: an eighth of the machine's memory, or the minimum if that is unknown.
pub fn default_limit() -> usize {
    let Some(machine_bytes) = os::memory_bytes() else { return REQUEST_MEMORY_BYTES_MIN };
    let eighth = usize::try_from(machine_bytes / 8).unwrap_or(usize::MAX);
    eighth.clamp(REQUEST_MEMORY_BYTES_MIN, DEFAULT_BYTES_MAX)
}

impl RequestMemory {
    pub fn new(bytes_max: usize) -> Self {
        let refused = counter!("meridian_requests_without_memory_total");
        RequestMemory(Arc::new(Shared { bytes_max, used: Mutex::default(), refused }))
    }

    /// Starts an empty reservation. `unauthenticated_from` is the client's address if the client has not authenticated.
    pub fn begin(&self, unauthenticated_from: Option<IpAddr>) -> Reservation {
        Reservation { memory: self.clone(), bytes: 0, unauthenticated_from }
    }

    /// Charges a response body until its last copy is dropped.
    pub fn charge_response(&self, body: Bytes) -> Bytes {
        self.used().all += body.len();
        Reservation { memory: self.clone(), bytes: body.len(), unauthenticated_from: None }
            .attach_to(body)
    }

    fn used(&self) -> MutexGuard<'_, MemoryUsage> {
        self.0.used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The memory that one request has reserved. Dropping it releases the memory.
pub struct Reservation {
    memory: RequestMemory,
    bytes: usize,
    unauthenticated_from: Option<IpAddr>,
}

impl Reservation {
    /// Reserves more memory for the body, if the limits for this kind of request allow it.
    pub fn grow(&mut self, bytes: usize) -> Result<(), MemoryExhausted> {
        self.take(bytes, self.bytes + bytes <= SMALL_BYTES_MAX)
    }

    fn take(&mut self, bytes: usize, is_small: bool) -> Result<(), MemoryExhausted> {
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
            return Err(MemoryExhausted);
        }
        used.all += bytes;
        if let Some(address) = self.unauthenticated_from {
            used.unauthenticated += bytes;
            *used.by_address.entry(address).or_default() += bytes;
        }
        self.bytes += bytes;
        Ok(())
    }

    /// Reserves the memory to execute a request that has been received completely and authenticated.
    pub(crate) fn reserve_execution(&mut self, body: &[u8]) -> Result<(), MemoryExhausted> {
        self.mark_authenticated();
        let values = memchr::memchr_iter(b'{', body).count() * VALUE_BYTES;
        // Every request must fit on an otherwise idle node.
        let values = values.min((self.memory.0.bytes_max / 4 * 3).saturating_sub(self.bytes));
        self.take(values.max(self.bytes * (COPIES - 1)), self.bytes <= SMALL_BYTES_MAX)
    }

    /// Returns the same bytes, which keep this reservation until their last copy is dropped.
    pub fn attach_to(self, body: Bytes) -> Bytes {
        Bytes::from_owner(ReservedBytes { body, _reservation: self })
    }

    fn mark_authenticated(&mut self) {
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

impl Drop for Reservation {
    fn drop(&mut self) {
        self.mark_authenticated();
        self.memory.used().all -= self.bytes;
    }
}

struct ReservedBytes {
    body: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedBytes {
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
        large.reserve_execution(b"").unwrap();
        let mut other = memory.begin(None);
        assert_eq!(other.grow(9 * MB), Err(MemoryExhausted));
        assert_eq!(other.grow(8 * MB), Ok(()));
        assert_eq!(memory.begin(None).grow(MB), Err(MemoryExhausted));
        let mut small = memory.begin(None);
        assert_eq!(small.grow(SMALL_BYTES_MAX).and_then(|()| small.reserve_execution(b"")), Ok(()));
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
            share
                .grow(body.len())
                .and_then(|()| share.reserve_execution(body.as_bytes()))
                .map(|()| share)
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
        let answer = memory.charge_response(Bytes::from(vec![7; 65 * MB]));
        let rest = answer.slice(MB..2 * MB);
        drop(answer);
        assert_eq!(memory.begin(None).grow(1), Err(MemoryExhausted));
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
        assert_eq!(from(1).grow(MB), Err(MemoryExhausted));
        assert_eq!(from(3).grow(MB), Err(MemoryExhausted), "unauthenticated requests share half");
        assert_eq!(from(1).grow(1000), Ok(()), "small ones have their own part");
        assert_eq!(memory.begin(None).grow(MB), Ok(()));
        // Once authenticated, a request no longer counts against the unauthenticated quota.
        shares[0].mark_authenticated();
        assert_eq!(from(1).grow(MB), Ok(()));
        drop(shares);
        let used = memory.used();
        assert_eq!((used.all, used.unauthenticated, used.by_address.len()), (0, 0, 0));
    }
}
