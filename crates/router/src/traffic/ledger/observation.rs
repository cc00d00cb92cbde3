//! What the ledger is told about a request. Regions are indexes, and times are durations since the router started.

use std::net::IpAddr;
use std::time::Duration;

/// A request that has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request {
    pub(crate) kind: Kind,
    pub(crate) arrived: Duration,
    pub(crate) completed: Duration,
    /// The region that responded, unless it only took a share of the table's reads.
    pub(crate) region: Option<usize>,
    /// The first region for which the request waited, or that left an attempt unanswered.
    pub(crate) waited_for: Option<usize>,
    /// Whether the request was held because traffic was moving.
    pub(crate) was_held: bool,
}

/// Requests of different kinds can fail independently, so the success of one proves nothing about another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Kind {
    /// Distinguishes the operations of the API.
    pub(crate) operation: u16,
    pub(crate) is_write: bool,
    /// Whether the request is about one item, and only the leader of its partition can serve it.
    pub(crate) needs_leader: bool,
    pub(crate) has_several_tables: bool,
    /// The region of a request to the regional listener.
    pub(crate) pinned: Option<usize>,
}

/// Who a request claims to be from.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sender<'r> {
    /// The id of the access key. It is empty if the request is not signed.
    pub(crate) key: &'r [u8],
    pub(crate) address: IpAddr,
    /// Whether the response proves that a node accepted the signature, or requires none.
    pub(crate) is_authenticated: bool,
}

/// How a request ended for one of its tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Succeeded,
    /// The table evaluated the request and declined it, as for a failed condition. The table therefore works.
    Declined,
    /// The request is at fault, and shows nothing about the table.
    Invalid,
    /// With the code of the error.
    Rejected(Rejection, &'static str),
    /// With the code of the error.
    Unavailable(Unavailability, &'static str),
}

/// An error that is usual for some applications, and is an outage if it begins with a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rejection {
    Denied,
    NotFound,
    Throttled,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unavailability {
    /// No node responded before the deadline, or before the client gave up.
    Unanswered,
    /// The router or a node stated that a region which the request needs is unavailable.
    Refused,
    /// Any other error of a node with a 5xx status.
    ServerError,
    /// A batch returned all items of the table, which throttling can also cause.
    Unprocessed,
}
