//! An entry of the route table, and how a path is matched against it.

use super::access::Access;
use super::action::{Action, Unroutable};
use super::request::{Request, percent_decode};
use http::Method;
use meridian_control::identities::Kind;

pub(super) struct Route {
    pub method: Method,
    /// A segment in braces is a parameter. `{kind}` matches only `user`, `group` and `role`.
    pub path: &'static str,
    /// `None` if only routers serve the route.
    pub node_handler: Option<NodeHandler>,
}

pub(super) struct NodeHandler {
    pub access: Access,
    pub parse: fn(Request<'_, ()>) -> Result<Action, Unroutable>,
}

impl Route {
    /// Returns the values of the path parameters if the method and the decoded path match this route.
    pub fn match_path(&self, method: &Method, segments: &[String]) -> Option<Vec<String>> {
        let patterns = self.path.split('/').skip(1);
        if self.method != *method || patterns.clone().count() != segments.len() {
            return None;
        }
        let mut parameters = Vec::new();
        for (pattern, segment) in patterns.zip(segments) {
            if pattern == "{kind}" && Kind::from_name(segment).is_none() {
                return None;
            }
            if pattern.starts_with('{') {
                parameters.push(segment.clone());
            } else if pattern != segment {
                return None;
            }
        }
        Some(parameters)
    }

    /// Whether this route returns items, and `path` begins with the text before the route's first parameter.
    pub fn has_items_below(&self, path: &str) -> bool {
        let prefix = self.path.split_once('{').map_or(self.path, |(prefix, _)| prefix);
        self.node_handler.as_ref().is_some_and(|handler| handler.access.returns_items)
            && path.starts_with(prefix)
    }
}

/// Splits a path into its segments, and decodes each.
pub(super) fn decode_path(path: &str) -> Vec<String> {
    path.split('/').skip(1).map(percent_decode).collect()
}
