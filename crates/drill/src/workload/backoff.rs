//! The backoff of a client that repeats a throttled request. It follows the AWS SDKs' retry mode `standard`.

use std::time::Duration;

use meridian_client::dynamo::{Reply, is_throttling};

/// The longest random backoff after the first attempt. It doubles with each further attempt.
const FIRST_BACKOFF_MAX: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(20);
/// The most that `x-amz-retry-after` can add to the random backoff.
const EXTENSION_MAX: Duration = Duration::from_secs(5);

/// The backoff after the attempt with this number, counted from 1, or `None` if that attempt was not throttled.
pub fn after_throttling(reply: &Reply, attempt: u32) -> Option<Duration> {
    if !reply.outcome.error_code().is_some_and(is_throttling) {
        return None;
    }
    Some(backoff(attempt, reply.retry_after, rand::random()))
}

/// `jitter` is between 0 and 1.
fn backoff(attempt: u32, retry_after: Option<Duration>, jitter: f64) -> Duration {
    let factor = 2_u32.saturating_pow(attempt.saturating_sub(1));
    let random = FIRST_BACKOFF_MAX.saturating_mul(factor).min(BACKOFF_MAX).mul_f64(jitter);
    retry_after.unwrap_or_default().clamp(random, random + EXTENSION_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_doubles_up_to_a_limit_and_the_server_can_extend_it() {
        let ms = Duration::from_millis;
        let backoffs = [1, 2, 3, 100].map(|attempt| backoff(attempt, None, 0.5));
        assert_eq!(backoffs, [500, 1_000, 2_000, 10_000].map(ms));
        let backoffs = [100, 800, u64::MAX].map(|asked| backoff(1, Some(ms(asked)), 0.5));
        assert_eq!(backoffs, [500, 800, 5_500].map(ms));
    }
}
