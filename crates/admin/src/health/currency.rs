//! Regions that are catching up, that may be stale, or whose background writers are paused.
//!
//! Tested below.

use super::report::{Cause, Command, NextStep, Report, Runbook, format_table_names};
use crate::types::{ClusterStatus, Currency, RegionCurrency};

/// Catching up for a shorter time is normal after a restart or a reconnection, and fails no check.
const BRIEF_MS_MAX: u64 = 5_000;

pub(super) fn find(status: &ClusterStatus, report: &mut Report) {
    for region in &status.currency {
        let cause = region.unreachable.first().cloned().map(Cause::Region);
        report.effects_of(cause, |report| check_region(region, report));
    }
}

fn check_region(currency: &RegionCurrency, report: &mut Report) {
    let region = &currency.region;
    let missing_origins = currency.lacks.join(" and ");
    let tables = format_table_names(&currency.paused_tables.iter().map(String::as_str).collect());
    let paused = format!("rewinds, bulk puts and time to live are paused there for {tables}");
    let message = match &currency.state {
        Currency::Current if missing_origins.is_empty() => {
            let message = format!("region {region} is out of service, so {paused}");
            let next = NextStep::run("they continue after", Command::failback(region));
            return report.warning(Runbook::ReturningRegion, message, next);
        }
        Currency::Current => {
            format!("region {region} lacks the latest writes of {missing_origins}, so {paused}")
        }
        Currency::CatchingUp => format!(
            "region {region} is catching up with {missing_origins}, and takes no routed writes or strong reads; {paused}"
        ),
        Currency::MayBeStale => format!(
            "region {region} serves but may be stale, because it has not caught up with {missing_origins}; {paused}"
        ),
        Currency::Other(value) => {
            let message = format!(
                "the currency of region {region} was not checked (unknown value `{value}`)"
            );
            let next = NextStep::admin("use the release that the nodes run", "status");
            return report.concern(Runbook::ReturningRegion, message, next);
        }
    };
    let is_brief = currency.lacks_for_ms < BRIEF_MS_MAX && currency.state != Currency::MayBeStale;
    if is_brief {
        report.warning(Runbook::ReturningRegion, message, next_step(currency));
    } else if currency.state == Currency::Current {
        report.concern(Runbook::ReturningRegion, message, next_step(currency));
    } else {
        report.problem(Runbook::ReturningRegion, message, next_step(currency));
    }
}

fn next_step(currency: &RegionCurrency) -> NextStep {
    let Some(silent) = currency.unreachable.first() else {
        return NextStep::admin("this ends by itself when replication has caught up; see", "lag");
    };
    let advice = if currency.unconfirmed_losses.contains(silent) {
        format!(
            "{silent} was marked Lost automatically and may still serve clients; if it does not, confirm the loss"
        )
    } else {
        format!("bring {silent} back, or if it is lost")
    };
    NextStep::run(advice, Command::fail(silent))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(state: Currency, lacks_for_ms: u64) -> Report {
        let currency = RegionCurrency {
            region: "us".to_owned(),
            state,
            lacks: vec!["eu".to_owned()],
            lacks_for_ms,
            unreachable: vec!["eu".to_owned()],
            unconfirmed_losses: Vec::new(),
            paused_tables: vec!["orders".to_owned()],
        };
        let mut report = Report::default();
        find(&ClusterStatus { currency: vec![currency], ..ClusterStatus::default() }, &mut report);
        report
    }

    #[test]
    fn a_region_that_is_not_current_fails_the_check_unless_it_has_just_returned() {
        let counts = |state, ms| {
            let Report { problems, concerns, warnings } = report(state, ms);
            [problems.len(), concerns.len(), warnings.len()]
        };
        assert_eq!(counts(Currency::CatchingUp, 300), [0, 0, 1]);
        assert_eq!(counts(Currency::CatchingUp, 6_000), [1, 0, 0]);
        assert_eq!(counts(Currency::MayBeStale, 300), [1, 0, 0]);
        assert_eq!(counts(Currency::Current, 6_000), [0, 1, 0]);
    }

    #[test]
    fn the_finding_names_the_paused_tables_and_the_command() {
        let finding = report(Currency::MayBeStale, 20_000).problems[0].to_string();
        assert!(finding.contains("may be stale") && finding.contains("orders"), "{finding}");
        assert!(finding.ends_with("meridian admin region fail eu"), "{finding}");
    }
}
