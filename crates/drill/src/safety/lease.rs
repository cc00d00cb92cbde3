//! Keeps a drill's lease in the cluster, and the cluster's copy of its journal.
//!
//! # Invariants
//!
//! - A failed renewal does not end the drill, whose own fault may be the cause. Only a revocation does.
//! - Renewals run in tasks of their own, so that a long check of a history does not delay them.
//! - Faults are renewed on each node directly, so they also expire on nodes that the global group cannot reach.
//!
//! Tested by `tests/operations/drills/test_unattended.py`.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use meridian_admin::calls;
use meridian_admin::types::{
    AcquireLeaseRequest, DrillLease, FaultLease, ReleaseLeaseRequest, RenewLeaseRequest, Run,
    RunsQuery,
};
use meridian_client::cluster_file::Cluster;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::journal::{Changes, LeaseTerms};
use crate::cluster::any_node::AnyNode;
use crate::workload::load::retry;

/// The number of renewals within the duration of a lease.
const RENEWALS: u32 = 12;
/// Longest wait for a node to renew its faults.
const FAULT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest time for which a release, or the reading of a run, is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
/// Longest wait for the cluster to undo a drill.
const UNDO_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct Revoked;

impl fmt::Display for Revoked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "the drill's lease has expired or was cancelled, so the cluster undoes the drill",
        )
    }
}

impl std::error::Error for Revoked {}

/// The process that releases a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Releaser {
    /// The drill that acquired the lease.
    Holder,
    /// Another process, which has undone that drill after it was killed.
    Cleanup,
}

/// A held drill lease. Dropping it ends the renewals.
pub struct Lease {
    renewer: Arc<Renewer>,
    _tasks: JoinSet<()>,
}

struct Renewer {
    terms: LeaseTerms,
    nodes: AnyNode,
    changes: watch::Receiver<Changes>,
    last_renewal: watch::Sender<LastRenewal>,
}

/// What the cluster has last confirmed.
#[derive(Clone, Copy)]
struct LastRenewal {
    /// When that renewal was sent.
    sent_at: Instant,
    /// The version of the journal that the cluster has stored.
    version: u64,
    is_revoked: bool,
}

impl Lease {
    pub fn start_renewing(
        cluster: &Cluster,
        terms: LeaseTerms,
        changes: watch::Receiver<Changes>,
    ) -> anyhow::Result<Lease> {
        let last_renewal = watch::Sender::new(LastRenewal {
            sent_at: Instant::now(),
            version: 0,
            is_revoked: false,
        });
        let renewer =
            Arc::new(Renewer { terms, nodes: AnyNode::of(cluster)?, changes, last_renewal });
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&renewer).keep_renewing_lease());
        tasks.spawn(Arc::clone(&renewer).keep_renewing_faults());
        Ok(Lease { renewer, _tasks: tasks })
    }

    pub fn id(&self) -> &str {
        &self.renewer.terms.id
    }

    pub fn is_revoked(&self) -> bool {
        self.renewer.last_renewal().is_revoked
    }

    pub async fn await_revocation(&self) {
        let mut last_renewal = self.renewer.last_renewal.subscribe();
        // The sender lives as long as `self`.
        drop(last_renewal.wait_for(|last_renewal| last_renewal.is_revoked).await);
    }

    pub async fn renew(&self) -> anyhow::Result<()> {
        self.renewer.renew().await
    }

    /// Whether the lease has at least half of its duration left.
    fn is_fresh(&self) -> bool {
        let last_renewal = self.renewer.last_renewal();
        !last_renewal.is_revoked && last_renewal.sent_at.elapsed() < self.renewer.duration() / 2
    }

    /// Returns when the cluster has the present journal, and the lease is fresh.
    pub async fn publish(&self) -> anyhow::Result<()> {
        let version = self.renewer.changes.borrow().version;
        let mut last_renewal = self.renewer.last_renewal.subscribe();
        // The change has already caused a renewal, which usually suffices.
        let is_stored =
            |last_renewal: &LastRenewal| last_renewal.version >= version || last_renewal.is_revoked;
        drop(timeout(POLL_INTERVAL, last_renewal.wait_for(is_stored)).await);
        if self.is_fresh() && self.renewer.last_renewal().version >= version {
            return Ok(());
        }
        self.renew().await
    }

    /// Succeeds if the lease is fresh or can be renewed, or if an earlier fault of the drill may prevent the renewal.
    pub async fn check(&self) -> anyhow::Result<()> {
        if self.is_fresh() {
            return Ok(());
        }
        // The journal already has the fault that is about to start.
        let has_faults = self.renewer.changes.borrow().faults.len() > 1;
        if has_faults {
            let renewed = self.renew().await;
            return if self.is_revoked() { renewed } else { Ok(()) };
        }
        // The global group may still be electing a leader after a fault that has just ended.
        retry(RETRY_TIMEOUT, async || self.renew().await).await
    }

    /// Ends the lease. If the undo is incomplete, the cluster continues it.
    pub async fn release(&self, is_incomplete: bool, releaser: Releaser) -> anyhow::Result<()> {
        let was_killed = releaser == Releaser::Cleanup;
        let request = ReleaseLeaseRequest { id: self.id().to_owned(), is_incomplete, was_killed };
        let call = calls::release_lease(&request);
        if is_incomplete {
            // A failure is harmless, because the cluster can also undo the drill from its earlier claims.
            let _ = self.publish().await;
        }
        let released = retry(RETRY_TIMEOUT, async || self.renewer.nodes.send(&call).await).await;
        released.map(drop).context("cannot release the drill's lease, which will expire instead")
    }
}

impl Renewer {
    fn duration(&self) -> Duration {
        Duration::from_millis(self.terms.duration_ms)
    }

    fn last_renewal(&self) -> LastRenewal {
        *self.last_renewal.borrow()
    }

    fn request(&self) -> RenewLeaseRequest {
        let stored = self.last_renewal().version;
        let changes = self.changes.borrow();
        let journal = (changes.version > stored).then(|| changes.claims_to_publish());
        RenewLeaseRequest { id: self.terms.id.clone(), version: changes.version, journal }
    }

    async fn renew(&self) -> anyhow::Result<()> {
        if self.last_renewal().is_revoked {
            return Err(Revoked.into());
        }
        let request = self.request();
        let sent = Instant::now();
        let response = self.nodes.send(&calls::renew_lease(&request)).await;
        let response = response.context("cannot renew the drill's lease")?;
        self.last_renewal.send_modify(|last_renewal| {
            last_renewal.is_revoked |= !response.is_granted;
            last_renewal.sent_at = last_renewal.sent_at.max(sent);
            last_renewal.version = last_renewal.version.max(request.version);
        });
        if response.is_granted { Ok(()) } else { Err(Revoked.into()) }
    }

    /// Renews at intervals, and after each change of the journal.
    async fn keep_renewing_lease(self: Arc<Self>) {
        let mut changes = self.changes.clone();
        while !self.last_renewal().is_revoked {
            changes.mark_unchanged();
            // An attempt that hangs on a faulty node must leave time for another.
            if let Ok(Err(error)) = timeout(self.duration() / 3, self.renew()).await {
                tracing::debug!(%error, "the lease was not renewed");
            }
            self.pause(&mut changes).await;
        }
    }

    /// Renews the lease of the faults on each node, at intervals and after each change of the journal. The journal
    /// changes when a crash has taken effect, so the restarted process gets its expiry timer immediately.
    async fn keep_renewing_faults(self: Arc<Self>) {
        let mut changes = self.changes.clone();
        while !self.last_renewal().is_revoked {
            let has_faults = !changes.borrow_and_update().planned.is_empty();
            if has_faults {
                lease_faults(&self.nodes, &self.terms.id, self.terms.duration_ms).await;
            }
            self.pause(&mut changes).await;
        }
    }

    async fn pause(&self, changes: &mut watch::Receiver<Changes>) {
        tokio::select! {
            Ok(()) = changes.changed() => {}
            () = sleep(self.duration() / RENEWALS) => {}
        }
    }
}

/// Sets the expiry of a drill's faults on every node. A node that misses the call still ends each fault at its
/// deadline.
async fn lease_faults(nodes: &AnyNode, drill: &str, duration_ms: u64) {
    let call = calls::lease_faults(&FaultLease { drill: drill.to_owned(), duration_ms });
    let mut sent = Vec::new();
    for node in nodes.all() {
        sent.push(timeout(FAULT_TIMEOUT, node.send(&call)));
    }
    join_all(sent).await;
}

/// Ends the faults of a drill on every node that responds.
pub async fn end_faults(cluster: &Cluster, drill: &str) -> anyhow::Result<()> {
    lease_faults(&AnyNode::of(cluster)?, drill, 0).await;
    Ok(())
}

/// The lease as the cluster has it now.
pub async fn current(cluster: &Cluster) -> anyhow::Result<DrillLease> {
    AnyNode::of(cluster)?.send(&calls::drill_lease()).await
}

pub async fn acquire(
    cluster: &Cluster,
    terms: &LeaseTerms,
    scenario: &str,
    is_unattended: bool,
) -> anyhow::Result<DrillLease> {
    let request = AcquireLeaseRequest {
        id: terms.id.clone(),
        scenario: scenario.to_owned(),
        is_unattended,
        duration_ms: terms.duration_ms,
    };
    AnyNode::of(cluster)?.send(&calls::acquire_lease(&request)).await
}

/// The run of a drill, without its tables.
pub async fn recorded_run(cluster: &Cluster, id: &str) -> anyhow::Result<Option<Run>> {
    let call = calls::runs(&RunsQuery { omit_tables: Some(true), ..RunsQuery::default() });
    let listed = AnyNode::of(cluster)?.send(&call).await?;
    Ok(listed.runs.into_iter().find(|run| run.id == id))
}

/// Waits until the cluster has ended its undo of a drill, and returns the run.
pub async fn await_undo(cluster: &Cluster, id: &str) -> anyhow::Result<Option<Run>> {
    let deadline = Instant::now() + UNDO_TIMEOUT;
    let is_over = |lease: DrillLease| lease.holder.is_none_or(|holder| holder.id != id);
    while !current(cluster).await.is_ok_and(is_over) {
        ensure!(
            Instant::now() < deadline,
            "the cluster is still undoing {id}; see `meridian admin operations`"
        );
        sleep(POLL_INTERVAL).await;
    }
    retry(RETRY_TIMEOUT, async || recorded_run(cluster, id).await).await
}
