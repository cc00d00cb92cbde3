//! The names of the headers that clients, routers and nodes exchange.

use http::HeaderName;
use meridian_client::http::{NODE_HEADER, REGION_HEADER, RETRY_AFTER_HEADER};

pub(super) static CRC32: HeaderName = HeaderName::from_static("x-amz-crc32");
/// Marks a request that had no effect, and lists the regions that have all of its tables, separated by commas.
pub static RESEND_TO: HeaderName = HeaderName::from_static("x-meridian-resend-to");
/// The fencing tokens of a router's request. Even an empty header tells the node that the router can hold requests.
pub static FENCING: HeaderName = HeaderName::from_static("x-meridian-fencing");
/// Marks a request that had no effect, and that the router must resend once the traffic has moved.
pub static HOLD: HeaderName = HeaderName::from_static("x-meridian-hold");
/// In a router's request, this header asks for a leader hint. In the response, it contains the hint.
pub static LEADER: HeaderName = HeaderName::from_static("x-meridian-leader");
/// The id of the node that responds to a probe.
pub static NODE: HeaderName = HeaderName::from_static(NODE_HEADER);
pub static REGION: HeaderName = HeaderName::from_static(REGION_HEADER);
pub static TARGET: HeaderName = HeaderName::from_static("x-amz-target");
/// In a response to a router: the microseconds that the node worked on the request, without its wait for admission.
pub static WORK: HeaderName = HeaderName::from_static("x-meridian-work-us");
/// In a router's request: the router has recently throttled other requests for this node.
pub static THROTTLING: HeaderName = HeaderName::from_static("x-meridian-throttling");
/// The milliseconds for which an SDK waits at least before it retries.
pub static RETRY_AFTER: HeaderName = HeaderName::from_static(RETRY_AFTER_HEADER);
