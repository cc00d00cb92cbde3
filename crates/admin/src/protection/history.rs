//! Finds the regions whose point-in-time recovery reaches back to a time.
//!
//! Tested by `tests.rs`.

use super::survey::{RegionalCopy, Survey};
use anyhow::{bail, ensure};
use meridian_client::readable;

/// The regions that may have the history of a table since `at_ms`, the most suitable first; never none. The survey
/// should include the restorable windows.
pub fn regions_with_history<'s>(
    survey: &'s Survey,
    table: &str,
    at_ms: u64,
) -> anyhow::Result<Vec<&'s str>> {
    let mut copies = survey.tables().remove(table).ok_or_else(|| survey.table_not_found(table))?;
    ensure!(
        copies.iter().all(|it| it.table.id == copies[0].table.id),
        "{} have different tables with the name {table}; choose one with --in REGION",
        readable::list(&Vec::from_iter(copies.iter().map(|it| it.region)))
    );
    let place = match survey.silent_regions().as_slice() {
        [] => String::new(),
        silent => format!(" ({} did not respond)", readable::list(silent)),
    };
    copies.retain(|it| it.table.recovery_days.is_some());
    ensure!(
        !copies.is_empty(),
        "{table} cannot be rewound, because no region has point-in-time recovery for it{place}. Restore a backup \
         (see `meridian admin backup list`), and run `meridian protect {table}` so that later changes can be undone"
    );
    let earliest_ms = copies.iter().map(history_start_ms).min();
    copies.retain(|it| history_start_ms(it) <= at_ms);
    if let Some(earliest_ms) = earliest_ms.filter(|_| copies.is_empty()) {
        bail!(
            "no region has the history of {table} at {}{place}. The earliest time is --to '{}'; for an earlier one, \
             restore a backup (see `meridian admin backup list`)",
            readable::time(at_ms),
            readable::time(earliest_ms.next_multiple_of(1000))
        );
    }
    copies.sort_by_key(|it| {
        let is_write_region = it.table.write_region.as_deref() == Some(it.region);
        (it.table.window.is_none(), !survey.is_active(it.region), !is_write_region)
    });
    Ok(copies.iter().map(|it| it.region).collect())
}

/// A history that has just begun, or that cannot be read, has no window yet.
fn history_start_ms(copy: &RegionalCopy<'_>) -> u64 {
    copy.table.window.map(|it| it.earliest_ms).or(copy.table.recovery_since_ms).unwrap_or(0)
}
