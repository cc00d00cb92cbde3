//! Where each router sends traffic.

use super::report::{NextStep, Report, Runbook};
use crate::client::CallError;
use crate::metrics::series;
use crate::types::{ClusterStatus, RegionState, RoutedRegion, RouterStatus};
use serde::Serialize;
use std::collections::BTreeMap;

/// The part of `/admin/router/status` that a router's metrics show. Unlike that route, they need no credentials.
/// None for a release that lacks these metrics.
pub fn status_of_metrics(page: &str) -> Option<RouterStatus> {
    let is_set = |metric: &str, name: &str| {
        series(page, metric).any(|one| one.label("region") == Some(name) && one.value > 0.0)
    };
    let current = series(page, "meridian_router_region_current");
    let regions = current.filter_map(|one| {
        let name = one.label("region")?;
        Some(RoutedRegion {
            name: name.to_owned(),
            current: one.value > 0.0,
            healthy: is_set("meridian_router_region_healthy", name),
            abandoned: is_set("meridian_router_region_abandoned", name),
            slow_path: is_set("meridian_router_region_slow_path", name),
            ..RoutedRegion::default()
        })
    });
    let regions: Vec<RoutedRegion> = regions.collect();
    let current = regions.iter().find(|region| region.current)?.name.clone();
    let mut order: Vec<_> = series(page, "meridian_router_region_position").collect();
    order.sort_by(|one, other| one.value.total_cmp(&other.value));
    let group = order.iter().filter_map(|one| one.label("region")).map(str::to_owned).collect();
    Some(RouterStatus { region: current, group: Some(group), regions, ..RouterStatus::default() })
}

/// Reports routers that have the same region order but send traffic to different regions.
pub fn find_splits<'r>(
    routers: impl Iterator<Item = (&'r str, &'r RouterStatus)>,
    report: &mut Report,
) {
    let mut groups: BTreeMap<Vec<&str>, Vec<(&str, &str)>> = BTreeMap::new();
    for (url, router) in routers {
        let order = match &router.group {
            Some(group) => group.iter().map(String::as_str).collect(),
            // Releases before 0.4.0 list their regions in order.
            None => router.regions.iter().map(|region| region.name.as_str()).collect(),
        };
        groups.entry(order).or_default().push((url, router.region.as_str()));
    }
    for (order, routers) in groups {
        let mut used = order.iter().filter(|name| routers.iter().any(|(_, it)| it == *name));
        let (Some(preferred), Some(_)) = (used.next(), used.next()) else { continue };
        let targets: Vec<String> =
            routers.iter().map(|(url, to)| format!("{url} to {to}")).collect();
        let flags: String = routers.iter().map(|(url, _)| format!(" --router {url}")).collect();
        report.concern(
            Runbook::Routers,
            format!(
                "the routers are split, so updates can be lost: they send {}",
                targets.join(", ")
            ),
            NextStep::admin(
                format!("when all of them reach {preferred}"),
                format!("region failback {preferred}{flags}"),
            ),
        );
    }
}

/// Reports the paths on which a router's probes are slow.
fn find_slow_paths(url: &str, router: &RouterStatus, report: &mut Report) {
    let regions = router.regions.iter().filter(|one| one.slow_path);
    let regions = regions.map(|region| format!("region {}", region.name.as_str()));
    let nodes = router.nodes.iter().filter(|one| one.slow_path);
    let nodes = nodes.map(|node| format!("the node at {}", node.endpoint.as_str()));
    for target in regions.chain(nodes) {
        report.concern(
            Runbook::Routers,
            format!("the path from the router at {url} to {target} is slow"),
            NextStep::admin("check the network between them, and compare", "regions"),
        );
    }
}

/// A router in the output of `admin status`.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct RouterRow {
    pub admin: String,
    pub traffic_to: Option<String>,
    pub last_move: Option<String>,
}

/// The row of the router at `url`. `status` is the cluster's.
pub fn row(
    url: &str,
    response: &Result<RouterStatus, CallError>,
    status: &ClusterStatus,
    report: &mut Report,
) -> RouterRow {
    let router = match response {
        Ok(router) => router,
        Err(error) => {
            let what = format!("the router at {url} does not report its status: {error}");
            match error {
                CallError::Refused { status: 401 | 403, .. } => {
                    report.warning(
                        Runbook::FirstCluster,
                        what,
                        NextStep::admin(
                            "use the cluster secret",
                            "status --cluster-secret-file FILE",
                        ),
                    );
                }
                _ => report.problem(
                    Runbook::LostRegion,
                    what,
                    NextStep::host(
                        "correct its URL, or on its host",
                        "systemctl start meridian-router",
                    ),
                ),
            }
            return RouterRow { admin: url.to_owned(), traffic_to: None, last_move: None };
        }
    };
    let is_active = |name| status.region_state(name) == Some(&RegionState::Active);
    for region in &router.regions {
        let name = region.name.as_str();
        if region.abandoned && is_active(name) {
            report.problem(
                Runbook::Failback,
                format!("the router has abandoned region {name}, which is Active"),
                NextStep::admin(
                    "to return to it",
                    format!("region failback {name} --router {url}"),
                ),
            );
        } else if region.current && !region.healthy {
            report.problem(Runbook::LostRegion,
                format!("the router at {url} sends traffic to region {name}, where it reaches no healthy node"),
                NextStep::admin("check the router's network and configuration, and the regions", "regions"),
            );
        }
    }
    find_slow_paths(url, router, report);
    let last = router.moves.iter().flatten().min_by_key(|step| step.age_ms).map(|step| {
        let seconds = step.age_ms / 1000;
        format!("from {} {seconds} s ago ({})", step.from.as_str(), step.reason.as_str())
    });
    RouterRow { admin: url.to_owned(), traffic_to: Some(router.region.clone()), last_move: last }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::Body;
    use crate::error::ErrorCode;
    use crate::health::fixtures::with_regions;
    use crate::types::TrafficMove;
    use serde_json::json;

    fn router(region: &str, group: [&str; 2]) -> RouterStatus {
        RouterStatus {
            region: region.to_owned(),
            group: Some(group.map(str::to_owned).to_vec()),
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
        assert_eq!(status_of_metrics(page), Some(RouterStatus::from_json(&expected).unwrap()));
        assert_eq!(status_of_metrics("meridian_router_moves_total 0\n"), None);
    }

    #[test]
    fn only_routers_with_the_same_order_can_be_split() {
        let splits = |other: RouterStatus| {
            let (first, mut report) = (router("eu", ["us", "eu"]), Report::default());
            find_splits([("http://a", &first), ("http://b", &other)].into_iter(), &mut report);
            assert!(report.problems.is_empty());
            report.concerns
        };
        assert_eq!(splits(router("eu", ["us", "eu"])), []);
        assert_eq!(splits(router("us", ["eu", "us"])), []);
        let regions = vec![region("us", false), region("eu", false)];
        let old = splits(RouterStatus { region: "us".into(), regions, ..Default::default() });
        assert!(old[0].what.ends_with("they send http://a to eu, http://b to us"), "{old:?}");
        assert!(
            old[0].next.to_string().ends_with("failback us --router http://a --router http://b"),
            "{old:?}"
        );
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
            moves: Some(vec![moved]),
            regions: vec![region("us", true), region("eu", false), region("ap", true)],
            ..Default::default()
        };
        let mut report = Report::default();
        let row = row("http://r", &Ok(router), &status, &mut report);
        assert_eq!(
            json!(row),
            json!({"admin": "http://r", "traffic_to": "eu", "last_move": "from us 12 s ago (silent)"})
        );
        let [problem] = &report.problems[..] else { panic!("{report:?}") };
        assert!(
            problem
                .next
                .to_string()
                .ends_with("meridian admin region failback us --router http://r"),
            "{problem}"
        );
    }

    #[test]
    fn an_error_response_is_a_problem_unless_it_concerns_the_credentials() {
        let counts = [403, 404, 503].map(|status| {
            let (code, mut report) = (ErrorCode::of_status(status), Report::default());
            let error = CallError::Refused { status, code, text: String::new(), cluster_id: None };
            row("http://r", &Err(error), &ClusterStatus::default(), &mut report);
            (report.problems.len(), report.warnings.len())
        });
        assert_eq!(counts, [(0, 1), (1, 0), (1, 0)]);
    }
}
