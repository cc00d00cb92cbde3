//! Throughput tokens that this node has prefetched from the token buckets for future requests.

use meridian_base::TableId;
use meridian_replica::throughput_buckets::{Access, Limit, Milli, milli};
use meridian_runtime as rt;
use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

/// Tokens are taken for as long as this.
const AHEAD_MS: u64 = 100;
/// Tokens that were not used for so long are forgotten: another node may need them.
const KEPT: Duration = Duration::from_secs(1);
/// After the bucket was found empty it is not asked again for so long.
const BACKOFF: Duration = Duration::from_millis(50);

/// What this node holds of one bucket.
struct Held {
    /// May be below zero: owed.
    units: Milli,
    until: rt::Instant,
    /// Until then the bucket is known to be empty.
    paused: Option<rt::Instant>,
}

/// What this node holds of every bucket that its clients use.
#[derive(Default)]
pub struct TokensAhead {
    held: Mutex<HashMap<(TableId, Access), Held>>,
}

/// What to do with a request.
pub enum Admission {
    Pass,
    Refuse,
    /// Ask for so much.
    Ask(Milli),
}

impl TokensAhead {
    pub fn check(&self, id: TableId, access: Access, limit: Limit) -> Admission {
        let mut held = self.held.lock().expect("no holder panics");
        let now = rt::now();
        let fresh = || Held { units: 0, until: now, paused: None };
        let one = held.entry((id, access)).or_insert_with(fresh);
        if one.units > 0 && one.until <= now {
            one.units = 0;
        }
        if one.units > 0 {
            return Admission::Pass;
        }
        if one.paused.is_some_and(|until| until > now) {
            return Admission::Refuse;
        }
        let ahead = Milli::try_from(limit.rate.saturating_mul(AHEAD_MS)).unwrap_or(Milli::MAX);
        Admission::Ask(ahead.max(1000).saturating_sub(one.units))
    }

    /// Takes what the bucket gave; true when there is something to use then.
    pub fn take(&self, id: TableId, access: Access, given: Milli) -> bool {
        let mut held = self.held.lock().expect("no holder panics");
        let Some(one) = held.get_mut(&(id, access)) else { return true };
        let now = rt::now();
        one.units = one.units.saturating_add(given);
        one.until = now + KEPT;
        one.paused = (one.units <= 0).then(|| now + BACKOFF);
        one.units > 0
    }

    pub fn use_up(&self, id: TableId, access: Access, units: f64) {
        let mut held = self.held.lock().expect("no holder panics");
        if let Some(one) = held.get_mut(&(id, access)) {
            one.units = one.units.saturating_sub(milli(units));
        }
    }
}
