//! Parses the times of flags.

use std::time::UNIX_EPOCH;

/// The first second that has a year of five digits: whoever writes more means milliseconds.
const SECONDS_END: u64 = 253_402_300_800;

/// A time as RFC 3339 writes it, or in seconds since the Unix epoch; ms since then.
pub fn moment(text: &str) -> Result<u64, String> {
    let ms = match text.parse::<u64>() {
        Ok(seconds) if seconds < SECONDS_END => Some(seconds * 1000),
        _ => written_ms(text),
    };
    ms.ok_or_else(|| {
        "write 2026-11-28T07:30:59Z (Z is UTC), 2026-11-28T08:30:59+01:00, or whole seconds since \
         1970"
            .to_owned()
    })
}

/// What `humantime` reads, which knows UTC only, and the same with an offset.
fn written_ms(text: &str) -> Option<u64> {
    let utc_ms = |text: &str| {
        let since = humantime::parse_rfc3339(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
        u64::try_from(since.as_millis()).ok()
    };
    let (local, zone) = text.split_at_checked(text.len().checked_sub("+01:00".len())?)?;
    let local_ms = || utc_ms(&format!("{local}+00:00"));
    let span_ms = |span: &str| utc_ms(&format!("1970-01-01T{span}:00Z"));
    if let Some(ahead) = zone.strip_prefix('+') {
        local_ms()?.checked_sub(span_ms(ahead)?)
    } else if let Some(behind) = zone.strip_prefix('-') {
        local_ms()?.checked_add(span_ms(behind)?)
    } else {
        utc_ms(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_written_in_several_ways() {
        let ms = 1_795_851_059_000;
        for text in [
            "2026-11-28T07:30:59Z",
            "2026-11-28T07:30:59+00:00",
            "2026-11-28T08:30:59+01:00",
            "2026-11-28T13:00:59+05:30",
            "2026-11-27T23:30:59-08:00",
            "1795851059",
        ] {
            assert_eq!(moment(text), Ok(ms), "{text}");
        }
        assert_eq!(moment("2026-11-28T07:30:59.250Z"), Ok(ms + 250));
        assert_eq!(moment("2026-11-28T08:30:59.250+01:00"), Ok(ms + 250));
    }

    #[test]
    fn an_invalid_time_is_refused_with_the_valid_forms() {
        for text in [
            "",
            "now",
            "2026-11-28",
            "2026-11-28T07:30:59",
            "2026-11-28T07:30:59Z+01:00",
            "2026-11-28T07:30:59+25:00",
            "1970-01-01T00:30:00+01:00",
            "1795851059000",
            "18446744073709551615",
        ] {
            assert!(moment(text).is_err_and(|why| why.contains("Z is UTC")), "{text}");
        }
    }
}
