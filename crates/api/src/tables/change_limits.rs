//! Rate limits on throughput decreases and on changes to the table class and the encryption.
//!
//! Tested here and by `api_tests/tables/change_limits.rs`. The error messages are DynamoDB's.

use meridian_control::change_history::{CLASS_WINDOW_MS, DAY_MS, decreases_today};
use meridian_control::region::TableRecord;
use meridian_control::table::Throughput;
use meridian_control::time::{iso_label, long_date};
use meridian_wire::ApiError;

/// The number of throughput decreases per UTC day that a table or index may make without waiting (AWS: quotas).
const FREE_DECREASES: u32 = 4;
/// The minimum interval between further decreases.
const DECREASE_INTERVAL_MS: u64 = 3600 * 1000;
/// The maximum number of table class changes in 30 days (AWS: quotas).
const CLASS_CHANGES: usize = 2;
/// The number of encryption changes in 24 hours that need no waiting.
const FREE_ENCRYPTION_CHANGES: usize = 4;
/// The minimum interval between further encryption changes.
const ENCRYPTION_INTERVAL_MS: u64 = 6 * 3600 * 1000;

fn limit_exceeded_error(detail: &str) -> ApiError {
    ApiError::LimitExceeded(format!("Subscriber limit exceeded: {detail}"))
}

/// Refuses to lower throughput too often. `last_ms` is the time of the last decrease, and `count` the
/// number of decreases on that day.
pub fn check_decrease(
    before: Option<Throughput>,
    after: Option<Throughput>,
    count: u32,
    last_ms: Option<u64>,
    now_ms: u64,
) -> Result<(), ApiError> {
    let Some(before) = before else { return Ok(()) };
    let Some(after) = after else { return Ok(()) };
    let Some(last) = last_ms else { return Ok(()) };
    let is_lower = after.read_units < before.read_units || after.write_units < before.write_units;
    let today = decreases_today(count, last_ms, now_ms);
    let midnight = (now_ms / DAY_MS + 1) * DAY_MS;
    let next = last.saturating_add(DECREASE_INTERVAL_MS).min(midnight);
    if !is_lower || today < FREE_DECREASES || now_ms >= next {
        return Ok(());
    }
    let date = |ms| format!("{} Coordinated Universal Time", long_date(ms));
    Err(limit_exceeded_error(&format!(
        "Provisioned throughput decreases are limited within a given UTC day. After the first \
         {FREE_DECREASES} decreases, each subsequent decrease in the same UTC day can be performed \
         at most once every {} seconds. Number of decreases today: {today}. Last decrease at {}. Next \
         decrease can be made at {}.",
        DECREASE_INTERVAL_MS / 1000,
        date(last),
        date(next)
    )))
}

/// Refuses to change the class too often, even to its current value.
pub fn check_class(table: &TableRecord, now_ms: u64) -> Result<(), ApiError> {
    let counts = |time: &&u64| time.saturating_add(CLASS_WINDOW_MS) > now_ms;
    if table.class_changed_ms.iter().filter(counts).count() < CLASS_CHANGES {
        return Ok(());
    }
    Err(limit_exceeded_error("Updates to TableClass are limited to 2 times in 30 day(s)."))
}

/// Refuses to change the encryption too often.
pub fn check_encryption(table: &TableRecord, now_ms: u64) -> Result<(), ApiError> {
    let times = &table.encryption_changed_ms;
    let Some(first) = times.first() else { return Ok(()) };
    let Some(last) = times.last() else { return Ok(()) };
    let end = first.saturating_add(DAY_MS);
    let next = last.saturating_add(ENCRYPTION_INTERVAL_MS).min(end);
    if times.len() < FREE_ENCRYPTION_CHANGES || now_ms >= next {
        return Ok(());
    }
    let date = |ms| format!("{}Z", iso_label(ms));
    Err(limit_exceeded_error(&format!(
        "Encryption mode changes are limited in the 24h window ending at {}. After the first \
         {FREE_ENCRYPTION_CHANGES} change, each subsequent change in the same window can be performed at \
         most once every {} seconds. Number of updates today: {}. Last change at {}. Next changes can \
         be made at {}.",
        date(end),
        ENCRYPTION_INTERVAL_MS / 1000,
        times.len(),
        date(*last),
        date(next)
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_four_decreases_one_an_hour_until_midnight() {
        let units = |units| Some(Throughput { read_units: units, write_units: units });
        let lower = |count, last_ms, now_ms| {
            check_decrease(units(2), units(1), count, Some(last_ms), now_ms)
        };
        // 2026-10-09T00:21:34Z.
        let last = 1_791_505_294_000;
        let refused = lower(4, last, last + 3_599_999).unwrap_err();
        let ApiError::LimitExceeded(text) = refused else { panic!("{refused:?}") };
        assert_eq!(
            text,
            "Subscriber limit exceeded: Provisioned throughput decreases are limited within a given \
             UTC day. After the first 4 decreases, each subsequent decrease in the same UTC day can be \
             performed at most once every 3600 seconds. Number of decreases today: 4. Last decrease at \
             Friday, October 9, 2026 at 12:21:34 AM Coordinated Universal Time. Next decrease can be \
             made at Friday, October 9, 2026 at 1:21:34 AM Coordinated Universal Time."
        );
        assert_eq!(lower(4, last, last + 3_600_000), Ok(()));
        assert_eq!(check_decrease(units(1), units(2), 4, Some(last), last), Ok(()));
        assert_eq!(lower(3, last, last), Ok(()));
        let late = last / DAY_MS * DAY_MS + DAY_MS - 60_000;
        assert!(lower(4, late, late + 59_999).is_err());
        assert_eq!(lower(4, late, late + 60_000), Ok(()), "midnight");
    }
}
