//! Watches the applications' own requests, as the routers count them, for harm that must end an unattended drill.
//!
//! # Invariants
//!
//! - Counts that are missing or incomplete give a warning, and are never taken for an absence of harm.
//! - Times of a router are compared only with other times of that router.
//!
//! Tested below, and by `tests/operations/drills/test_guards.py`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use meridian_admin::tool_tables::is_application_table;
use meridian_admin::types::{Interruption, RouterTraffic, TableObjective, TableTraffic};
use meridian_admin::{calls, objectives};
use meridian_client::cluster_file::Cluster;
use tokio::time::{Instant, sleep};

use super::is_allowed;
use crate::cli::progress::Progress;
use crate::cluster::admin::Admin;
use crate::measure::traffic::{is_chronic_stall, is_stall};
use crate::report::duration;
use crate::safety::operator::Operator;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the requests for a table without an RTO objective may fail, unless the drill's objective is longer.
const FAILING_TIME_DEFAULT: Duration = Duration::from_secs(10);

/// How long the requests for each table may fail.
struct Limits<'a> {
    /// The patterns of `--allow-unavailable`.
    allowed: &'a [String],
    objectives: BTreeMap<String, TableObjective>,
    default_ms: u64,
}

/// What the counts of one router show.
#[derive(Debug, PartialEq, Eq)]
enum Finding {
    Unharmed,
    Unknown(String),
    Harmed(String),
}

/// Returns a description of the harm, once there is any.
pub(super) async fn await_harm(
    operator: &Operator,
    allowed: &[String],
    rto_max: Option<Duration>,
    progress: &Progress,
) -> String {
    let began = Instant::now();
    let warn = |warning: String| {
        if operator.add_notice(warning.clone()) {
            progress.warn(&warning);
        }
    };
    let cluster = match operator.access.cluster() {
        Ok(cluster) => cluster,
        Err(error) => return format!("{error:#}"),
    };
    let default_ms = to_ms(FAILING_TIME_DEFAULT.max(rto_max.unwrap_or_default()));
    let mut limits = Limits { allowed, objectives: BTreeMap::new(), default_ms };
    match objectives::of_cluster(&cluster).await {
        Ok(stored) => limits.objectives = stored.tables,
        Err(error) => {
            warn(format!("the default limit on failing requests applies to every table: {error:#}"))
        }
    }
    let routers = cluster.all_router_admins();
    if routers.is_empty() {
        warn("harm to applications cannot stop this drill, because the cluster file has no `router_admin`".to_owned());
    } else {
        progress.println(&format!(
            "the drill stops if an application's requests fail for longer than the table's RTO objective, or {} \
             without one",
            duration(default_ms as f64)
        ));
    }
    loop {
        let responses = join_all(routers.iter().map(|url| read(&cluster, url))).await;
        for (url, response) in routers.iter().zip(responses) {
            match limits.judge(&response, to_ms(began.elapsed())) {
                Finding::Unharmed => {}
                Finding::Unknown(reason) => {
                    warn(format!(
                        "the drill may not see harm to applications at the router {url}: {reason}"
                    ));
                }
                Finding::Harmed(harm) => return format!("at the router {url}, {harm}"),
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn read(cluster: &Cluster, url: &str) -> anyhow::Result<RouterTraffic> {
    Admin::new(url, cluster.secret.as_ref())?.send(&calls::router_traffic()).await
}

fn to_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl Limits<'_> {
    /// Judges a router's response for a drill that began `elapsed_ms` ago.
    fn judge(&self, response: &anyhow::Result<RouterTraffic>, elapsed_ms: u64) -> Finding {
        let traffic = match response {
            Ok(traffic) => traffic,
            Err(error) => return Finding::Unknown(format!("its counts cannot be read: {error:#}")),
        };
        let since_ms = traffic.now_ms.saturating_sub(elapsed_ms);
        if let Some(harm) = traffic.tables.iter().find_map(|table| self.harm(table, since_ms)) {
            return Finding::Harmed(harm);
        }
        traffic.incomplete_reason.clone().map_or(Finding::Unharmed, Finding::Unknown)
    }

    fn harm(&self, traffic: &TableTraffic, since_ms: u64) -> Option<String> {
        let table = &traffic.table;
        if !is_application_table(table) || is_allowed(table, self.allowed) {
            return None;
        }
        // Only a request ends an interruption, so one that no request has followed is not known to last. A stall
        // concerns one kind of request, so the table's other requests show nothing about it.
        let length_ms = |it: &Interruption| {
            let last_ms =
                it.last_failed_ms.filter(|_| is_stall(it)).unwrap_or(traffic.last_request_ms);
            last_ms.saturating_sub(it.began_ms.max(since_ms))
        };
        let interruption = traffic
            .interruptions
            .iter()
            .filter(|it| it.ended_ms.is_none() && it.failed > 0 && !is_chronic_stall(it, since_ms))
            .max_by_key(|it| length_ms(it))?;
        let lasted_ms = length_ms(interruption);
        let objective_ms = self.objectives.get(table).and_then(|objective| objective.rto_ms_max);
        let limit_ms = objective_ms.unwrap_or(self.default_ms);
        if lasted_ms <= limit_ms {
            return None;
        }
        Some(format!(
            "the requests for table {table} have failed for {}, which exceeds its limit of {} ({} failed, the last \
             with {}); see `meridian admin readiness`",
            duration(lasted_ms as f64),
            duration(limit_ms as f64),
            interruption.failed,
            interruption.error.as_deref().unwrap_or("no response"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW_MS: u64 = 100_000;

    /// A table whose requests have failed for this long.
    fn failing(table: &str, lasted_ms: u64) -> TableTraffic {
        let interruption = Interruption {
            region: "east".to_owned(),
            began_ms: NOW_MS - lasted_ms,
            failed: 3,
            ..Default::default()
        };
        TableTraffic {
            table: table.to_owned(),
            last_request_ms: NOW_MS,
            interruptions: vec![interruption],
            ..Default::default()
        }
    }

    fn counts(tables: Vec<TableTraffic>) -> RouterTraffic {
        RouterTraffic { now_ms: NOW_MS, tables, ..Default::default() }
    }

    fn judge(response: anyhow::Result<RouterTraffic>, elapsed_ms: u64) -> Finding {
        let objective = TableObjective { rto_ms_max: Some(2_000), ..Default::default() };
        let objectives = BTreeMap::from([("strict".to_owned(), objective)]);
        let allowed = ["scratch-*".to_owned()];
        Limits { allowed: &allowed, objectives, default_ms: 10_000 }.judge(&response, elapsed_ms)
    }

    #[test]
    fn only_lasting_failures_of_an_application_during_the_drill_are_harm() {
        let is_harm = |table| matches!(judge(Ok(counts(vec![table])), 60_000), Finding::Harmed(_));
        assert!(is_harm(failing("orders", 10_001)) && is_harm(failing("strict", 2_001)));
        assert!(!is_harm(failing("orders", 10_000)) && !is_harm(failing("strict", 2_000)));
        assert!(!is_harm(failing("scratch-1", 50_000)));
        assert!(!is_harm(failing("drill-00000000000000aa", 50_000)));
        assert!(!is_harm(TableTraffic { last_request_ms: 51_000, ..failing("orders", 50_000) }));
        let mut waited = failing("orders", 50_000);
        waited.interruptions[0].failed = 0;
        assert!(!is_harm(waited));
        let mut ended = failing("orders", 50_000);
        ended.interruptions[0].ended_ms = Some(51_000);
        assert!(!is_harm(ended));
        assert_eq!(judge(Ok(counts(vec![failing("orders", 50_000)])), 5_000), Finding::Unharmed);
    }

    #[test]
    fn a_stall_is_harm_only_while_its_own_requests_fail() {
        let is_harm = |lasted_ms: u64, last_failed_ms: u64| {
            let mut table = failing("orders", lasted_ms);
            table.interruptions[0].region.clear();
            table.interruptions[0].last_failed_ms = Some(last_failed_ms);
            matches!(judge(Ok(counts(vec![table])), 20_000), Finding::Harmed(_))
        };
        assert!(is_harm(15_000, NOW_MS));
        assert!(!is_harm(15_000, NOW_MS - 14_000), "the application stopped sending");
        assert!(!is_harm(90_000, NOW_MS), "it failed long before the drill");
    }

    proptest! {
        #[test]
        fn missing_counts_never_show_an_absence_of_harm(
            lasted_ms in prop::collection::vec(0..20_000u64, 0..4),
            kept in 0..4usize,
        ) {
            let tables = lasted_ms.iter().take(kept).map(|ms| failing("orders", *ms));
            let incomplete_reason = Some("too many tables".to_owned());
            let partial = RouterTraffic { incomplete_reason, ..counts(tables.collect()) };
            prop_assert_ne!(judge(Ok(partial), 60_000), Finding::Unharmed);
            prop_assert_ne!(judge(Err(anyhow::anyhow!("404")), 60_000), Finding::Unharmed);
        }
    }
}
