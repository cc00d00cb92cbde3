//! Finds contradictions between the entries of a topology, and warns about risky layouts.
//!
//! Tested by `tests.rs`.

use crate::report::Report;
use crate::topology::{Region, Router, Topology};
use meridian_client::tls::TlsMode;
use std::collections::BTreeSet;
use toml::Value;

/// The number of replicas of a partition within a region.
const REPLICAS: usize = 3;

pub fn check(topology: &Topology, report: &mut Report) {
    check_regions(topology, report);
    check_nodes(topology, report);
    check_routers(topology, report);
    topology.serving_regions().for_each(|region| warn_about_region(region, report));
    warn_about_layout(topology, report);
    warn_about_security(topology, report);
}

fn check_regions(topology: &Topology, report: &mut Report) {
    let mut names = BTreeSet::new();
    for region in topology.regions.iter().filter(|region| !names.insert(&region.name)) {
        report.error(format_args!("region {}", region.name), "is listed twice");
    }
    if !topology.regions.is_empty() && topology.regions.iter().all(|region| region.is_witness) {
        report.error("regions", "all regions are witnesses; at least one must store tables");
    }
}

fn check_nodes(topology: &Topology, report: &mut Report) {
    let mut names = BTreeSet::new();
    let mut ids = BTreeSet::new();
    let has_remote_hosts = topology.hosts().any(|host| !host.address.is_loopback());
    for (_, node) in topology.nodes() {
        let location = format!("node {}", node.host.address);
        if !names.insert(node.host.address.host_name()) {
            report.error(&location, "is listed twice; a host runs at most one node");
        }
        if let Some(id) = node.id.filter(|id| !ids.insert(*id)) {
            report.error(&location, format_args!("another node also has `id = {id}`"));
        }
        if has_remote_hosts && node.host.address.is_loopback() {
            report.error(
                &location,
                "the other hosts cannot reach a loopback address; use a routable address",
            );
        }
    }
}

fn check_order(topology: &Topology, router: &Router, location: &str, report: &mut Report) {
    if router.preferred.is_some() && !router.order.is_empty() {
        report.error(
            location,
            "set `preferred` or `order`, not both; the first region in `order` is the preferred one",
        );
    }
    let preferred = router.preferred.iter().map(|name| ("preferred", name));
    let mut seen = BTreeSet::new();
    for (key, name) in preferred.chain(router.order.iter().map(|name| ("order", name))) {
        if !topology.regions.iter().any(|region| region.name == *name && !region.is_witness) {
            report.error(location, format!("{key}: \"{name}\" is not a region, or is a witness"));
        } else if !seen.insert((key, name)) {
            report.error(location, format!("{key}: \"{name}\" is listed twice"));
        }
    }
}

fn check_routers(topology: &Topology, report: &mut Report) {
    let mut names = BTreeSet::new();
    for router in &topology.routers {
        let location = format!("router {}", router.host.address);
        if !names.insert(router.host.address.host_name()) {
            report.error(&location, "is listed twice; a host runs at most one router");
        }
        check_order(topology, router, &location, report);
        for (_, node) in topology.nodes().filter(|(_, n)| n.host.address == router.host.address) {
            if let Some(port) = router.ports().iter().find(|port| node.ports().contains(port)) {
                let text = format!(
                    "the node on this host also uses port {port}; set a different port for the router, \
                     as in {{ address = \"{}\", port = {} }}",
                    router.host.address,
                    node.host.port + 90
                );
                report.error(&location, text);
            }
            if node.host.ssh.as_ref().zip(router.host.ssh.as_ref()).is_some_and(|(a, b)| a != b) {
                report
                    .error(&location, "ssh: must match the `ssh` setting of the node on this host");
            }
        }
    }
}

fn warn_about_region(region: &Region, report: &mut Report) {
    let name = &region.name;
    let zones: BTreeSet<&str> = region.nodes.iter().map(|node| node.zone.as_str()).collect();
    if region.nodes.len() < REPLICAS {
        report.warn(format!(
            "region {name} has fewer than {REPLICAS} nodes, so it does not survive the loss of one"
        ));
    } else if zones.len() < REPLICAS {
        report.warn(format!(
            "region {name} has fewer than {REPLICAS} zones, so it may not survive the loss of one, \
             and with two zones `admin status --check --strict` fails; set `zone` on its nodes"
        ));
    }
    if region.archive.is_none() {
        report.warn(format!(
            "region {name} has no `archive`, so it has neither backups nor point-in-time recovery"
        ));
    }
}

fn warn_about_layout(topology: &Topology, report: &mut Report) {
    if topology.regions.len() == 2 {
        report.warn(if topology.serving_regions().count() == 2 {
            "with two regions and no witness, the loss of one region can leave the cluster without \
             a majority; add a region with one node and `witness = true` at a third site"
        } else {
            "a witness improves availability only if there are two other regions"
        });
    }
    match topology.routers.len() {
        0 => report.warn("there are no `routers`, so clients do not fail over between regions"),
        1 => report
            .warn("the only router is a single point of failure; configure at least two `routers`"),
        _ => {}
    }
}

fn warn_about_security(topology: &Topology, report: &mut Report) {
    let allows_faults = topology
        .hosts()
        .any(|host| host.settings.get("allow_faults") == Some(&Value::Boolean(true)));
    for (applies, text) in [
        (topology.tls != TlsMode::Required, "TLS is not required; keep all ports private"),
        (!topology.access_keys, "`access_keys = false`: nodes accept any credentials"),
        (!topology.encryption_at_rest, "`encryption_at_rest = false`: data is stored unencrypted"),
        (allows_faults, "`allow_faults = true`: operators can inject faults"),
    ] {
        if applies {
            report.warn(text);
        }
    }
}
