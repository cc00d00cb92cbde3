//! Validates `deploy/`: every file there is parsed as the tool that uses it would parse it.

use crate::Layout;
use crate::tests::Site;
use clap::ValueEnum as _;
use meridian_client::cluster_file::Cluster;
use meridian_config::{Address, NodeConfig, RouterConfig};
use serde_yaml_ng::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

fn deploy() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy")
}

/// The nodes of `deploy/topology.toml`, by the names of their files in `deploy/config`.
fn nodes() -> BTreeMap<String, NodeConfig> {
    let site = Site::shipped();
    let hosts = (1..=3).flat_map(|region| (11..=13).map(move |n| format!("10.{region}.0.{n}")));
    let nodes = hosts.map(|host| site.node(&host));
    nodes.map(|node| (format!("{}-{}.toml", node.region, node.zone), node)).collect()
}

fn router() -> RouterConfig {
    Site::shipped().router("10.0.0.10")
}

#[test]
fn the_configuration_files_are_the_output_of_the_topology() {
    let site = Site::shipped();
    let of_nodes = nodes()
        .into_iter()
        .map(|(name, node)| (name, format!("hosts/{}/node.toml", node.listen_peer.ip())));
    let others = [("router.toml", "hosts/10.0.0.10/router.toml"), ("cluster.json", "cluster.json")];
    let sources = of_nodes.chain(others.map(|(name, source)| (name.to_owned(), source.to_owned())));
    let config = deploy().join("config");
    for (name, source) in sources {
        if std::env::var_os("MERIDIAN_REWRITE").is_some() {
            std::fs::write(config.join(&name), site.read(&source)).unwrap();
        }
        let shipped = std::fs::read_to_string(config.join(&name)).unwrap();
        assert_eq!(shipped, site.read(&source), "{name} is stale; set MERIDIAN_REWRITE=1");
    }
    assert_eq!(std::fs::read_dir(config).unwrap().count(), 11);
}

#[test]
fn every_layout_has_a_router_in_each_data_region_and_one_group_of_routers() {
    for layout in Layout::value_variants() {
        assert_eq!(layout.to_possible_value().unwrap().get_name(), layout.name());
        let site = Site::new();
        let summary = site.render(layout.topology());
        let inherent: &[&str] = match layout {
            Layout::ThreeRegions | Layout::Witness => &[],
            Layout::Standby => &["eu-west-1 has fewer than 3 nodes", "two regions and no witness"],
        };
        assert_eq!(summary.warnings.len(), inherent.len(), "{:?}", summary.warnings);
        assert!(summary.warnings.iter().zip(inherent).all(|(text, part)| text.contains(part)));

        let mut regions = layout.regions();
        assert_eq!(regions.iter().map(|it| it.node_count).sum::<usize>(), summary.nodes.len());
        regions.retain(|region| !region.is_witness);
        assert_eq!(summary.routers.len(), regions.len());
        for number in 1..=regions.len() {
            assert_eq!(site.node(&format!("10.{number}.0.11")).region, regions[number - 1].name);
            let router = site.router(&format!("10.{number}.0.10"));
            assert!(router.regions.iter().map(|it| &it.name).eq(regions.iter().map(|it| &it.name)));
            assert!(router.follow_routers);
        }
    }
}

#[test]
fn a_layout_never_overwrites_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("topology.toml");
    Layout::Witness.write(&file).unwrap();
    let error = Layout::Standby.write(&file).unwrap_err().to_string();
    assert!(error.contains("already exists"), "{error}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), Layout::Witness.topology());
}

#[test]
fn nine_nodes_in_three_regions_and_three_zones_each() {
    let nodes = nodes();
    assert_eq!(nodes.len(), 9);
    let distinct = |f: &dyn Fn(&NodeConfig) -> String| {
        nodes.values().map(f).collect::<BTreeSet<String>>().len()
    };
    assert_eq!(distinct(&|n| n.node_id.to_string()), 9);
    assert_eq!(distinct(&|n| n.advertise_peer.to_string()), 9);
    assert_eq!(distinct(&|n| n.region.clone()), 3);
    assert_eq!(distinct(&|n| format!("{} {}", n.region, n.zone)), 9);
    for (name, node) in &nodes {
        assert_eq!(*name, format!("{}-{}.toml", node.region, node.zone));
        let known = |seed: &Address| nodes.values().any(|n| n.advertise_peer == *seed);
        assert!(node.seeds.iter().all(known), "{name} names a seed that is no node");
        assert!(node.require_s3_permissions, "{name}");
    }
}

#[test]
fn the_router_and_the_cluster_file_know_every_node() {
    let nodes = nodes();
    let router = router();
    let cluster = Cluster::read(&deploy().join("config/cluster.json")).unwrap();
    let of_nodes: BTreeSet<(String, String)> =
        nodes.values().map(|n| (n.region.clone(), n.advertise_client.to_string())).collect();
    let of_router = router.regions.iter().flat_map(|r| {
        assert_eq!(r.endpoints.len(), r.admin_endpoints.len());
        r.endpoints.iter().map(|e| (r.name.clone(), e.to_string()))
    });
    assert_eq!(of_router.collect::<BTreeSet<_>>(), of_nodes);
    let of_cluster = cluster.regions.iter().flat_map(|r| {
        r.nodes.iter().map(|n| {
            let node = nodes.values().find(|c| c.node_id == n.id).expect("a node of the files");
            assert_eq!(n.admin, format!("https://{}", node.advertise_admin));
            (r.name.clone(), n.endpoint.trim_start_matches("https://").to_owned())
        })
    });
    assert_eq!(of_cluster.collect::<BTreeSet<_>>(), of_nodes);
}

#[test]
fn the_compose_file_runs_every_node_at_its_address() {
    let text = std::fs::read_to_string(deploy().join("compose.yaml")).unwrap();
    let mut compose: Value = serde_yaml_ng::from_str(&text).unwrap();
    compose.apply_merge().unwrap();
    for (name, node) in nodes() {
        let service = &compose["services"][name.trim_end_matches(".toml")];
        let ip = service["networks"]["cluster"]["ipv4_address"].as_str().unwrap();
        assert_eq!(ip, node.listen_client.ip().to_string(), "{name}");
        let files = service["volumes"][0]["volume"]["subpath"].as_str().unwrap();
        assert_eq!(files, format!("prod/hosts/{ip}"));
        let data = service["volumes"][1].as_str().unwrap();
        assert!(data.ends_with(&format!(":{}", node.data_dir.display())), "{data}");
        assert_eq!(command(service)[..2], ["serve", "--config"], "{name}");
    }
    assert_eq!(command(&compose["services"]["router"])[..2], ["router", "--config"]);
    let services = compose["services"].as_mapping().unwrap();
    let builds = services.values().filter_map(|service| service["build"]["dockerfile"].as_str());
    assert_eq!(builds.collect::<Vec<_>>(), ["deploy/Containerfile"]);
    for service in services.values() {
        let volumes = service["volumes"].as_sequence().unwrap().iter().filter_map(Value::as_str);
        for source in volumes.filter_map(|v| v.split(':').next()) {
            let there = match source.strip_prefix("./") {
                Some(file) => deploy().join(file).is_file(),
                None => compose["volumes"].get(source).is_some(),
            };
            assert!(there, "{source} is mounted and not there");
        }
    }
}

fn command(service: &Value) -> Vec<&str> {
    service["command"].as_sequence().unwrap().iter().filter_map(Value::as_str).collect()
}

#[test]
fn the_router_gets_the_socket_of_its_address() {
    let read = |unit: &str| std::fs::read_to_string(deploy().join("systemd").join(unit)).unwrap();
    let socket = read("meridian-router.socket");
    let streams: Vec<&str> =
        socket.lines().filter_map(|line| line.strip_prefix("ListenStream=")).collect();
    // Only a single one may be the standard input.
    assert_eq!(streams, [router().listen.to_string()]);
    let service = read("meridian-router.service");
    for line in ["StandardInput=socket", "Requires=meridian-router.socket"] {
        assert!(service.lines().any(|other| other == line), "{line}");
    }
}

#[test]
fn the_container_runs_what_it_builds() {
    let text = std::fs::read_to_string(deploy().join("Containerfile")).unwrap();
    for line in ["target/release/meridian", "ENTRYPOINT [\"/usr/bin/meridian\"]", "--locked"] {
        assert!(text.contains(line), "{line}");
    }
}

/// The words of a text that are names of metrics, without what a histogram adds.
fn metrics(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names = words.filter(|word| word.starts_with("meridian_"));
    names.map(|name| name.trim_end_matches("_bucket").to_owned()).collect()
}

#[test]
fn alerts_and_dashboard_use_metrics_that_there_are_and_name_pages_that_there_are() {
    let docs = deploy().join("../docs");
    let known = metrics(&std::fs::read_to_string(docs.join("reference/metrics.md")).unwrap());
    let alerts = std::fs::read_to_string(deploy().join("prometheus/alerts.yaml")).unwrap();
    let dashboard = std::fs::read_to_string(deploy().join("prometheus/dashboard.json")).unwrap();
    for text in [&alerts, &dashboard] {
        let used = metrics(text);
        assert!(used.len() > 10 && used.is_subset(&known), "{:?}", used.difference(&known));
    }
    let rules: Value = serde_yaml_ng::from_str(&alerts).unwrap();
    for rule in rules["groups"][0]["rules"].as_sequence().unwrap() {
        let page = rule["annotations"]["runbook"].as_str().unwrap();
        assert!(deploy().join("..").join(page).is_file(), "{page}");
    }
    let dashboard: serde_json::Value = serde_json::from_str(&dashboard).unwrap();
    assert!(dashboard["panels"].as_array().is_some_and(|panels| panels.len() > 10));
}

/// Prometheus 2 stores a bucket's bound as it is exported (`1`), and Prometheus 3 as a float (`1.0`).
#[test]
fn whole_bucket_bounds_match_in_prometheus_2_and_3() {
    for file in ["alerts.yaml", "dashboard.json"] {
        let text = std::fs::read_to_string(deploy().join("prometheus").join(file)).unwrap();
        let text = text.replace("\\\"", "\"");
        let matchers = ["{le=", ",le=", " le="].iter().flat_map(|label| text.split(label).skip(1));
        let mut whole = 0;
        for matcher in matchers {
            let (operator, rest) = matcher.split_once('"').unwrap();
            let pattern = rest.split('"').next().unwrap();
            let bound: f64 = pattern.split('|').next().unwrap().parse().unwrap();
            if bound.fract() == 0.0 {
                assert_eq!((operator, pattern), ("~", &*format!("{bound}|{bound}.0")), "{file}");
                whole += 1;
            }
        }
        assert!(whole > 0, "{file}");
    }
}
