//! The region that a request is signed for: the regional listener routes by it, and the global listener warns if a
//! control-plane call is served elsewhere.
//!
//! # Invariants
//!
//! - The router does not verify the signature. The node does, and the signature covers the region.
//! - A refusal is retryable only if its cause can disappear without an operator's action.
//! - A refusal never reports a table as not found, because declarative tools would then recreate the table.
//!
//! Tested by `tests/regional.rs`.

use crate::Shared;
use http::Method;
use http::request::Parts;
use meridian_routing::forwarding::Route;
use meridian_routing::region_selector::Status;
use meridian_server::credentials::parse_signature;
use meridian_server::http::{Protocol, REFUSAL_CHARACTERS_MAX, target};
use meridian_wire::{ApiError, Operation};
use metrics::{Counter, counter};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Shortest time between two warnings about the same operation and signed region.
pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The route of a request that arrived at the regional listener.
pub(crate) fn route(shared: &Shared, head: &Parts, protocol: Protocol) -> Result<Route, ApiError> {
    let is_api_call = head.method == Method::POST || protocol == Protocol::Sts;
    let route = match parse_signature(head) {
        Ok(signature) => position(shared, &signature.scope.region).map(Route::Pinned),
        // Health checks and CORS preflights have no signature, and any region can respond to them.
        Err(ApiError::MissingAuthenticationToken) if !is_api_call => Ok(Route::Current),
        Err(ApiError::MissingAuthenticationToken) => Err(ApiError::IncompleteSignature(
            "This endpoint routes by the region in the request's signature, and the request is not \
             signed. Give the client a region and credentials."
                .to_owned(),
        )),
        Err(malformed) => Err(malformed),
    };
    route.map_err(|error| error.with_truncated_message(REFUSAL_CHARACTERS_MAX))
}

fn position(shared: &Shared, signed: &str) -> Result<usize, ApiError> {
    let names = || shared.config.regions.iter().map(|region| region.name.as_str());
    shared.position(signed).ok_or_else(|| {
        let reason = if shared.cluster_regions().contains(signed) {
            "That region is a witness, or is missing from `regions` in the router's configuration. "
        } else {
            ""
        };
        ApiError::InvalidSignature(format!(
            "Credential should be scoped to a valid region, not '{signed}'. {reason}This endpoint serves {}.",
            names().collect::<Vec<_>>().join(", ")
        ))
    })
}

/// Refuses a region that is out of service according to the cluster's record.
pub(crate) fn check_in_service(shared: &Shared, region: usize) -> Result<(), ApiError> {
    let Some(status) = shared.selector().out_of_service_status(region) else { return Ok(()) };
    let name = shared.name(region);
    let state =
        format!("Region {name} is {}, and this endpoint does not fail over.", status.name());
    Err(if status == Status::Recovering {
        ApiError::ServiceUnavailable(format!("{state} Retry when the region has caught up."))
    } else {
        ApiError::Validation(format!(
            "{state} An operator returns the region to service with `meridian admin region failback {name}`."
        ))
    })
}

/// The error for a region of which no node was reachable before the deadline.
pub(crate) fn unreachable(shared: &Shared, region: usize) -> ApiError {
    ApiError::ServiceUnavailable(format!(
        "No node of region {} is reachable, and this endpoint does not fail over. Retry later.",
        shared.name(region)
    ))
}

/// The error for a stream or regional table whose region is unreachable.
pub(crate) fn owner_unreachable_error(shared: &Shared, region: usize) -> ApiError {
    let name = shared.name(region);
    ApiError::ServiceUnavailable(format!(
        "The stream or table exists only in region {name}, which is unreachable. Retry when {name} is back."
    ))
}

/// Reports control-plane calls that the global listener forwarded to a region other than the one they were signed for.
pub(crate) struct RegionMismatchMonitor {
    total: Counter,
    /// The time of the last warning, by operation and signed region. Both come from finite sets.
    warned: Mutex<BTreeMap<(&'static str, String), Duration>>,
}

impl RegionMismatchMonitor {
    pub(crate) fn new() -> Self {
        let total = counter!("meridian_router_region_mismatches_total");
        RegionMismatchMonitor { total, warned: Mutex::default() }
    }

    /// Checks a request that the region with the index `serving` has responded to. Returns whether it logged a warning.
    pub(crate) fn check(
        &self,
        shared: &Shared,
        head: &Parts,
        serving: usize,
        now: Duration,
    ) -> bool {
        let operation = Operation::from_target(target(head)).filter(|it| !it.is_data_plane());
        let Some(operation) = operation.map(Operation::name) else { return false };
        let Ok(signature) = parse_signature(head) else { return false };
        let signed_for = signature.scope.region.as_str();
        let served_by = shared.name(serving);
        if signed_for == served_by || !shared.cluster_regions().contains(signed_for) {
            return false;
        }
        self.total.increment(1);
        let key = (operation, signed_for.to_owned());
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        if warned.get(&key).is_some_and(|last| now < *last + WARNING_INTERVAL) {
            return false;
        }
        warned.insert(key, now);
        tracing::warn!(
            operation,
            signed_for,
            served_by,
            "a control-plane call was served by another region than it was signed for; tools that manage \
             replicas, such as Terraform, must use `listen_regional`"
        );
        true
    }
}
