//! Notices, by which a router tells the nodes and the other routers that it has left a region.
//!
//! Routers post their notices to every node that they reach. A node keeps the union in memory and lists it in
//! `/admin/regions`, where the other routers read it.

use crate::body::requests;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use meridian_routing::notice::Notice;

/// The admin route of a node to which routers post a [`Notices`].
pub const NOTICES_PATH: &str = "/admin/notices";

requests!(Notices);

/// What a router posts. The response of `/admin/regions` has the same member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Notices {
    #[cfg_attr(test, schemars(with = "Vec<crate::notice::NoticeSchema>"))]
    pub notices: Vec<Notice>,
    /// The regions that wait for a failback in the posting router, with or without a notice, each with its
    /// `restored_ms` when it was left.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub abandoned: BTreeMap<String, u64>,
}

// Describes `Notice` in `openapi.json`, so that `routing` need not depend on schemars.
/// States that a group of routers has left a region, or has returned to it without a failback.
#[cfg(test)]
#[derive(Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename = "Notice")]
pub(crate) struct NoticeSchema {
    /// The region order of the routers that follow this notice.
    pub group: Vec<String>,
    pub region: String,
    /// The region's incarnation when it was left.
    pub incarnation: u64,
    /// The region's `restored_ms` when it was left; 0 if it had never been restored.
    pub restored_ms: u64,
    /// Exceeds that of every notice about the region that the router knew.
    pub sequence: u64,
    /// True if the group may use the region again: an operator returned it, or it was the last resort.
    pub withdrawn: bool,
    /// Why the region was left: `silent`, `refused` or `degraded`.
    pub reason: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_schema_has_the_fields_of_a_notice() {
        let notice = json!(Notice {
            group: vec!["a".to_owned()],
            region: "a".to_owned(),
            incarnation: 1,
            restored_ms: 2,
            sequence: 3,
            withdrawn: true,
            reason: "silent".to_owned(),
        });
        assert_eq!(json!(NoticeSchema::deserialize(&notice).unwrap()), notice);
    }
}
