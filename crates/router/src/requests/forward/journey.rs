//! What forwarding learns about a request, apart from its response.

use crate::nodes::admission::TableKey;
use bytes::Bytes;
use meridian_api::leader_hint::LeaderRequest;
use meridian_wire::Operation;
use std::borrow::Cow;

#[derive(Debug, Default)]
pub(crate) struct Journey {
    /// The queue in which the request waits for admission.
    pub(crate) queue: TableKey,
    pub(crate) operation: Option<Operation>,
    /// The name or ARN of the table, if the request was parsed for a leader hint.
    pub(crate) leader_table: Option<Bytes>,
    /// The first region for which the request waited, or that left an attempt unanswered.
    pub(crate) waited_for: Option<usize>,
    /// Whether the router or a node held the request because traffic was moving.
    pub(crate) was_held: bool,
    /// Whether the last attempt went to a region that takes a share of the table's reads.
    pub(crate) is_shared_read: bool,
}

impl Journey {
    /// `request` was parsed from `body`.
    pub(super) fn record_table(&mut self, request: &LeaderRequest<'_>, body: &Bytes) {
        self.leader_table = Some(match &request.table {
            Cow::Borrowed(table) => body.slice_ref(table.as_bytes()),
            Cow::Owned(table) => Bytes::copy_from_slice(table.as_bytes()),
        });
    }

    pub(super) fn record_wait(&mut self, region: usize) {
        self.waited_for.get_or_insert(region);
    }

    pub(super) fn record_hold(&mut self, region: usize) {
        self.record_wait(region);
        self.was_held = true;
    }
}
