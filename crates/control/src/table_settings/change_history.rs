//! Counts changes to settings whose change rate is limited. The time is part of the command.
//!
//! Tested here, and through `UpdateTable` in the `api` crate.

pub const DAY_MS: u64 = 24 * 3600 * 1000;
/// How long a change of the table class counts towards its limit (AWS: two in 30 days).
pub const CLASS_WINDOW_MS: u64 = 30 * DAY_MS;

/// The throughput decreases on the UTC day of `now_ms`, given `count` decreases on the day of `last_ms`.
pub fn decreases_today(count: u32, last_ms: Option<u64>, now_ms: u64) -> u32 {
    if last_ms.is_some_and(|last| last / DAY_MS == now_ms / DAY_MS) { count } else { 0 }
}

/// Records a change of the table class, and discards the changes that have left the window.
pub(crate) fn record_class_change(times_ms: &mut Vec<u64>, at_ms: u64) {
    times_ms.retain(|time| time.saturating_add(CLASS_WINDOW_MS) > at_ms);
    times_ms.push(at_ms);
}

/// Records a change of the encryption mode. AWS's 24-hour window begins with the first change after the previous
/// window has ended.
pub(crate) fn record_encryption_change(times_ms: &mut Vec<u64>, at_ms: u64) {
    if times_ms.first().is_some_and(|first| first.saturating_add(DAY_MS) <= at_ms) {
        times_ms.clear();
    }
    times_ms.push(at_ms);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_of_decreases_ends_at_midnight() {
        let noon = 20 * DAY_MS + DAY_MS / 2;
        assert_eq!(decreases_today(3, Some(noon), noon + DAY_MS / 2 - 1), 3);
        assert_eq!(decreases_today(3, Some(noon), noon + DAY_MS / 2), 0);
        assert_eq!(decreases_today(0, None, noon), 0);
    }

    #[test]
    fn changes_are_forgotten_when_they_count_no_more() {
        let mut class = Vec::new();
        for at_ms in [1, 2, CLASS_WINDOW_MS + 1] {
            record_class_change(&mut class, at_ms);
        }
        assert_eq!(class, [2, CLASS_WINDOW_MS + 1]);
        let mut encryption = Vec::new();
        for at_ms in [1, DAY_MS] {
            record_encryption_change(&mut encryption, at_ms);
        }
        assert_eq!(encryption, [1, DAY_MS], "one window from the first");
        record_encryption_change(&mut encryption, DAY_MS + 1);
        assert_eq!(encryption, [DAY_MS + 1]);
    }
}
