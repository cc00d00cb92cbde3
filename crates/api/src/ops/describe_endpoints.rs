//! DescribeEndpoints.

use meridian_wire::json::{Array, Object};

use crate::request::context::RequestContext;

/// How long clients may cache the endpoint: one day, as in DynamoDB.
const CACHE_MINUTES: u64 = 1440;

/// Returns this node as the only endpoint.
pub fn run(context: &RequestContext) -> Vec<u8> {
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    let mut list = Array::open(response.key("Endpoints"));
    let mut endpoint = Object::open(list.element());
    endpoint.text("Address", &context.endpoint).number("CachePeriodInMinutes", CACHE_MINUTES);
    endpoint.close();
    list.close();
    response.close();
    out
}
