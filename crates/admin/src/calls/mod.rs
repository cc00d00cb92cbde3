//! The routes of the admin API.
//!
//! One table defines each route once. The functions that build calls, the parser, the access rules and the OpenAPI
//! description are all generated from that table.
//!
//! # Invariants
//!
//! - A request matches at most one route.
//! - The read permission alone gives no access to items or item keys.
//!
//! Tested by `calls/tests.rs`. The tests of `server::admin` check that nodes serve the routes.

mod access;
mod action;
mod call;
mod convert;
mod identities;
mod request;
mod route;
mod table;
#[cfg(test)]
mod tests;

pub use action::{Action, FaultCall, ParsedCall, Unroutable};
pub use call::{Call, RawCall};
pub use table::*;

use http::{Method, Uri};
use request::{Query, Request};
use route::NodeHandler;
use serde_json::Value;

/// Parses a request to the admin listener of a node.
pub fn parse(method: &Method, uri: &Uri, body: &Value) -> Result<ParsedCall, Unroutable> {
    let (handler, path_parameters) = find(method, uri.path()).ok_or(Unroutable::NotFound)?;
    let query = Query(uri.query().unwrap_or_default());
    let action = (handler.parse)(Request::new(&path_parameters, query, body))?;
    handler.access.apply(action, query)
}

/// Like [`parse`], for a caller that checks no permissions.
pub fn action(method: &Method, uri: &Uri, body: &Value) -> Result<Action, Unroutable> {
    Ok(parse(method, uri, body)?.action)
}

/// Whether the audit log records a request even if the caller is authorized.
pub fn is_audited(method: &Method, path: &str) -> bool {
    match find(method, path) {
        Some((handler, _)) => handler.access.is_audited(method),
        None => method == Method::POST || ROUTES.iter().any(|route| route.has_items_below(path)),
    }
}

/// Returns the handler of the route that matches, and the values of the route's path parameters.
fn find(method: &Method, path: &str) -> Option<(&'static NodeHandler, Vec<String>)> {
    let segments = route::decode_path(path);
    ROUTES.iter().find_map(|route| {
        Some((route.node_handler.as_ref()?, route.match_path(method, &segments)?))
    })
}
