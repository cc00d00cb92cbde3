//! Where each router sends traffic.

use super::report::{Report, Runbook, list, text};
use crate::cluster::metrics::series;
use meridian_client::admin::CallError;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The part of `/admin/router/status` that a router's metrics show. Unlike that route, they need no credentials.
/// None for a release that lacks these metrics.
pub fn status_of_metrics(page: &str) -> Option<Value> {
    let is_set = |metric: &str, name: &str| {
        series(page, metric).any(|one| one.label("region") == Some(name) && one.value > 0.0)
    };
    let current = series(page, "meridian_router_region_current");
    let regions = current.filter_map(|one| {
        let name = one.label("region")?;
        Some(json!({
            "name": name,
            "current": one.value > 0.0,
            "healthy": is_set("meridian_router_region_healthy", name),
            "abandoned": is_set("meridian_router_region_abandoned", name),
            "slow_path": is_set("meridian_router_region_slow_path", name),
        }))
    });
    let regions: Vec<Value> = regions.collect();
    let current = regions.iter().find(|region| region["current"] == true)?["name"].clone();
    let mut order: Vec<_> = series(page, "meridian_router_region_position").collect();
    order.sort_by(|one, other| one.value.total_cmp(&other.value));
    let group: Vec<&str> = order.iter().filter_map(|one| one.label("region")).collect();
    Some(json!({"region": current, "group": group, "regions": regions}))
}

/// Reports routers that have the same region order but send traffic to different regions.
pub fn find_splits<'r>(routers: impl Iterator<Item = (&'r str, &'r Value)>, report: &mut Report) {
    let mut groups: BTreeMap<Vec<&str>, Vec<(&str, &str)>> = BTreeMap::new();
    for (url, router) in routers {
        let order = match router["group"].as_array() {
            Some(group) => group.iter().filter_map(Value::as_str).collect(),
            // Releases before 0.4.0 list their regions in order.
            None => list(router, "regions").iter().map(|region| text(region, "name")).collect(),
        };
        groups.entry(order).or_default().push((url, text(router, "region")));
    }
    for (order, routers) in groups {
        let mut used = order.iter().filter(|name| routers.iter().any(|(_, it)| it == *name));
        let (Some(preferred), Some(_)) = (used.next(), used.next()) else { continue };
        let targets: Vec<String> =
            routers.iter().map(|(url, to)| format!("{url} to {to}")).collect();
        let flags: String = routers.iter().map(|(url, _)| format!(" --router {url}")).collect();
        report.concern(
            Runbook::Routers,
            format!("the routers are split, so updates can be lost: they send {}", targets.join(", ")),
            format!("when all of them reach {preferred}: meridian admin region failback {preferred}{flags}"),
        );
    }
}

/// Reports the paths on which a router's probes are slow.
fn find_slow_paths(url: &str, router: &Value, report: &mut Report) {
    let is_slow = |one: &&Value| one["slow_path"] == true;
    let regions = list(router, "regions").iter().filter(is_slow);
    let regions = regions.map(|region| format!("region {}", text(region, "name")));
    let nodes = list(router, "nodes").iter().filter(is_slow);
    let nodes = nodes.map(|node| format!("the node at {}", text(node, "endpoint")));
    for target in regions.chain(nodes) {
        report.concern(
            Runbook::Routers,
            format!("the path from the router at {url} to {target} is slow"),
            "check the network between them, and compare: meridian admin regions",
        );
    }
}

/// The row of the router at `url`. `status` is the cluster's.
pub fn row(
    url: &str,
    response: &Result<Value, CallError>,
    status: &Value,
    report: &mut Report,
) -> Value {
    let router = match response {
        Ok(router) => router,
        Err(error) => {
            let what = format!("the router at {url} does not report its status: {error}");
            match error {
                CallError::Refused { .. } => {
                    report.warning(
                        Runbook::FirstCluster,
                        what,
                        "use the cluster secret: meridian admin status --cluster-secret-file FILE",
                    );
                }
                _ => report.problem(
                    Runbook::LostRegion,
                    what,
                    "correct its URL, or on its host: systemctl start meridian-router",
                ),
            }
            return json!({"admin": url, "traffic_to": null, "last_move": null});
        }
    };
    let is_active = |name: &str| {
        list(status, "regions").iter().any(|one| one["name"] == name && one["state"] == "Active")
    };
    for region in list(router, "regions") {
        let name = text(region, "name");
        if region["abandoned"] == true && is_active(name) {
            report.problem(
                Runbook::Failback,
                format!("the router has abandoned region {name}, which is Active"),
                format!("to return to it: meridian admin region failback {name} --router {url}"),
            );
        } else if region["current"] == true && region["healthy"] == false {
            report.problem(Runbook::LostRegion,
                format!("the router at {url} sends traffic to region {name}, where it reaches no healthy node"),
                "check the router's network and configuration, and the regions: meridian admin regions",
            );
        }
    }
    find_slow_paths(url, router, report);
    let last =
        list(router, "moves").iter().min_by_key(|step| step["age_ms"].as_u64()).map(|step| {
            let seconds = step["age_ms"].as_u64().unwrap_or(0) / 1000;
            format!("from {} {seconds} s ago ({})", text(step, "from"), text(step, "reason"))
        });
    json!({"admin": url, "traffic_to": router["region"], "last_move": last})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metrics_show_where_traffic_goes() {
        let page = "meridian_router_region_current{region=\"us\"} 0\n\
                    meridian_router_region_current{region=\"eu\"} 1\n\
                    meridian_router_region_healthy{region=\"eu\"} 1\n\
                    meridian_router_region_abandoned{region=\"us\"} 1\n\
                    meridian_router_region_position{region=\"eu\"} 1\n\
                    meridian_router_region_position{region=\"us\"} 0\n";
        let expected = json!({"region": "eu", "group": ["us", "eu"], "regions": [
            {"name": "us", "current": false, "healthy": false, "abandoned": true, "slow_path": false},
            {"name": "eu", "current": true, "healthy": true, "abandoned": false, "slow_path": false},
        ]});
        assert_eq!(status_of_metrics(page), Some(expected));
        assert_eq!(status_of_metrics("meridian_router_moves_total 0\n"), None);
    }

    #[test]
    fn only_routers_with_the_same_order_can_be_split() {
        let splits = |other: Value| {
            let (first, mut report) =
                (json!({"region": "eu", "group": ["us", "eu"]}), Report::default());
            find_splits([("http://a", &first), ("http://b", &other)].into_iter(), &mut report);
            assert!(report.problems.is_empty());
            report.concerns
        };
        assert_eq!(splits(json!({"region": "eu", "group": ["us", "eu"]})), []);
        assert_eq!(splits(json!({"region": "us", "group": ["eu", "us"]})), []);
        let old = splits(json!({"region": "us", "regions": [{"name": "us"}, {"name": "eu"}]}));
        assert!(old[0].what.ends_with("they send http://a to eu, http://b to us"), "{old:?}");
        assert!(
            old[0].next.ends_with("failback us --router http://a --router http://b"),
            "{old:?}"
        );
    }

    #[test]
    fn an_active_region_that_the_router_has_abandoned_is_a_problem() {
        let status = json!({"regions": [
            {"name": "us", "state": "Active"}, {"name": "eu", "state": "Active"}, {"name": "ap", "state": "Lost"},
        ]});
        let router = json!({
            "region": "eu",
            "moves": [{"from": "us", "to": "eu", "reason": "silent", "age_ms": 12_300}],
            "regions": [
                {"name": "us", "abandoned": true}, {"name": "eu", "abandoned": false}, {"name": "ap", "abandoned": true},
            ],
        });
        let mut report = Report::default();
        let row = row("http://r", &Ok(router), &status, &mut report);
        assert_eq!(
            row,
            json!({"admin": "http://r", "traffic_to": "eu", "last_move": "from us 12 s ago (silent)"})
        );
        let [problem] = &report.problems[..] else { panic!("{report:?}") };
        assert!(
            problem.next.ends_with("meridian admin region failback us --router http://r"),
            "{problem}"
        );
    }
}
