//! Throughput tokens that this node has prefetched from the token buckets for future requests.

use meridian_base::TableId;
use meridian_replica::throughput_buckets::{Access, Limit, MilliUnits, milli};
use meridian_runtime as rt;
use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

/// A prefetch requests the tokens that the limit allows in this time.
const PREFETCH_MS: u64 = 100;
/// Unused tokens expire after this time, because another node may need the capacity.
const TOKEN_LIFETIME: Duration = Duration::from_secs(1);
/// How long the node waits before it requests tokens from an empty bucket again.
const BACKOFF: Duration = Duration::from_millis(50);

/// This node's prefetched tokens of one bucket.
struct Balance {
    /// Negative if requests have consumed more than was prefetched.
    units: MilliUnits,
    expires_at: rt::Instant,
    /// Requests are refused until this time, because the bucket was empty.
    empty_until: Option<rt::Instant>,
}

/// This node's balance for each bucket that its clients use.
#[derive(Default)]
pub struct PrefetchedTokens {
    balances: Mutex<HashMap<(TableId, Access), Balance>>,
}

/// What to do with a request.
pub enum Admission {
    Admit,
    Refuse,
    /// Request this many tokens from the bucket before deciding.
    Prefetch(MilliUnits),
}

impl PrefetchedTokens {
    pub fn check(&self, id: TableId, access: Access, limit: Limit) -> Admission {
        let mut balances = self.balances.lock().expect("the lock is not poisoned");
        let now = rt::now();
        let empty = || Balance { units: 0, expires_at: now, empty_until: None };
        let balance = balances.entry((id, access)).or_insert_with(empty);
        if balance.units > 0 && balance.expires_at <= now {
            balance.units = 0;
        }
        if balance.units > 0 {
            return Admission::Admit;
        }
        if balance.empty_until.is_some_and(|until| until > now) {
            return Admission::Refuse;
        }
        let prefetch =
            MilliUnits::try_from(limit.rate.saturating_mul(PREFETCH_MS)).unwrap_or(MilliUnits::MAX);
        Admission::Prefetch(prefetch.max(1000).saturating_sub(balance.units))
    }

    /// Adds the tokens that the bucket granted. Returns whether the request may be admitted.
    pub fn add_granted(&self, id: TableId, access: Access, granted: MilliUnits) -> bool {
        let mut balances = self.balances.lock().expect("the lock is not poisoned");
        let Some(balance) = balances.get_mut(&(id, access)) else { return true };
        let now = rt::now();
        balance.units = balance.units.saturating_add(granted);
        balance.expires_at = now + TOKEN_LIFETIME;
        balance.empty_until = (balance.units <= 0).then(|| now + BACKOFF);
        balance.units > 0
    }

    pub fn consume(&self, id: TableId, access: Access, units: f64) {
        let mut balances = self.balances.lock().expect("the lock is not poisoned");
        if let Some(balance) = balances.get_mut(&(id, access)) {
            balance.units = balance.units.saturating_sub(milli(units));
        }
    }
}
