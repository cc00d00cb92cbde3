//! Admin calls that only read. They are too frequent for the timeline.

use crate::cluster::hosts::host::Host;
use crate::cluster::operator::session::decode;
use crate::cluster::world::World;
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall};
use serde_json::Value;
use std::fmt::Debug;

pub async fn query<R: Body>(world: &World, host: &Host, call: AdminCall) -> Result<R, String> {
    query_json(world, host, call).await.map(|response| decode(&response))
}

pub async fn query_json(world: &World, host: &Host, call: AdminCall) -> Result<Value, String> {
    let failed = |reason: &str| format!("{call:?} on node {}: {reason}", host.id);
    let sent = call.clone();
    let response = host.call(|node| async move { node.call(sent).await });
    let response = response.ok_or_else(|| failed("it does not run"))?.await;
    let response = response.map_err(|_| failed("the process ended"))?;
    let response = response.map_err(|error| failed(&error.to_string()))?;
    world.journal.count_admin_call(&call);
    Ok(response)
}

/// Fails unless there are no entries. The error quotes the first entry.
pub fn expect_none(what: &str, found: impl IntoIterator<Item: Debug>) -> Result<(), String> {
    found.into_iter().next().map_or(Ok(()), |first| Err(format!("{what}: {first:?}")))
}

pub fn expect_equal<T: PartialEq + Debug>(what: &str, found: T, expected: T) -> Result<(), String> {
    if found == expected {
        Ok(())
    } else {
        Err(format!("{what}: {found:?} instead of {expected:?}"))
    }
}
