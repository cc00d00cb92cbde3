//! Numbers, durations, times and lists as people read them, for the command line, the console and the reports.
//!
//! Tested below.

use anstream::stream::RawStream;
use anstream::{AutoStream, ColorChoice};
use anstyle::{AnsiColor, Style};
use std::time::{Duration, UNIX_EPOCH};

/// The number of columns into which the output for people fits.
pub const COLUMNS_MAX: usize = 100;
/// The greatest lag of a replica that lacks no write. An idle partition reports its progress only every 500 ms, and a
/// node measures the lag at its own interval.
const IDLE_LAG_MS_MAX: f64 = 1_500.0;
/// How much an excerpt keeps of each end of a text.
const EXCERPT_END_BYTES: usize = 250;
/// The end of the year 9999, after which formatting fails.
const SECONDS_MAX: u64 = 253_402_300_799;

/// As in `1,234,567`.
pub fn count(value: f64) -> String {
    let digits = format!("{value:.0}");
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}

/// As in `1 table` and `2,500 tables`.
pub fn plural(number: usize, noun: &str) -> String {
    format!("{} {noun}{}", count(number as f64), if number == 1 { "" } else { "s" })
}

/// Like [`plural`], but without separators in the number, for text that scripts may read.
pub fn count_of(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub fn bytes(value: f64) -> String {
    let units = [("TB", 1e12), ("GB", 1e9), ("MB", 1e6), ("kB", 1e3)];
    match units.into_iter().find(|(_, size)| value >= *size) {
        Some((unit, size)) => format!("{:.1} {unit}", value / size),
        None => format!("{value:.0} B"),
    }
}

/// A measured duration in the unit that suits it, from `ms` to `h`. Only a whole number of units has no decimals, and an
/// infinite duration is `never`. From 10 ms on, a fraction of a millisecond is rounded up, as in the record of a drill.
pub fn milliseconds(ms: f64) -> String {
    // A difference of two measurements is not exact.
    let tenths = (ms * 10.0).round();
    let ms = if ms.abs() >= 10.0 { (tenths / 10.0).ceil() } else { ms };
    let (value, decimals, unit): (f64, usize, &str) = match ms.abs() {
        0.0 => (0.0, 0, "ms"),
        ..1_000.0 => (ms, 1, "ms"),
        ..10_000.0 => (ms / 1e3, 2, "s"),
        ..120_000.0 => (ms / 1e3, 1, "s"),
        ..7_200_000.0 => (ms / 60e3, 1, "min"),
        ..f64::INFINITY => (ms / 3_600e3, 1, "h"),
        _ => return "never".to_owned(),
    };
    let decimals = if value.fract() == 0.0 { 0 } else { decimals };
    format!("{value:.decimals$} {unit}")
}

/// Like [`milliseconds`], but rounded to whole seconds, minutes or hours, as suits an age.
pub fn duration(duration: Duration) -> String {
    let unit_s = match duration.as_secs() {
        0 => return "0 s".to_owned(),
        1..120 => 1.0,
        120..7_200 => 60.0,
        _ => 3_600.0,
    };
    milliseconds((duration.as_secs() as f64 / unit_s).round() * unit_s * 1e3)
}

/// Whether a replication lag is no greater than that of an idle table.
pub fn is_caught_up(lag_ms: f64) -> bool {
    lag_ms <= IDLE_LAG_MS_MAX
}

/// A replication lag, as `caught up` or `4.50 s behind`.
pub fn lag(lag_ms: f64) -> String {
    if is_caught_up(lag_ms) {
        return "caught up".to_owned();
    }
    format!("{} behind", milliseconds(lag_ms))
}

/// As in `2026-11-28 07:30:59 UTC`. `time_ms` counts from the Unix epoch.
pub fn time(time_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_secs((time_ms / 1000).min(SECONDS_MAX));
    humantime::format_rfc3339_seconds(time).to_string().replace('T', " ").replace('Z', " UTC")
}

/// As in `07:30:59 UTC (3 min ago)`. A time of another day has its date.
pub fn past_time(time_ms: u64, now_ms: u64) -> String {
    let then = time(time_ms);
    let now = time(now_ms);
    let shown = match then.split_once(' ') {
        Some((date, time_of_day)) if now.starts_with(date) => time_of_day,
        _ => &then,
    };
    format!("{shown} ({} ago)", duration(Duration::from_millis(now_ms.saturating_sub(time_ms))))
}

/// As in `a`, `a and b` and `a, b and c`.
pub fn list(names: &[impl AsRef<str>]) -> String {
    short_list(names, usize::MAX)
}

/// Like [`list`], but names at most `named_max` entries, as in `a, b and 2,498 more`.
pub fn short_list(names: &[impl AsRef<str>], named_max: usize) -> String {
    let mut parts = Vec::from_iter(names.iter().take(named_max).map(|it| it.as_ref().to_owned()));
    if names.len() > named_max {
        parts.push(format!("{} more", count((names.len() - named_max) as f64)));
    }
    let last = parts.pop().unwrap_or_default();
    if parts.is_empty() { last } else { format!("{} and {last}", parts.join(", ")) }
}

/// Omits the middle of a long text that is, or quotes, an operator's input. Both ends remain, because a parser's error
/// has the position before its quotation, and the reason after it.
pub fn excerpt(text: impl std::fmt::Display) -> String {
    let text = text.to_string();
    let text = text.trim_end();
    if text.len() <= 2 * EXCERPT_END_BYTES {
        return text.to_owned();
    }
    let head = &text[..text.floor_char_boundary(EXCERPT_END_BYTES)];
    let tail = &text[text.ceil_char_boundary(text.len() - EXCERPT_END_BYTES)..];
    format!("{head} […] {tail}")
}

/// Adds the initial capital and the full stop. Do not use it for a text that may begin with a name.
pub fn sentence(text: &str) -> String {
    let mut characters = text.trim_end_matches('.').chars();
    let first = characters.next().map(|it| it.to_ascii_uppercase());
    first.into_iter().chain(characters).chain(['.']).collect()
}

/// Breaks a text into lines of at most `columns` characters. A command in backticks stays on one line if it fits, and
/// a word is split only if it is longer than a line.
pub fn wrap(text: &str, columns: usize) -> Vec<String> {
    let columns = columns.max(1);
    let mut lines: Vec<String> = Vec::new();
    for word in unbreakable_parts(text, columns) {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < columns => {
                line.push(' ');
                line.push_str(&word);
            }
            _ => {
                let characters = Vec::from_iter(word.chars());
                lines.extend(characters.chunks(columns).map(String::from_iter));
            }
        }
    }
    lines
}

fn unbreakable_parts(text: &str, columns: usize) -> Vec<String> {
    let mut spans: Vec<Vec<&str>> = Vec::new();
    let mut is_quoted = false;
    for word in text.split_whitespace() {
        match spans.last_mut() {
            Some(span) if is_quoted => span.push(word),
            _ => spans.push(vec![word]),
        }
        is_quoted ^= word.matches('`').count() % 2 == 1;
    }
    let mut parts = Vec::new();
    for span in spans {
        let whole = span.join(" ");
        if whole.chars().count() <= columns {
            parts.push(whole);
        } else {
            parts.extend(span.into_iter().map(str::to_owned));
        }
    }
    parts
}

/// The meaning of a piece of output, which determines its colour on a terminal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Tone {
    #[default]
    Plain,
    Strong,
    Dim,
    Good,
    Warning,
    Bad,
    Command,
}

impl Tone {
    /// The text between the escape sequences of this tone.
    pub fn paint(self, text: &str) -> String {
        let style = match self {
            Tone::Plain => Style::new(),
            Tone::Strong => Style::new().bold(),
            Tone::Dim => Style::new().dimmed(),
            Tone::Good => AnsiColor::Green.on_default(),
            Tone::Warning => AnsiColor::Yellow.on_default(),
            Tone::Bad => AnsiColor::Red.on_default().bold(),
            Tone::Command => AnsiColor::Cyan.on_default(),
        };
        format!("{style}{text}{style:#}")
    }
}

/// Whether output to a stream has colour. As for the help, that depends on the terminal and on variables such as `NO_COLOR`.
pub fn has_colour(stream: &impl RawStream) -> bool {
    AutoStream::choice(stream) != ColorChoice::Never
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_the_unit_that_suits_it() {
        for (ms, text) in [
            (0.0, "0 ms"),
            (2.54, "2.5 ms"),
            (224.2, "225 ms"),
            (2_000.0, "2 s"),
            (2_040.0, "2.04 s"),
            (35_020.0, "35.0 s"),
            (150_000.0, "2.5 min"),
            (86_400_000.0, "24 h"),
            (f64::INFINITY, "never"),
        ] {
            assert_eq!(milliseconds(ms), text);
        }
        let ages = [300, 8_900, 190_000].map(Duration::from_millis);
        assert_eq!(ages.map(duration), ["0 s", "8 s", "3 min"]);
    }

    #[test]
    fn the_lag_of_an_idle_table_is_caught_up() {
        assert_eq!([46.0, 1_100.0, 4_500.0].map(lag), ["caught up", "caught up", "4.50 s behind"]);
    }

    #[test]
    fn a_past_time_has_its_date_unless_it_is_today() {
        let time_ms = 1_795_851_059_000;
        assert_eq!(past_time(time_ms, time_ms + 180_000), "07:30:59 UTC (3 min ago)");
        assert_eq!(past_time(time_ms, time_ms + 86_400_000), "2026-11-28 07:30:59 UTC (24 h ago)");
    }

    #[test]
    fn a_list_counts_the_entries_that_it_does_not_name() {
        assert_eq!(list(&["a"]), "a");
        assert_eq!(list(&["a", "b", "c"]), "a, b and c");
        assert_eq!(short_list(&["a", "b", "c", "d"], 2), "a, b and 2 more");
    }

    #[test]
    fn wrapping_keeps_a_command_whole_and_no_line_too_long() {
        assert_eq!(wrap("then run `a b c`.", 12), ["then run", "`a b c`."]);
        assert_eq!(wrap("`aaa bbb` cccccc", 4), ["`aaa", "bbb`", "cccc", "cc"]);
    }

    #[test]
    fn an_excerpt_keeps_both_ends_of_a_long_text() {
        assert_eq!(excerpt("short\n"), "short");
        let long = excerpt(format!("start{}end", "ü".repeat(10_000)));
        assert!(long.starts_with("startü") && long.ends_with("üend") && long.len() < 520, "{long}");
    }
}
