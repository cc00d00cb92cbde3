//! Follows the identities stored in the global group, and maintains their key.
//!
//! `docs/internals/encryption.md#identities` describes how a change propagates.
//!
//! Tested by `cluster_tests/security/identities.rs`.

use crate::auth::known_keys::KnownKeys;
use meridian_api::identities::{FileKeys, KnownKey};
use meridian_control::global::{Command, GlobalState};
use meridian_control::identities::Change;
use meridian_membership::nodes::membership::Membership;
use meridian_replica::context::NodeContext;
use meridian_replica::control::freshness::Freshness;
use meridian_replication::context::Replication;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the state's age, its durability and how its key is wrapped.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Follows the identities of the cluster; runs until the node stops.
pub async fn follow(node: Arc<Authentication>) {
    let mut states = node.context.control.watch_global();
    loop {
        node.keys.follow(|| states.borrow_and_update().identities().clone());
        if states.changed().await.is_err() {
            return;
        }
    }
}

/// Persists changes, rewraps the identity key after the cluster secret has changed, and records the
/// age of the state. Runs until the node stops.
pub async fn maintain(node: Arc<Authentication>) {
    let mut stored = node.context.control.global_state().identities().clone();
    loop {
        let state = node.context.control.global_state();
        if !state.identities().is_unused() {
            if let Some(group) = node.context.hosting.global()
                && stored != *state.identities()
            {
                group.trigger_persist().await;
                stored = state.identities().clone();
            }
            node.rewrap_identity_key(&state).await;
            node.confirm_identities().await;
        }
        rt::tick(POLL_INTERVAL).await;
    }
}

/// The access keys with which this node authenticates clients.
pub struct Authentication {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) replication: Arc<Replication>,
    pub(crate) membership: Arc<Membership>,
    /// The access keys that are stored in the cluster.
    pub keys: KnownKeys,
    pub(crate) file_keys: FileKeys,
    pub(crate) require_admin_nonces: bool,
}

impl Authentication {
    /// Whether a signed admin call without TLS needs a nonce.
    pub fn requires_nonces(&self) -> bool {
        self.require_admin_nonces
    }

    /// Whether the admin listener may accept a call that an eavesdropper could replay.
    pub(crate) fn accepts_replays(&self) -> bool {
        let state = self.context.control.global_state();
        let identities = state.identities();
        let mut grants = identities.keys().values().flat_map(|key| identities.grants(&key.owner));
        !self.requires_nonces() && grants.any(|holding| !holding.admin.is_empty())
    }

    /// Looks up an access key that is stored in the cluster. Returns `None` if it does not exist or is disabled.
    ///
    /// # Errors
    ///
    /// The reason why this node cannot determine whether the key exists.
    pub fn access_key(&self, id: &str) -> Result<Option<Arc<KnownKey>>, String> {
        // Read the freshness first, because the keys are updated before the freshness is raised.
        match (self.context.control.global_freshness.get(), self.keys.key(id)) {
            (Freshness::Stored | Freshness::Confirmed, Some(key)) => Ok(Some(key)),
            (Freshness::Confirmed, None) if self.keys.is_unreadable(id) => Err(format!(
                "node {} cannot decrypt the cluster's access keys; see `meridian admin status`",
                self.context.id()
            )),
            // A removed node receives no new keys.
            (Freshness::Confirmed, None) => {
                self.membership.exclusion_reason().map_or(Ok(None), Err)
            }
            _ => Err(self.membership.not_joined_reason().unwrap_or_else(|| {
                format!(
                    "node {} has not caught up with the cluster's access keys since it started",
                    self.context.id()
                )
            })),
        }
    }

    /// Wraps the identity key with this node's cluster secret, if the node leads the global group and another
    /// secret has wrapped it.
    async fn rewrap_identity_key(&self, state: &GlobalState) {
        let is_leader =
            self.context.hosting.global().is_some_and(|group| group.leader_term().is_some());
        let Some(from) = state.identities().identity_key().filter(|_| is_leader) else { return };
        if self.keys.has_current_wrapping(from) {
            return;
        }
        let Ok(key) = self.keys.open(state.identities()) else { return };
        let from = from.clone();
        let to = self.keys.wrap(&key);
        let rewrap = Command::ChangeIdentities(Change::Rewrap { from, to });
        // The next check detects a failure.
        if let Ok(Ok(_)) = self.context.control.global(&rewrap).await {
            tracing::info!("re-encrypted the identity key with the new cluster secret");
        }
    }

    async fn confirm_identities(&self) {
        let requested_at = rt::now();
        if self.replication.confirm_global().await {
            self.keys.confirm(requested_at);
        }
        let usable = f64::from(u8::from(self.keys.problem().is_none()));
        metrics::gauge!("meridian_identities_usable").set(usable);
        if let Some(age) = self.keys.age() {
            metrics::gauge!("meridian_identities_age_seconds").set(age.as_secs_f64());
        }
    }
}
