//! The destinations in a node's configuration, and the permits that bound the calls to each.
//!
//! # Invariants
//!
//! - A worker holds or awaits the permit of one destination at a time, so that a slow one cannot occupy another.
//!
//! Tested below, and by `cluster_tests/delivery/isolation.rs` of `meridian-node`.

use super::subscription::Subscription;
use async_trait::async_trait;
use bytes::Bytes;
use meridian_control::global::Trigger;
use meridian_replica::context::NodeContext;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// A trigger leaves one in this many permits of a shared destination to the other triggers.
const RESERVED_ONE_IN: usize = 4;

/// Sends JSON to one address. Every call has a timeout.
#[async_trait]
pub trait Endpoint: Send + Sync {
    /// Returns the body of a successful response. `operation` names a Kinesis operation; `None` invokes a handler.
    async fn call(&self, operation: Option<&str>, body: Bytes) -> Result<Bytes, CallError>;
}

/// The reason why a call failed. The text appears in the status, so it never quotes a response, which may contain
/// items.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The destination is unavailable. The records are not the cause, so the attempt does not count as a retry.
    #[error("{0}")]
    Unavailable(String),
    /// The handler failed or timed out, or Kinesis rejected the request.
    #[error("{0}")]
    Failed(String),
    /// Kinesis rejected the request because the stream does not exist. It counts as a failure.
    #[error("{0}")]
    StreamNotFound(String),
}

pub struct Destination {
    pub(super) endpoint: Arc<dyn Endpoint>,
    /// The ARNs of the streams that this destination serves, each of which may end with `*`. Empty except for Kinesis.
    streams: Vec<String>,
    /// Whether Kinesis records encode binary values in Base64 twice.
    pub(super) double_base64: bool,
    concurrency: usize,
    permits: Semaphore,
    /// A worker queues for a permit only within the share of its subscription. A table with many partitions therefore
    /// cannot fill the queue.
    shares: Mutex<BTreeMap<ShareKey, Weak<Semaphore>>>,
}

/// The table and the name of a subscription, and the size of its share.
type ShareKey = (String, String, usize);

/// Allows one call. A batch is in memory only while its worker holds a permit.
pub(super) struct Permit<'a> {
    pub(super) destination: &'a Destination,
    _call: SemaphorePermit<'a>,
    _share: OwnedSemaphorePermit,
}

impl Destination {
    pub fn new(endpoint: Arc<dyn Endpoint>, streams: Vec<String>, concurrency: usize) -> Self {
        let permits = Semaphore::new(concurrency);
        let shares = Mutex::default();
        Destination { endpoint, streams, double_base64: false, concurrency, permits, shares }
    }

    pub fn with_double_base64(self, double_base64: bool) -> Self {
        Destination { double_base64, ..self }
    }

    /// Waits for a permit to call the destination. `is_shared` says whether another trigger also uses it.
    pub(super) async fn permit(&self, table: &str, name: &str, is_shared: bool) -> Permit<'_> {
        let reserved = if is_shared { self.concurrency.div_ceil(RESERVED_ONE_IN) } else { 0 };
        let share =
            self.share((table.to_owned(), name.to_owned(), (self.concurrency - reserved).max(1)));
        let share = share.acquire_owned().await.expect("a share is never closed");
        let call = self.permits.acquire().await.expect("the permits are never closed");
        Permit { destination: self, _call: call, _share: share }
    }

    fn share(&self, key: ShareKey) -> Arc<Semaphore> {
        let mut shares = self.shares.lock().expect("the lock is not poisoned");
        shares.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let share = Arc::new(Semaphore::new(key.2));
            shares.retain(|_, it| it.strong_count() > 0);
            shares.insert(key, Arc::downgrade(&share));
            share
        })
    }
}

/// What the delivery tasks share on a node.
pub struct Delivery {
    pub node: Arc<NodeContext>,
    pub destinations: BTreeMap<String, Destination>,
}

impl Delivery {
    pub fn handler(&self, name: &str) -> Result<&Destination, String> {
        self.destinations.get(name).filter(|it| it.streams.is_empty()).ok_or_else(|| {
            format!(
                "node {} has no `http` or `lambda` destination named {name}; add [destinations.{name}] to the \
                 configuration of every node",
                self.node.id()
            )
        })
    }

    /// Whether a trigger other than this subscription calls the destination from this region.
    pub(super) fn is_shared(&self, destination: &str, subscription: &Subscription) -> bool {
        let global = self.node.control.global_state();
        let mut others = global.triggers().iter().filter(|(name, _)| **name != subscription.name);
        others.any(|(_, it)| calls_destination(it, destination, &self.node.options.region))
    }

    pub(super) fn kinesis(&self, arn: &str) -> Result<&Destination, String> {
        let matches = |it: &String| {
            it == arn || it.strip_suffix('*').is_some_and(|start| arn.starts_with(start))
        };
        let found = self.destinations.values().find(|it| it.streams.iter().any(matches));
        found.ok_or_else(|| {
            "no `kinesis` destination in the configuration of the nodes lists this stream"
                .to_owned()
        })
    }
}

fn calls_destination(
    Trigger { source, settings, .. }: &Trigger,
    destination: &str,
    region: &str,
) -> bool {
    source.region.as_ref().is_none_or(|it| it == region)
        && (settings.destination == destination
            || settings.failure_destination.as_deref() == Some(destination))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use meridian_control::global::{TriggerSettings, TriggerSource};

    struct Unused;

    #[async_trait]
    impl Endpoint for Unused {
        async fn call(&self, _: Option<&str>, body: Bytes) -> Result<Bytes, CallError> {
            Ok(body)
        }
    }

    #[test]
    fn a_trigger_leaves_permits_to_those_that_share_its_destination() {
        for (concurrency, is_shared, expected) in
            [(16, false, (16, 0)), (16, true, (12, 4)), (2, true, (1, 1)), (1, true, (1, 0))]
        {
            let destination = Destination::new(Arc::new(Unused), Vec::new(), concurrency);
            let take_all = |name| {
                let take = || destination.permit("t", name, is_shared).now_or_never();
                Vec::from_iter(std::iter::from_fn(take))
            };
            let first = take_all("first");
            let second = take_all("second");
            assert_eq!((first.len(), second.len()), expected);
        }
    }

    #[test]
    fn a_trigger_of_another_region_shares_no_destination() {
        for (region, expected) in [(None, true), (Some("east"), true), (Some("west"), false)] {
            let source =
                TriggerSource { table: "t".into(), region: region.map(Into::into), since_ms: 0 };
            let settings = TriggerSettings {
                destination: "main".into(),
                failure_destination: Some("failures".into()),
                ..TriggerSettings::default()
            };
            let trigger = Trigger { id: 1, version: 1, source, settings };
            let called =
                ["main", "failures", "other"].map(|it| calls_destination(&trigger, it, "east"));
            assert_eq!(called, [expected, expected, false]);
        }
    }
}
