//! Notices a listener that refuses all new work. Its process still responds to health checks, so nothing else does.
//!
//! # Invariants
//!
//! - A listener that accepts connections is not exhausted, even if it is always at its limit.
//!
//! Tested below.

use super::unauthenticated::ConnectionTracker;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// A resource is exhausted once it has been lacking in this many consecutive samples.
const SAMPLES_MIN: u32 = 10;
const MEMORY: &str = "memory";
const CONNECTIONS: &str = "connections";

/// The resources that a listener needs for a new client.
#[derive(Clone)]
pub(super) struct Resources {
    pub(super) tracker: Arc<ConnectionTracker>,
    pub(super) has_memory: Arc<dyn Fn() -> bool + Send + Sync>,
}

/// Publishes the exhausted resource, in `exhausted` and as a metric. Runs until it is dropped.
pub(super) async fn monitor(resources: Resources, exhausted: watch::Sender<Option<&'static str>>) {
    let Resources { tracker, has_memory } = resources;
    let mut without_memory = 0_u32;
    let mut without_connections = 0_u32;
    loop {
        let accepted = tracker.accepted();
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let is_blocked = tracker.is_at_limit() && tracker.accepted() == accepted;
        without_connections = if is_blocked { without_connections.saturating_add(1) } else { 0 };
        without_memory = if has_memory() { 0 } else { without_memory.saturating_add(1) };
        let resource = if without_memory >= SAMPLES_MIN {
            Some(MEMORY)
        } else if without_connections >= SAMPLES_MIN {
            Some(CONNECTIONS)
        } else {
            None
        };
        for name in [MEMORY, CONNECTIONS] {
            metrics::gauge!("meridian_listener_exhausted", "resource" => name)
                .set(f64::from(u8::from(resource == Some(name))));
        }
        if exhausted.send_replace(resource) == resource {
            continue;
        }
        match resource {
            Some(resource) => tracing::warn!(resource, "the client listener refuses all new work"),
            None => tracing::info!("the client listener accepts new work again"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listener::ListenLimits;
    use std::net::{IpAddr, Ipv4Addr};
    use std::sync::atomic::{AtomicBool, Ordering};
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn only_a_lasting_lack_is_reported() {
        let address = IpAddr::from(Ipv4Addr::LOCALHOST);
        let long = SAMPLE_INTERVAL * (SAMPLES_MIN + 2);
        let tracker =
            ConnectionTracker::new(ListenLimits { connections_max: 1, ..ListenLimits::default() });
        let is_free = Arc::new(AtomicBool::new(true));
        let flag = Arc::clone(&is_free);
        let resources = Resources {
            tracker: Arc::clone(&tracker),
            has_memory: Arc::new(move || flag.load(Ordering::Relaxed)),
        };
        let (sender, exhausted) = watch::channel(None);
        tokio::spawn(monitor(resources, sender));

        for _ in 0..2 * SAMPLES_MIN {
            let _connection = tracker.enter(address);
            sleep(SAMPLE_INTERVAL * 2).await;
        }
        assert_eq!(*exhausted.borrow(), None, "it is full, but clients take turns");
        let connection = tracker.enter(address);
        sleep(long).await;
        assert_eq!(*exhausted.borrow(), Some(CONNECTIONS));
        drop(connection);

        is_free.store(false, Ordering::Relaxed);
        sleep(long / 2).await;
        assert_eq!(*exhausted.borrow(), None);
        sleep(long).await;
        assert_eq!(*exhausted.borrow(), Some(MEMORY));
        is_free.store(true, Ordering::Relaxed);
        sleep(SAMPLE_INTERVAL * 2).await;
        assert_eq!(*exhausted.borrow(), None);
    }
}
