//! Routes the calls about a stream to the region in its ARN, whichever region takes the traffic.
//!
//! Each replica of a table has its own stream, with its own shards and positions. Consumers record a shard that is
//! not found as finished, so they get 503 while the stream's region is unreachable.
//!
//! Tested by `tests/owners.rs`.

use crate::Shared;
use http::request::Parts;
use meridian_routing::forwarding::Route;
use meridian_server::http::target;
use meridian_wire::Operation;
use meridian_wire::arn::arn_region;
use serde_json::Value;

/// Returns `None` for a call that is not about a stream, and for a stream of a region that is unknown or was removed.
pub(crate) fn route(shared: &Shared, head: &Parts, body: &[u8]) -> Option<Route> {
    let member = match Operation::from_target(target(head))? {
        Operation::DescribeStream | Operation::GetShardIterator => "StreamArn",
        // An iterator begins with the ARN.
        Operation::GetRecords => "ShardIterator",
        _ => return None,
    };
    let request: Value = serde_json::from_slice(body).ok()?;
    let name = arn_region(request.get(member)?.as_str()?)?;
    let region = shared.position(name)?;
    (!shared.removed().contains(&region)).then_some(Route::Owner(region))
}
