//! The memory budget that all requests of a process share.
//!
//! A body is charged as it arrives, and then by the multiple that its request needs. A read reserves memory for its
//! items before it keeps them. A response is charged until it is sent. It is never refused, because its request has
//! already been executed, so responses can overdraw the budget.
//!
//! # Invariants
//!
//! - An eighth, the *spare* part, serves only small requests for which the *common* part has no room. Responses never
//!   use it.
//! - Every request fits on an otherwise idle process.
//! - Bodies of unauthenticated requests use at most half, and those from one address at most a
//!   quarter, not counting the spare part.
//!
//! Tested below, and by `api_tests/memory.rs` of `meridian-node`.

pub mod items;

use meridian_base::limits::{ITEM_BYTES_MAX, PAGE_BYTES_MAX};
use metrics::{Counter, counter};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A request or response up to this size counts as small.
pub const SMALL_BYTES_MAX: usize = 64 << 10;
/// A result that needs at most this much, such as a batch of small items, may use half of the spare part.
const MEDIUM_BYTES_MAX: usize = 512 << 10;
/// The number of copies of a request's body in memory during execution: as text, as values, and in the log.
const COPIES: usize = 3;
/// The memory of one decoded attribute value, whose JSON object may be 11 bytes. Maps and sets need the most.
const VALUE_BYTES: usize = 256;
/// Once responses have taken this multiple of the budget, small requests are refused too.
const OVERDRAFT_FACTOR: usize = 2;
/// A page is at most this fraction of the free memory, which is about what its decoded documents need.
const PAGE_DIVISOR: usize = 16;
/// A batch reads at least this many items at once, so that small items need few round trips under pressure.
const WAVE_ITEMS_MIN: usize = 8;
/// Suffices for several large items, or for one large document.
const HEADROOM_BYTES: usize = 6 << 20;

fn refusals() -> Counter {
    counter!("meridian_requests_without_memory_total")
}

/// The memory budget of all requests of a process. Clones share it.
#[derive(Clone)]
pub struct RequestMemory(Arc<Shared>);

struct Shared {
    bytes_max: usize,
    used: Mutex<MemoryUsage>,
}

#[derive(Default)]
struct MemoryUsage {
    common: usize,
    spare: usize,
    /// Memory used by bodies of unauthenticated requests, in total and per address.
    unauthenticated: usize,
    by_address: BTreeMap<IpAddr, usize>,
}

/// There is no memory for a request now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryExhausted;

impl RequestMemory {
    pub fn new(bytes_max: usize) -> Self {
        // Prometheus detects an increase only in a series that it has already scraped.
        refusals().increment(0);
        RequestMemory(Arc::new(Shared { bytes_max, used: Mutex::default() }))
    }

    /// Starts an empty reservation. `unauthenticated_from` is the client's address if the client has not authenticated.
    pub fn begin(&self, unauthenticated_from: Option<IpAddr>) -> Reservation {
        Reservation { memory: self.clone(), bytes: 0, spare_bytes: 0, unauthenticated_from }
    }

    /// Reserves memory for a result that cannot be divided. One that exceeds the budget takes most of it.
    pub fn reserve_result(&self, bytes: usize) -> Result<Reservation, MemoryExhausted> {
        let mut reservation = self.begin(None);
        reservation.grow_result(bytes.min(self.request_bytes_max()))?;
        Ok(reservation)
    }

    /// Charges a response until the result is dropped, even if that overdraws the budget.
    pub fn charge_response<T: AsRef<[u8]>>(&self, body: T) -> Reserved<T> {
        let mut reservation = self.begin(None);
        reservation.bytes = body.as_ref().len();
        self.used().common += reservation.bytes;
        reservation.attach_to(body)
    }

    /// The size at which a page that is read now should end.
    pub fn page_bytes_max(&self) -> usize {
        (self.free_bytes() / PAGE_DIVISOR).clamp(SMALL_BYTES_MAX, PAGE_BYTES_MAX)
    }

    /// The number of items of unknown size that a batch may read at once now.
    pub fn wave_items_max(&self) -> usize {
        (self.free_bytes() / ITEM_BYTES_MAX).max(WAVE_ITEMS_MIN)
    }

    /// Whether a batch that can be shortened may take this much more, and still leaves memory for single items.
    pub fn leaves_headroom(&self, bytes: usize) -> bool {
        self.free_bytes() >= bytes + HEADROOM_BYTES
    }

    /// Whether even a small request would be refused now.
    pub fn is_exhausted(&self) -> bool {
        let used = self.used();
        let is_full = used.common + used.spare + SMALL_BYTES_MAX > self.0.bytes_max
            && used.spare + SMALL_BYTES_MAX > self.eighth();
        is_full || self.is_overdrawn(&used)
    }

    fn is_overdrawn(&self, used: &MemoryUsage) -> bool {
        used.common / OVERDRAFT_FACTOR >= self.0.bytes_max
    }

    fn free_bytes(&self) -> usize {
        (7 * self.eighth()).saturating_sub(self.used().common)
    }

    fn eighth(&self) -> usize {
        self.0.bytes_max / 8
    }

    /// The most that an estimate for one request is charged.
    fn request_bytes_max(&self) -> usize {
        6 * self.eighth()
    }

    fn used(&self) -> MutexGuard<'_, MemoryUsage> {
        self.0.used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The memory that one request has reserved. Dropping it releases the memory.
pub struct Reservation {
    memory: RequestMemory,
    bytes: usize,
    /// How much of `bytes` comes from the spare part.
    spare_bytes: usize,
    unauthenticated_from: Option<IpAddr>,
}

impl Reservation {
    /// Reserves more memory for the body, if the limits for this kind of request allow it.
    pub fn grow(&mut self, bytes: usize) -> Result<(), MemoryExhausted> {
        self.take(bytes, self.spare_max_for_body(self.bytes + bytes))
    }

    /// Reserves more memory for items that a request has read.
    pub fn grow_result(&mut self, bytes: usize) -> Result<(), MemoryExhausted> {
        let total = self.bytes + bytes;
        let spare_max = if total <= SMALL_BYTES_MAX {
            self.memory.eighth()
        } else if total <= MEDIUM_BYTES_MAX {
            self.memory.eighth() / 2
        } else {
            0
        };
        self.take(bytes, spare_max)
    }

    /// Reserves the memory to execute a request that has been received completely and authenticated. `objects` is the
    /// number of JSON objects in its body.
    pub fn reserve_execution(&mut self, objects: usize) -> Result<(), MemoryExhausted> {
        self.mark_authenticated();
        let values_max = self.memory.request_bytes_max().saturating_sub(self.bytes);
        let values = (objects * VALUE_BYTES).min(values_max);
        self.take(values.max(self.bytes * (COPIES - 1)), self.spare_max_for_body(self.bytes))
    }

    /// Keeps this reservation for as long as `body` exists.
    pub fn attach_to<T>(self, body: T) -> Reserved<T> {
        Reserved { body, _reservation: self }
    }

    fn spare_max_for_body(&self, body_bytes: usize) -> usize {
        if body_bytes <= SMALL_BYTES_MAX { self.memory.eighth() } else { 0 }
    }

    /// What the common part lacks comes from the spare part, whose use may rise to `spare_max`.
    fn take(&mut self, bytes: usize, spare_max: usize) -> Result<(), MemoryExhausted> {
        let eighth = self.memory.eighth();
        let mut used = self.memory.used();
        let common_bytes = bytes.min((7 * eighth).saturating_sub(used.common));
        let spare_bytes = bytes - common_bytes;
        let mut fits = spare_bytes == 0 || used.spare + spare_bytes <= spare_max;
        fits &= !self.memory.is_overdrawn(&used);
        if let Some(address) = self.unauthenticated_from {
            let own = used.by_address.get(&address).copied().unwrap_or_default();
            fits &= own + bytes <= 2 * eighth + spare_max;
            fits &= used.unauthenticated + bytes <= 4 * eighth + spare_max;
        }
        if !fits {
            drop(used);
            refusals().increment(1);
            return Err(MemoryExhausted);
        }
        used.common += common_bytes;
        used.spare += spare_bytes;
        if let Some(address) = self.unauthenticated_from {
            used.unauthenticated += bytes;
            *used.by_address.entry(address).or_default() += bytes;
        }
        self.bytes += bytes;
        self.spare_bytes += spare_bytes;
        Ok(())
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
        let mut used = self.memory.used();
        used.common -= self.bytes - self.spare_bytes;
        used.spare -= self.spare_bytes;
    }
}

/// Bytes together with the reservation of their memory.
pub struct Reserved<T> {
    body: T,
    _reservation: Reservation,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Reserved<T> {
    fn as_ref(&self) -> &[u8] {
        self.body.as_ref()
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
        large.reserve_execution(0).unwrap();
        let mut other = memory.begin(None);
        assert_eq!(other.grow(9 * MB), Err(MemoryExhausted));
        assert_eq!(other.grow(8 * MB), Ok(()));
        assert_eq!(memory.begin(None).grow(MB), Err(MemoryExhausted));
        let mut small = memory.begin(None);
        assert_eq!(small.grow(SMALL_BYTES_MAX).and_then(|()| small.reserve_execution(0)), Ok(()));
        drop((large, small));
        assert_eq!(other.grow(MB), Ok(()));
        drop(other);
        let used = memory.used();
        assert_eq!((used.common, used.spare), (0, 0));
    }

    #[test]
    fn a_body_of_many_small_values_is_charged_for_their_decoded_size() {
        let memory = RequestMemory::new(64 * MB);
        let admit = |body: &str| {
            let mut share = memory.begin(None);
            share
                .grow(body.len())
                .and_then(|()| share.reserve_execution(body.matches('{').count()))
                .map(|()| share)
        };
        let nested = r#"{"M":{"a":{"N":"1"}}},"#.repeat(100_000);
        let first = admit(&nested).unwrap();
        assert!(admit(&nested).is_err() && admit(&"x".repeat(nested.len())).is_ok());
        drop(first);
        assert!(admit(&nested.repeat(7)).is_ok());
    }

    #[test]
    fn unsent_responses_stop_large_requests_before_small_ones() {
        let memory = RequestMemory::new(64 * MB);
        let first = memory.charge_response(vec![0_u8; 90 * MB]);
        assert_eq!(memory.begin(None).grow(MB), Err(MemoryExhausted));
        assert_eq!(memory.begin(None).grow(1000), Ok(()));
        assert!(!memory.is_exhausted());
        let second = memory.charge_response(vec![0_u8; 40 * MB]);
        assert!(memory.is_exhausted());
        assert_eq!(memory.begin(None).grow(1000), Err(MemoryExhausted));
        drop((first, second));
        assert_eq!(memory.begin(None).grow(MB), Ok(()));
    }

    #[test]
    fn a_result_that_exceeds_the_budget_is_served_alone() {
        let memory = RequestMemory::new(64 * MB);
        assert_eq!(memory.page_bytes_max(), PAGE_BYTES_MAX);
        assert!(memory.wave_items_max() >= 100);
        let _huge = memory.reserve_result(usize::MAX).unwrap();
        assert!(memory.reserve_result(usize::MAX).is_err());
        let _rest = memory.reserve_result(8 * MB).unwrap();
        assert_eq!(memory.page_bytes_max(), SMALL_BYTES_MAX);
        assert_eq!(memory.wave_items_max(), WAVE_ITEMS_MIN);
        assert!(memory.reserve_result(MB).is_err());
        assert!(memory.reserve_result(MEDIUM_BYTES_MAX).is_ok());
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
        assert_eq!((used.common, used.unauthenticated, used.by_address.len()), (0, 0, 0));
    }
}
