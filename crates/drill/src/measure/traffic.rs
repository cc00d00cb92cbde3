//! What the applications' own requests experienced in a trial, from the routers' counts before and after it.
//!
//! # Invariants
//!
//! - A router's times are converted to the drill's clock by their age, so wall clocks need not agree.
//! - If a router's counts are missing or incomplete, the figures of the requests are lower bounds or unknown, and say why.
//! - Counts that were unavailable before the trial are told apart from counts that the trial has lost.
//!
//! Tested below, and by `rehearsal.rs`.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use meridian_admin::calls;
use meridian_admin::types::{Interruption, RouterTraffic, TableTraffic};
use meridian_client::cluster_file::Cluster;
use meridian_client::operator_key;

use crate::cluster::admin::Admin;
use crate::measure::rpo_rto::MS;
use crate::workload::record::{Clock, Nanos};

/// A stall that began this long before a drill is the application's usual state.
const CHRONIC_STALL_MS: u64 = 60_000;

const NO_ROUTER: &str = "the cluster file has no `router_admin` to read the requests from";

/// The counts of one router at one time.
#[derive(Debug, Clone)]
pub struct Reading {
    /// The router's admin URL.
    pub router: String,
    pub received: Nanos,
    /// The error completes a sentence whose subject is the router.
    pub counts: Result<RouterTraffic, String>,
}

/// A period in which the applications' requests for a table failed or waited at one router.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestOutage {
    pub from: Nanos,
    /// Absent if requests only waited.
    pub last_failed: Option<Nanos>,
    /// When a request succeeded again.
    pub until: Option<Nanos>,
    /// The code of the newest error.
    pub error: Option<String>,
}

/// The applications' requests for one table in a trial, through all routers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TableRequests {
    pub succeeded: u64,
    pub failed: u64,
    pub outages: Vec<RequestOutage>,
    /// Why evidence was lost in the trial, which leaves the table's RTO without an upper bound.
    pub gap: Option<String>,
    /// Why the drill had no complete counts even before the trial. The probes stand in for the missing requests.
    pub uncounted: Option<String>,
}

impl TableRequests {
    /// Why requests may be missing. Absent if every router has counted all of them.
    pub fn incomplete_reason(&self) -> Option<&String> {
        self.gap.as_ref().or(self.uncounted.as_ref())
    }
}

/// The applications' requests in a trial.
#[derive(Debug, Default)]
pub struct TrialTraffic {
    tables: BTreeMap<String, TableRequests>,
    /// These two apply to every table; see [`TableRequests`].
    gaps: Vec<String>,
    uncounted: Vec<String>,
}

/// Reads the counts of every router in the cluster file.
pub async fn read(cluster: &Cluster, clock: Clock) -> Vec<Reading> {
    let read_router = async |router: String| {
        let counts = query(cluster, &router).await;
        Reading { router, received: clock.now(), counts }
    };
    join_all(cluster.all_router_admins().into_iter().map(read_router)).await
}

async fn query(cluster: &Cluster, router: &str) -> Result<RouterTraffic, String> {
    let response = async {
        let admin = Admin::new(router, cluster.secret.as_ref())?;
        admin.send(&calls::router_traffic()).await
    };
    match response.await {
        Ok(counts) => Ok(counts),
        Err(error) if operator_key::get().is_some() => Err(format!(
            "did not report its counts ({error:#}); routers accept only the cluster secret, so give \
             --cluster-secret-file instead of an access key"
        )),
        Err(error) => Err(format!("did not report its counts ({error:#})")),
    }
}

impl TrialTraffic {
    /// `t0` is the start of the trial's first step, which lies between the two readings.
    pub fn between(before: &[Reading], after: &[Reading], t0: Nanos) -> TrialTraffic {
        let mut traffic = TrialTraffic::default();
        if before.is_empty() && after.is_empty() {
            traffic.uncounted.push(NO_ROUTER.to_owned());
        }
        for first in before {
            if after.iter().all(|last| last.router != first.router) {
                traffic.add_gap(&first.router, "was not read after the trial");
            }
        }
        for last in after {
            let first = before.iter().find(|first| first.router == last.router);
            traffic.add_router(first, last, t0);
        }
        traffic
    }

    /// Lets the probes stand in for the counts that routers have lost. Behind a load balancer, a router is expected to
    /// fail with its region, and the probes take the same path as the applications' requests.
    pub fn accept_lost_routers(&mut self) {
        self.uncounted.append(&mut self.gaps);
    }

    /// Records that a load balancer sends requests directly to the nodes.
    pub fn note_bypassed_routers(&mut self) {
        let reason = "only routers count requests, and the load balancer bypasses them";
        self.uncounted.retain(|known| known != NO_ROUTER);
        self.uncounted.insert(0, reason.to_owned());
    }

    pub fn of_table(&self, table: &str) -> TableRequests {
        let mut requests = self.tables.get(table).cloned().unwrap_or_default();
        requests.gap = self.gaps.first().cloned().or(requests.gap);
        requests.uncounted = self.uncounted.first().cloned();
        requests
    }

    /// Why requests for any table may be missing.
    pub fn incomplete_reasons(&self) -> impl Iterator<Item = &String> {
        self.gaps.iter().chain(&self.uncounted)
    }

    fn add_uncounted(&mut self, router: &str, predicate: &str) {
        self.uncounted.push(format!("the router at {router} {predicate}"));
    }

    fn add_gap(&mut self, router: &str, predicate: &str) {
        self.gaps.push(format!("the router at {router} {predicate}"));
    }

    fn add_router(&mut self, first: Option<&Reading>, last: &Reading, t0: Nanos) {
        let earlier = first.and_then(|first| first.counts.as_ref().ok());
        let counts = match &last.counts {
            Ok(counts) => counts,
            Err(predicate) if earlier.is_none() => {
                return self.add_uncounted(&last.router, predicate);
            }
            Err(predicate) => return self.add_gap(&last.router, predicate),
        };
        // Without an earlier reading, the totals may include requests from before the trial.
        let mut baseline: Option<BTreeMap<&str, &TableTraffic>> = None;
        match earlier {
            Some(earlier) if earlier.process_id == counts.process_id => {
                baseline = Some(earlier.tables.iter().map(|it| (it.table.as_str(), it)).collect());
            }
            Some(_) => {
                self.add_gap(&last.router, "restarted during the trial, and lost its counts");
                baseline = Some(BTreeMap::new());
            }
            None => self.add_uncounted(&last.router, "did not report its counts before the trial"),
        }
        if let Some(reason) = &counts.incomplete_reason {
            let predicate = format!("did not count every request: {reason}");
            if earlier.is_some_and(|earlier| earlier.incomplete_reason.is_none()) {
                self.add_gap(&last.router, &predicate);
            } else {
                self.add_uncounted(&last.router, &predicate);
            }
        }
        let to_drill_time = |router_ms: u64| {
            let age_ms = counts.now_ms.saturating_sub(router_ms);
            last.received.saturating_sub(age_ms.saturating_mul(MS))
        };
        for table in &counts.tables {
            let requests = self.tables.entry(table.table.clone()).or_default();
            if let Some(baseline) = &baseline {
                let earlier = baseline.get(table.table.as_str());
                let succeeded = earlier.map_or(0, |earlier| earlier.succeeded);
                let failed = earlier.map_or(0, |earlier| earlier.failed);
                requests.succeeded += table.succeeded.saturating_sub(succeeded);
                requests.failed += table.failed.saturating_sub(failed);
            }
            for interruption in &table.interruptions {
                if earlier.is_some_and(|earlier| is_chronic_stall(interruption, earlier.now_ms)) {
                    continue;
                }
                let Some(outage) = outage_since(t0, interruption, to_drill_time) else { continue };
                if is_doubt(interruption) {
                    let router = &last.router;
                    let error = outage.error.as_deref().unwrap_or("an error");
                    requests.gap = Some(format!(
                        "an application got {error} through the router at {router}, and no request has shown \
                         when it recovered; see `meridian admin readiness`"
                    ));
                } else {
                    // The router's total has only the failures that a region explains.
                    if is_stall(interruption) {
                        requests.failed += interruption.failed;
                    }
                    requests.outages.push(outage);
                }
            }
            if table.interruptions_dropped_until_ms.is_some_and(|ms| to_drill_time(ms) > t0) {
                let router = &last.router;
                requests.gap =
                    Some(format!("the router at {router} kept only the newest interruptions"));
            }
        }
    }
}

/// Whether requests failed or waited although no region was silent and no traffic moved, as after the loss of a node.
pub fn is_stall(interruption: &Interruption) -> bool {
    interruption.region.is_empty()
}

/// `since_ms` is the router's time at which the drill began to observe.
pub fn is_chronic_stall(interruption: &Interruption, since_ms: u64) -> bool {
    is_stall(interruption) && interruption.began_ms + CHRONIC_STALL_MS < since_ms
}

/// Whether the router cannot tell if the table served an application again. That proves no outage.
fn is_doubt(interruption: &Interruption) -> bool {
    interruption.failed == 0 && interruption.ended_ms.is_none()
}

/// The part of an interruption after `t0`. An earlier one stays open if the application has sent nothing since, so only
/// a later failure or the end of a wait makes it part of the trial.
fn outage_since(
    t0: Nanos,
    interruption: &Interruption,
    to_drill_time: impl Fn(u64) -> Nanos,
) -> Option<RequestOutage> {
    let last_failed = interruption.last_failed_ms.map(&to_drill_time);
    let until = interruption.ended_ms.map(&to_drill_time);
    if last_failed.or(until)? < t0 {
        return None;
    }
    let from = to_drill_time(interruption.began_ms).max(t0);
    Some(RequestOutage { from, last_failed, until, error: interruption.error.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::rpo_rto::SECOND;
    use proptest::prelude::*;

    /// The router's clock is this far ahead of the drill's.
    const OFFSET_MS: u64 = 7_000_000;
    const T0: Nanos = 10 * SECOND;

    fn reading(router: &str, at_s: u64, succeeded: u64, failing_s: &[[u64; 2]]) -> Reading {
        let interruption = |span: &[u64; 2]| Interruption {
            region: "east".to_owned(),
            began_ms: OFFSET_MS + span[0] * 1_000,
            last_failed_ms: Some(OFFSET_MS + span[1] * 1_000),
            failed: 1,
            ..Interruption::default()
        };
        let table = TableTraffic {
            table: "orders".to_owned(),
            succeeded,
            failed: failing_s.len() as u64,
            interruptions: failing_s.iter().map(interruption).collect(),
            ..TableTraffic::default()
        };
        let now_ms = OFFSET_MS + at_s * 1_000;
        let counts = RouterTraffic { now_ms, tables: vec![table], ..RouterTraffic::default() };
        Reading { router: router.to_owned(), received: at_s * SECOND, counts: Ok(counts) }
    }

    #[test]
    fn the_requests_of_all_routers_since_the_first_reading_are_added() {
        let before = [reading("a", 5, 100, &[[1, 2]]), reading("b", 5, 7, &[])];
        let after = [reading("a", 60, 130, &[[1, 2], [9, 14]]), reading("b", 61, 9, &[])];
        let traffic = TrialTraffic::between(&before, &after, T0);
        let outage =
            RequestOutage { from: T0, last_failed: Some(14 * SECOND), ..Default::default() };
        let expected =
            TableRequests { succeeded: 32, failed: 1, outages: vec![outage], ..Default::default() };
        assert_eq!(traffic.of_table("orders"), expected);
        assert_eq!(traffic.of_table("idle"), TableRequests::default());
    }

    #[test]
    fn a_stall_counts_unless_it_is_chronic() {
        for began_s in [1, 101] {
            let mut last = reading("a", 160, 30, &[[began_s, 120]]);
            let table = &mut last.counts.as_mut().unwrap().tables[0];
            table.failed = 0;
            table.interruptions[0].region.clear();
            let traffic = TrialTraffic::between(&[reading("a", 95, 0, &[])], &[last], 100 * SECOND);
            let orders = traffic.of_table("orders");
            assert_eq!(orders.outages.len(), usize::from(began_s == 101));
            assert_eq!(orders.failed, u64::from(began_s == 101));
        }
    }

    #[test]
    fn a_restarted_router_gives_a_lower_bound() {
        let mut restarted = reading("a", 60, 30, &[[20, 25]]);
        restarted.counts.as_mut().unwrap().process_id = "new".to_owned();
        let traffic = TrialTraffic::between(&[reading("a", 5, 100, &[])], &[restarted], T0);
        let orders = traffic.of_table("orders");
        assert_eq!(orders.succeeded, 30);
        assert_eq!(orders.outages.len(), 1);
        assert!(traffic.of_table("idle").gap.unwrap().contains("restarted"));
    }

    #[test]
    fn behind_a_load_balancer_the_counts_stay_incomplete() {
        let mut down = reading("a", 60, 0, &[]);
        down.counts = Err("did not respond".to_owned());
        let mut traffic = TrialTraffic::between(&[reading("a", 5, 0, &[])], &[down], T0);
        traffic.accept_lost_routers();
        let orders = traffic.of_table("orders");
        assert!(orders.gap.is_none() && orders.uncounted.is_some(), "{orders:?}");

        let whole = [reading("a", 5, 0, &[])];
        for readings in [&whole[..], &whole[..0]] {
            let mut traffic = TrialTraffic::between(readings, readings, T0);
            traffic.note_bypassed_routers();
            assert_eq!(traffic.incomplete_reasons().count(), 1);
        }
    }

    #[test]
    fn a_doubt_in_the_trial_is_a_gap_and_no_outage() {
        for at_s in [2, 20] {
            let mut last = reading("a", 60, 30, &[[at_s, at_s]]);
            last.counts.as_mut().unwrap().tables[0].interruptions[0].failed = 0;
            let traffic = TrialTraffic::between(&[reading("a", 5, 0, &[])], &[last], T0);
            let orders = traffic.of_table("orders");
            assert!(orders.outages.is_empty());
            assert_eq!(orders.gap.is_some(), at_s == 20);
        }
    }

    #[test]
    fn counts_that_were_never_available_are_not_lost() {
        let whole = vec![reading("a", 60, 1, &[])];
        let mut denied = whole.clone();
        denied[0].counts = Err("refused the key".to_owned());
        let mut partial = whole.clone();
        partial[0].counts.as_mut().unwrap().incomplete_reason = Some("too many tables".to_owned());
        let none = Vec::new();
        for (before, after, is_lost) in [
            (&none, &none, false),
            (&denied, &denied, false),
            (&partial, &partial, false),
            (&whole, &denied, true),
            (&whole, &partial, true),
        ] {
            let orders = TrialTraffic::between(before, after, T0).of_table("orders");
            assert_eq!(orders.gap.is_some(), is_lost, "{orders:?}");
            assert_eq!(orders.uncounted.is_some(), !is_lost, "{orders:?}");
        }
    }

    proptest! {
        #[test]
        fn every_missing_reading_is_reported(is_lost in any::<[bool; 4]>()) {
            let mut readings = ["a", "b", "a", "b"].map(|router| reading(router, 60, 1, &[]));
            for index in (0..4).filter(|index| is_lost[*index]) {
                readings[index].counts = Err("did not respond".to_owned());
            }
            let traffic = TrialTraffic::between(&readings[..2], &readings[2..], T0);
            let orders = traffic.of_table("orders");
            prop_assert_eq!(orders.incomplete_reason().is_some(), is_lost.contains(&true));
        }
    }
}
