//! Times in requests.

use std::time::Duration;

use meridian_wire::Node;

/// Half a millisecond, which rounds a time to the nearest millisecond.
const ROUNDING: Duration = Duration::from_micros(500);

/// Converts a timestamp to milliseconds since the Unix epoch. A time before 1970 or beyond `u64::MAX` saturates, and so
/// remains outside every valid range.
pub fn timestamp_ms(node: Option<Node>) -> Option<u64> {
    let Some(Node::Decimal(seconds)) = node else { return None };
    let since = Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX);
    let ms = since.saturating_add(ROUNDING).as_millis();
    Some(u64::try_from(ms).unwrap_or(u64::MAX))
}
