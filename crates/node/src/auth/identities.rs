//! Follows the identities stored in the global group, and maintains their key.
//!
//! `docs/internals/identities.md` describes how a change propagates.
//!
//! Tested by `cluster_tests/security/identities.rs`.

use crate::node::Node;
use meridian_control::global::{Command, GlobalState};
use meridian_control::identities::Change;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the state's age, its durability and how its key is wrapped.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Follows the identities of the cluster; runs until the node stops.
pub async fn follow(node: Arc<Node>) {
    let mut states = node.control.watch_global();
    loop {
        node.identities.follow(|| states.borrow_and_update().identities().clone());
        if states.changed().await.is_err() {
            return;
        }
    }
}

/// Persists changes, rewraps the identity key after the cluster secret has changed, and records the
/// age of the state. Runs until the node stops.
pub async fn maintain(node: Arc<Node>) {
    let mut stored = node.control.global_state().identities().clone();
    loop {
        let state = node.control.global_state();
        if !state.identities().is_unused() {
            if let Some(group) = node.hosting.global()
                && stored != *state.identities()
            {
                group.persist_soon().await;
                stored = state.identities().clone();
            }
            node.rewrap_identity_key(&state).await;
            node.confirm_identities().await;
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}

impl Node {
    /// Wraps the identity key with this node's cluster secret, if the node leads the global group and another
    /// secret has wrapped it.
    async fn rewrap_identity_key(&self, state: &GlobalState) {
        let leads = self.hosting.global().is_some_and(|g| g.leading().is_some());
        let Some(from) = state.identities().identity_key().filter(|_| leads) else { return };
        if self.identities.is_wrapped_so(from) {
            return;
        }
        let Ok(key) = self.identities.open(state.identities()) else { return };
        let (from, to) = (from.clone(), self.identities.wrap(&key));
        let rewrap = Command::ChangeIdentities(Change::Rewrap { from, to });
        // The next check detects a failure.
        if let Ok(Ok(_)) = self.control.global(&rewrap).await {
            tracing::info!("re-encrypted the identity key with the new cluster secret");
        }
    }

    async fn confirm_identities(&self) {
        let asked = rt::now();
        if self.replication.confirm_global().await {
            self.identities.confirm(asked);
        }
        let usable = f64::from(u8::from(self.identities.problem().is_none()));
        metrics::gauge!("meridian_identities_usable").set(usable);
        if let Some(age) = self.identities.age() {
            metrics::gauge!("meridian_identities_age_seconds").set(age.as_secs_f64());
        }
    }
}
