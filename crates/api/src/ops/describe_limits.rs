//! DescribeLimits.

use meridian_wire::json::Object;

use crate::tables::quotas::{ACCOUNT_UNITS, TABLE_UNITS};

/// Returns DynamoDB's default quotas.
pub fn run() -> Vec<u8> {
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    response
        .number("AccountMaxReadCapacityUnits", ACCOUNT_UNITS)
        .number("AccountMaxWriteCapacityUnits", ACCOUNT_UNITS)
        .number("TableMaxReadCapacityUnits", TABLE_UNITS)
        .number("TableMaxWriteCapacityUnits", TABLE_UNITS);
    response.close();
    out
}
