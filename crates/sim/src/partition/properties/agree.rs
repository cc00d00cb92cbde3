//! Replicas agree at each log index. The recorder compares entries, outcomes and states as they are applied. This
//! module checks that no index was skipped.

use crate::partition::recorder::Record;
use meridian_base::LogIndex;

/// The property's name.
pub const NAME: &str = "replicas-agree";

pub fn check(record: &mut Record) {
    let first = record.entries.keys().next().map_or(0, |index| index.0);
    let missing = (first..).zip(record.entries.keys()).find(|(want, LogIndex(got))| want != got);
    if let Some((want, got)) = missing {
        record.violation(NAME, format!("no replica applied log index {want}, one applied {got}"));
    }
}
