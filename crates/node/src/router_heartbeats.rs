//! The last heartbeat of each router, from which a surviving router learns which routers died with their counts.
//!
//! The store is bounded, and is kept only in memory. Tested by `cluster_tests/regions/outages.rs`.

use meridian_admin::backend::AdminError;
use meridian_admin::outages::messages::{
    HEARTBEAT_TABLES_MAX, HeardRouter, HeardRouters, RouterHeartbeat,
};
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// The longest name or reason that a router may send.
const TEXT_BYTES_MAX: usize = 512;
const ROUTERS_MAX: usize = 256;
const RETENTION: Duration = Duration::from_secs(600);

pub(crate) struct RouterHeartbeats(Mutex<Store>);

struct Store {
    /// No heartbeat that arrived since then is missing.
    complete_since: rt::Instant,
    routers: BTreeMap<String, Received>,
}

struct Received {
    at: rt::Instant,
    heartbeat: RouterHeartbeat,
}

impl RouterHeartbeats {
    pub(crate) fn new() -> Self {
        RouterHeartbeats(Mutex::new(Store { complete_since: rt::now(), routers: BTreeMap::new() }))
    }

    pub(crate) fn receive(&self, heartbeat: RouterHeartbeat) -> Result<HeardRouters, AdminError> {
        check_texts(heartbeat.tables.keys().chain([&heartbeat.process_id]))?;
        if heartbeat.tables.len() > HEARTBEAT_TABLES_MAX {
            let text = format!("a heartbeat may have at most {HEARTBEAT_TABLES_MAX} tables");
            return Err(AdminError::Invalid(text));
        }
        let mut store = self.0.lock().expect("the lock is not poisoned");
        store.routers.remove(&heartbeat.process_id);
        store.routers.retain(|_, received| received.at.elapsed() < RETENTION);
        if store.routers.len() >= ROUTERS_MAX {
            store.drop_oldest();
        }
        let others = store.routers.values().filter(|_| heartbeat.wants_routers);
        let routers = others.map(|received| HeardRouter {
            silent_ms: elapsed_ms(received.at.elapsed()),
            heartbeat: received.heartbeat.clone(),
        });
        let routers = routers.collect();
        let listening_ms = elapsed_ms(store.complete_since.elapsed().min(RETENTION));
        store.routers.insert(heartbeat.process_id.clone(), Received { at: rt::now(), heartbeat });
        Ok(HeardRouters { listening_ms, routers })
    }
}

impl Store {
    fn drop_oldest(&mut self) {
        let Some(oldest) = self.routers.values().map(|received| received.at).min() else { return };
        self.routers.retain(|_, received| received.at > oldest);
        self.complete_since = oldest;
    }
}

fn elapsed_ms(elapsed: Duration) -> u64 {
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}

/// Rejects a message of a router with a text that is too long to be stored.
pub(crate) fn check_texts<'a>(
    mut texts: impl Iterator<Item = &'a String>,
) -> Result<(), AdminError> {
    if texts.any(|text| text.len() > TEXT_BYTES_MAX) {
        return Err(AdminError::Invalid(format!(
            "a name or reason exceeds {TEXT_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}
