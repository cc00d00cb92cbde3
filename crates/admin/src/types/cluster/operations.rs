//! Long operations, which continue even if the command that started them exits.

use crate::body::{requests, responses};
use crate::open_enum::open_enum;
use serde::{Deserialize, Serialize};

requests!(CancelRequest);
responses!(Operations, Operation);

open_enum! {
    pub enum OperationState {
        Running = "Running",
        Completed = "Completed",
        Cancelled = "Cancelled",
        Failed = "Failed",
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Operations {
    pub operations: Vec<Operation>,
    /// The revision of the responding node's global state. The response with the higher revision is more recent.
    pub revision: u64,
    /// The log index of the node's region group, which breaks ties between equal revisions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region_revision: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Operation {
    /// Its kind and its subject, such as `evacuate/eu-west-1` or `drain/4`.
    pub id: String,
    pub region: String,
    pub state: OperationState,
    /// The operation's progress, what it is waiting for, or why it failed.
    pub progress: String,
    pub started_ms: Option<u64>,
    pub ended_ms: Option<u64>,
    /// The node that executes an operation on a region.
    pub executor: Option<u64>,
    pub cancellable: bool,
    /// The time since the operation last made progress. Set only if that time is unusually long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CancelRequest {
    pub id: String,
}

impl Operations {
    /// Combines the responses of several nodes. Running operations come first, and then the most recent ones.
    pub fn merged(mut responses: Vec<Operations>) -> Operations {
        responses.sort_by_key(|response| {
            std::cmp::Reverse((response.revision, response.region_revision))
        });
        let revision = responses.first().map_or(0, |response| response.revision);
        let mut operations: Vec<_> =
            responses.into_iter().flat_map(|response| response.operations).collect();
        operations.sort_by(|left, right| left.id.cmp(&right.id));
        operations.dedup_by(|later, first| {
            let is_same = later.id == first.id;
            // Only the operation's own region knows of a stall.
            if is_same && later.stalled_ms > first.stalled_ms && later.state == first.state {
                std::mem::swap(later, first);
            }
            is_same
        });
        operations.sort_by_key(|it| {
            (it.state != OperationState::Running, std::cmp::Reverse(it.ended_ms))
        });
        Operations { operations, revision, region_revision: None }
    }
}
