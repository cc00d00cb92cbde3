//! Resolves host names, and falls back on their last known addresses while the name service is down.
//!
//! # Invariants
//!
//! - Every call prefers a fresh lookup, so a changed address takes effect with the next connection.
//! - A name has at most one lookup in progress, because a lookup cannot be cancelled and occupies a thread.
//!
//! Tested below.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long a lookup may take before the last known addresses are used. It is well below a probe's timeout.
const LOOKUP_WAIT: Duration = Duration::from_millis(100);
/// The number of names that are remembered. The least recently resolved one is dropped first.
const NAMES_MAX: usize = 4096;

static PROCESS_CACHE: LazyLock<NameCache> = LazyLock::new(|| NameCache::new(LOOKUP_WAIT));

/// Returns the addresses of `host:port`. Fails only for a name that this process has never resolved.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }
    let name = address.to_owned();
    let lookup = async move { Ok(tokio::net::lookup_host(name).await?.collect()) };
    PROCESS_CACHE.resolve(address, lookup).await
}

/// Receives the result of a lookup, and then closes.
type LookupReceiver = watch::Receiver<Option<io::Result<Vec<SocketAddr>>>>;

struct Entry {
    /// Empty during the first lookup.
    addresses: Vec<SocketAddr>,
    resolved: Instant,
    /// The latest lookup, and when it began.
    lookup: Option<(Instant, LookupReceiver)>,
    is_failing: bool,
}

impl Entry {
    fn new(addresses: Vec<SocketAddr>) -> Entry {
        Entry { addresses, resolved: Instant::now(), lookup: None, is_failing: false }
    }
}

#[derive(Clone)]
struct NameCache {
    entries: Arc<Mutex<BTreeMap<String, Entry>>>,
    lookup_wait: Duration,
}

impl NameCache {
    fn new(lookup_wait: Duration) -> Self {
        NameCache { entries: Arc::default(), lookup_wait }
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<String, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn resolve(
        &self,
        name: &str,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let (last, (began, mut outcome)) = {
            let mut entries = self.entries();
            let entry = entries.entry(name.to_owned()).or_insert_with(|| Entry::new(Vec::new()));
            (entry.addresses.clone(), self.refresh(name, entry, lookup))
        };
        if !last.is_empty() {
            // Whether the lookup succeeds, fails or is late, the entry then has the best addresses.
            let _ = timeout_at(began + self.lookup_wait, outcome.changed()).await;
            let current = self.entries().get(name).map(|entry| entry.addresses.clone());
            return Ok(current.filter(|addresses| !addresses.is_empty()).unwrap_or(last));
        }
        let _ = outcome.changed().await;
        match &*outcome.borrow() {
            Some(Ok(found)) => Ok(found.clone()),
            Some(Err(error)) => Err(io::Error::new(error.kind(), error.to_string())),
            None => Err(io::Error::other("the lookup of the host name was cancelled")),
        }
    }

    /// Starts `lookup` unless a lookup of the name is in progress, and returns the lookup that is now running.
    fn refresh(
        &self,
        name: &str,
        entry: &mut Entry,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> (Instant, LookupReceiver) {
        if let Some(running) = entry.lookup.as_ref().filter(|(_, it)| it.has_changed().is_ok()) {
            return running.clone();
        }
        let (running, outcome) = watch::channel(None);
        let cache = self.clone();
        let name = name.to_owned();
        tokio::spawn(async move {
            let result = lookup.await;
            match &result {
                Ok(found) if !found.is_empty() => cache.store(&name, found),
                other => cache.record_failure(&name, other.as_ref().err()),
            }
            running.send_replace(Some(result));
        });
        entry.lookup.insert((Instant::now(), outcome)).clone()
    }

    fn store(&self, name: &str, found: &[SocketAddr]) {
        let mut entries = self.entries();
        entries.insert(name.to_owned(), Entry::new(found.to_vec()));
        if entries.len() > NAMES_MAX
            && let Some((oldest, _)) = entries.iter().min_by_key(|(_, entry)| entry.resolved)
        {
            let oldest = oldest.clone();
            entries.remove(&oldest);
        }
    }

    /// Removes a name that has no known addresses. For any other name, logs the first of a series of errors.
    fn record_failure(&self, name: &str, error: Option<&io::Error>) {
        let mut entries = self.entries();
        let Some(entry) = entries.get_mut(name) else { return };
        if entry.addresses.is_empty() {
            entries.remove(name);
        } else if let Some(error) = error
            && !std::mem::replace(&mut entry.is_failing, true)
        {
            tracing::warn!(name, %error, "cannot resolve a host name; using its last known addresses");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::future::{pending, ready};
    use std::sync::atomic::{AtomicUsize, Ordering};

    fn at(port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, 1], port))]
    }

    #[tokio::test]
    async fn a_failed_lookup_returns_the_last_addresses_and_a_successful_one_replaces_them() {
        let cache = NameCache::new(Duration::from_secs(600));
        let fails = || ready(Err(io::Error::other("no name service")));
        assert!(cache.resolve("n:1", fails()).await.is_err());
        assert_eq!(cache.resolve("n:1", ready(Ok(at(1)))).await.unwrap(), at(1));
        assert_eq!(cache.resolve("n:1", fails()).await.unwrap(), at(1));
        assert_eq!(cache.resolve("n:1", ready(Ok(Vec::new()))).await.unwrap(), at(1));
        assert_eq!(cache.resolve("n:1", ready(Ok(at(2)))).await.unwrap(), at(2));
        assert!(cache.resolve("other:1", fails()).await.is_err());
    }

    #[tokio::test]
    async fn a_lookup_that_hangs_is_neither_awaited_nor_repeated() {
        let cache = NameCache::new(Duration::from_millis(10));
        cache.resolve("n:1", ready(Ok(at(1)))).await.unwrap();
        let started = Arc::new(AtomicUsize::new(0));
        for _ in 0..5 {
            let started = Arc::clone(&started);
            let hangs = async move {
                started.fetch_add(1, Ordering::SeqCst);
                pending().await
            };
            assert_eq!(cache.resolve("n:1", hangs).await.unwrap(), at(1));
            tokio::task::yield_now().await;
        }
        assert_eq!(started.load(Ordering::SeqCst), 1);
    }

    #[tokio::test]
    async fn the_first_lookup_of_a_name_is_shared_and_outlives_its_caller() {
        let cache = NameCache::new(Duration::ZERO);
        for first in [Err(io::Error::other("no name service")), Ok(at(1))] {
            let expected = format!("{:?}", first.as_ref().map_err(ToString::to_string));
            let (end, ended) = tokio::sync::oneshot::channel();
            assert!(cache.resolve("n:1", async { ended.await.unwrap() }).now_or_never().is_none());
            let mut second = Box::pin(cache.resolve("n:1", ready(Ok(at(2)))));
            assert!(second.as_mut().now_or_never().is_none());
            end.send(first).unwrap();
            let found = second.await.map_err(|error| error.to_string());
            assert_eq!(format!("{found:?}"), expected);
            assert_eq!(cache.entries().len(), usize::from(found.is_ok()));
        }
    }
}
