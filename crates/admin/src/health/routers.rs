//! Where each router sends traffic.
//!
//! Tested below.

use super::processes::report_exhaustion;
use super::report::{Cause, Command, Finding, NextStep, Report, Role, Runbook};
use crate::calls;
use crate::client::{AdminClient, CallError};
use crate::metrics::series;
use crate::types::{ClusterStatus, RegionState, RoutedRegion, RouterStatus};
use bytes::Bytes;
use http::Method;
use meridian_client::readable;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// The part of `/admin/router/status` that a router's metrics show. Unlike that route, the metrics need no credentials.
/// Returns `None` if the page names no current region, like that of a node.
pub fn status_from_metrics(page: &str) -> Option<RouterStatus> {
    let is_set = |metric: &str, name: &str| {
        series(page, metric)
            .any(|sample| sample.label("region") == Some(name) && sample.value > 0.0)
    };
    let current = series(page, "meridian_router_region_current");
    let regions = current.filter_map(|sample| {
        let name = sample.label("region")?;
        Some(RoutedRegion {
            name: name.to_owned(),
            current: sample.value > 0.0,
            healthy: is_set("meridian_router_region_healthy", name),
            abandoned: is_set("meridian_router_region_abandoned", name),
            slow_path: is_set("meridian_router_region_slow_path", name),
            ..RoutedRegion::default()
        })
    });
    let regions: Vec<RoutedRegion> = regions.collect();
    let current = regions.iter().find(|region| region.current)?.name.clone();
    let mut order: Vec<_> = series(page, "meridian_router_region_position").collect();
    order.sort_by(|left, right| left.value.total_cmp(&right.value));
    let group =
        order.iter().filter_map(|sample| sample.label("region")).map(str::to_owned).collect();
    let exhausted = series(page, "meridian_listener_exhausted").find(|sample| sample.value > 0.0);
    Some(RouterStatus {
        region: current,
        group,
        regions,
        exhausted_resource: exhausted.and_then(|it| it.label("resource")).map(str::to_owned),
        ..RouterStatus::default()
    })
}

/// Reports routers that have the same region order but send traffic to different regions.
fn find_splits<'r>(
    routers: impl Iterator<Item = (&'r str, &'r RouterStatus)>,
    report: &mut Report,
) {
    let mut groups: BTreeMap<Vec<&str>, Vec<(&str, &str)>> = BTreeMap::new();
    for (url, router) in routers {
        let order = router.group.iter().map(String::as_str).collect();
        groups.entry(order).or_default().push((url, router.region.as_str()));
    }
    for (order, routers) in groups {
        let mut used = order.iter().filter(|name| routers.iter().any(|(_, it)| it == *name));
        let (Some(preferred), Some(_)) = (used.next(), used.next()) else { continue };
        let targets: Vec<String> =
            routers.iter().map(|(url, to)| format!("{url} to {to}")).collect();
        let routers = routers.iter().map(|(url, _)| (*url).to_owned()).collect();
        report.concern(
            Runbook::Routers,
            format!(
                "the routers are split, so updates can be lost: they send {}",
                targets.join(", ")
            ),
            NextStep::run(
                format!("when all of them reach {preferred}"),
                Command::Failback { region: (*preferred).to_owned(), routers },
            ),
        );
    }
}

/// Reports the paths on which a router's probes are slow.
fn find_slow_paths(url: &str, router: &RouterStatus, report: &mut Report) {
    let regions = router.regions.iter().filter(|region| region.slow_path);
    let regions = regions.map(|region| {
        format!("region {} is slow, which delays requests but moves no traffic", region.name)
    });
    let nodes = router.nodes.iter().filter(|node| node.slow_path);
    let nodes = nodes.map(|node| {
        format!("the node at {} is slow, so the router may use other nodes instead", node.endpoint)
    });
    for target in regions.chain(nodes) {
        report.concerns.push(Finding::transient(
            Runbook::Routers,
            format!(
                "the path from the router at {url} to {target}; this clears by itself when the path is fast again"
            ),
            "if the path stays slow for minutes, check the network and the load of the hosts at both ends",
        ));
    }
}

/// When and why a router last left a region, if it remembers that.
fn describe_departure(router: &RouterStatus, region: &str) -> Option<String> {
    let moves = router.moves.iter().filter(|step| step.from == region);
    let last = moves.min_by_key(|step| step.age_ms)?;
    let reason = match last.reason.as_str() {
        "silent" => "its nodes did not answer in time".to_owned(),
        "refused" => "its nodes refused connections".to_owned(),
        "degraded" => "it was degraded".to_owned(),
        "behind" => "it had not caught up with the other regions".to_owned(),
        "notice" => "another router had left it".to_owned(),
        other => format!("of the reason `{other}`"),
    };
    let age = readable::duration(Duration::from_millis(last.age_ms));
    Some(format!("the router left {region} {age} ago, because {reason}"))
}

/// A router in the output of `admin status`.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct RouterRow {
    pub admin: String,
    pub traffic_to: Option<String>,
    pub last_move: Option<String>,
}

/// What a tool has learned from one router.
#[derive(Debug, Clone)]
pub struct RouterCheck {
    pub admin: String,
    pub status: Result<RouterStatus, String>,
    /// The status comes from the metrics, because the router requires the cluster secret.
    pub is_partial: bool,
}

impl RouterCheck {
    /// A router accepts no access keys, but its metrics need no credentials.
    pub async fn query(client: &AdminClient, timeout: Duration) -> RouterCheck {
        let mut status = client.send_within(&calls::router_status(), timeout).await;
        let mut is_partial = false;
        if status.as_ref().is_err_and(CallError::is_denied) {
            let page = client.call(Method::GET, "/metrics", Bytes::new(), timeout).await.ok();
            let partial =
                page.and_then(|it| status_from_metrics(&String::from_utf8_lossy(it.body())));
            if let Some(partial) = partial {
                status = Ok(partial);
                is_partial = true;
            }
        }
        let status = status.map_err(|error| error.to_string());
        RouterCheck { admin: client.url(), status, is_partial }
    }

    pub fn row(&self) -> RouterRow {
        let router = self.status.as_ref().ok();
        let moves = router.into_iter().flat_map(|it| &it.moves);
        let last_move = moves.min_by_key(|step| step.age_ms).map(|step| {
            let seconds = step.age_ms / 1000;
            format!("from {} {seconds} s ago ({})", step.from, step.reason)
        });
        let traffic_to = router.map(|it| it.region.clone());
        RouterRow { admin: self.admin.clone(), traffic_to, last_move }
    }
}

pub(super) fn find(status: &ClusterStatus, checks: &[RouterCheck], report: &mut Report) {
    let responses =
        checks.iter().filter_map(|it| Some((it.admin.as_str(), it.status.as_ref().ok()?)));
    find_splits(responses, report);
    for check in checks {
        let url = &check.admin;
        match &check.status {
            Ok(router) => check_router(url, router, status, report),
            Err(error) => {
                let what = format!("the router at {url} does not report its status: {error}");
                let next = NextStep::host(
                    "correct its URL, or on its host",
                    "systemctl start meridian-router",
                );
                let role = Role::Cause(Cause::Router(url.clone()));
                report
                    .problems
                    .push(Finding { role, ..Finding::new(Runbook::Routers, what, next) });
            }
        }
        if check.is_partial {
            report.warning(
                Runbook::FirstCluster,
                format!(
                    "the router at {url} does not report its status without the cluster secret, so only its metrics \
                     were checked"
                ),
                NextStep::admin("use the cluster secret", "status --cluster-secret-file FILE"),
            );
        }
    }
}

fn check_router(url: &str, router: &RouterStatus, status: &ClusterStatus, report: &mut Report) {
    for region in &router.regions {
        let name = region.name.as_str();
        let is_active = status.region_state(name) == Some(&RegionState::Active);
        let is_down = !status.members(name).is_empty() && !status.has_live_node(name);
        report.effects_of(Some(Cause::Region(name.to_owned())), |report| {
            if region.abandoned && is_active {
                let remark = match is_down {
                    true => format!("and sends traffic to {}", router.region),
                    false => "which is Active".to_owned(),
                };
                let mut finding = Finding::new(
                    Runbook::Failback,
                    format!("the router has abandoned region {name}, {remark}"),
                    NextStep::run(
                        "to return to it",
                        Command::Failback { region: name.to_owned(), routers: vec![url.to_owned()] },
                    ),
                );
                finding.details.extend(describe_departure(router, name).filter(|_| !is_down));
                report.problems.push(finding);
            } else if region.current && !region.healthy {
                report.problem(
                    Runbook::LostRegion,
                    format!("the router at {url} sends traffic to region {name}, where it reaches no healthy node"),
                    NextStep::admin("check the router's network and configuration, and the regions", "regions"),
                );
            }
        });
    }
    if let Some(resource) = &router.exhausted_resource {
        report_exhaustion(Runbook::Routers, &format!("the router at {url}"), resource, report);
    }
    find_slow_paths(url, router, report);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::Body;
    use crate::health::fixtures::with_regions;
    use crate::types::TrafficMove;
    use serde_json::json;

    fn router(region: &str, group: [&str; 2]) -> RouterStatus {
        RouterStatus {
            region: region.to_owned(),
            group: group.map(str::to_owned).to_vec(),
            ..Default::default()
        }
    }

    fn region(name: &str, abandoned: bool) -> RoutedRegion {
        RoutedRegion { name: name.to_owned(), abandoned, ..Default::default() }
    }

    #[test]
    fn the_metrics_show_where_traffic_goes() {
        let page = "meridian_router_region_current{region=\"us\"} 0\n\
                    meridian_router_region_current{region=\"eu\"} 1\n\
                    meridian_router_region_healthy{region=\"eu\"} 1\n\
                    meridian_router_region_abandoned{region=\"us\"} 1\n\
                    meridian_router_region_position{region=\"eu\"} 1\n\
                    meridian_router_region_position{region=\"us\"} 0\n";
        let expected = json!({"region": "eu", "group": ["us", "eu"], "nodes": [], "regions": [
            {"name": "us", "current": false, "healthy": false, "abandoned": true, "slow_path": false},
            {"name": "eu", "current": true, "healthy": true, "abandoned": false, "slow_path": false},
        ]});
        assert_eq!(status_from_metrics(page), Some(RouterStatus::from_json(&expected).unwrap()));
        assert_eq!(status_from_metrics("meridian_router_moves_total 0\n"), None);
    }

    #[test]
    fn a_router_that_accepts_no_clients_is_a_concern() {
        let page = "meridian_router_region_current{region=\"eu\"} 1\n\
                    meridian_router_region_healthy{region=\"eu\"} 1\n\
                    meridian_listener_exhausted{resource=\"memory\"} 0\n\
                    meridian_listener_exhausted{resource=\"connections\"} 1\n";
        let router = status_from_metrics(page).unwrap();
        let mut report = Report::default();
        check_router("http://r", &router, &ClusterStatus::default(), &mut report);
        let [concern] = &report.concerns[..] else { panic!("{report:?}") };
        assert!(concern.what.starts_with("the router at http://r accepts no new clients"));
    }

    #[test]
    fn only_routers_with_the_same_order_can_be_split() {
        let splits = |other: RouterStatus| {
            let first = router("eu", ["us", "eu"]);
            let mut report = Report::default();
            find_splits([("http://a", &first), ("http://b", &other)].into_iter(), &mut report);
            assert!(report.problems.is_empty());
            report.concerns
        };
        assert_eq!(splits(router("eu", ["us", "eu"])), []);
        assert_eq!(splits(router("us", ["eu", "us"])), []);
        let split = splits(router("us", ["us", "eu"]));
        assert!(split[0].what.ends_with("they send http://a to eu, http://b to us"), "{split:?}");
        let next = split[0].next.to_string();
        assert!(next.ends_with("failback us --router http://a --router http://b"), "{next}");
    }

    #[test]
    fn an_active_region_that_the_router_has_abandoned_is_a_problem() {
        let status = with_regions(&[
            ("us", RegionState::Active),
            ("eu", RegionState::Active),
            ("ap", RegionState::Lost),
        ]);
        let moved = TrafficMove {
            from: "us".into(),
            to: "eu".into(),
            reason: "silent".into(),
            last_resort: false,
            age_ms: 12_300,
        };
        let router = RouterStatus {
            region: "eu".into(),
            moves: vec![moved],
            regions: vec![region("us", true), region("eu", false), region("ap", true)],
            ..Default::default()
        };
        let mut report = Report::default();
        let check = RouterCheck { admin: "http://r".into(), status: Ok(router), is_partial: false };
        let row = check.row();
        find(&status, &[check], &mut report);
        assert_eq!(
            json!(row),
            json!({"admin": "http://r", "traffic_to": "eu", "last_move": "from us 12 s ago (silent)"})
        );
        let [problem] = &report.problems[..] else { panic!("{report:?}") };
        assert!(problem.details[0].ends_with("because its nodes did not answer in time"));
        assert!(
            problem.next.to_string().ends_with("meridian failback us --router http://r"),
            "{problem}"
        );
    }

    #[test]
    fn no_status_is_a_problem_and_a_partial_one_a_warning() {
        let counts = [Ok(RouterStatus::default()), Err("forbidden".to_owned())].map(|status| {
            let check =
                RouterCheck { admin: "http://r".into(), is_partial: status.is_ok(), status };
            let mut report = Report::default();
            find(&ClusterStatus::default(), &[check], &mut report);
            (report.problems.len(), report.warnings.len())
        });
        assert_eq!(counts, [(0, 1), (1, 0)]);
    }
}
