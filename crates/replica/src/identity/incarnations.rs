//! Connects the transport's table of incarnations with `node.json` and the global group.
//!
//! Tested by `cluster_tests/membership/rejoin.rs`.

use crate::identity::IdentityFile;
use meridian_control::global::GlobalState;
use meridian_transport::Identity;
use std::sync::Arc;

/// Loads the incarnations in `file` into the transport, and makes the transport store later ones there.
pub fn load(identity: &Identity, file: &Arc<IdentityFile>) {
    let (own, latest) = file.incarnations();
    let file = Arc::clone(file);
    identity.load_incarnations(own, latest, move |latest| {
        file.store_incarnations(latest).map_err(|error| error.to_string())
    });
}

/// Refuses every incarnation that `state` shows as superseded.
pub fn follow(identity: &Identity, state: &GlobalState) -> Result<(), String> {
    let latest = state.nodes().iter().map(|(id, record)| (*id, record.incarnation()));
    identity.learn_incarnations(latest)
}
