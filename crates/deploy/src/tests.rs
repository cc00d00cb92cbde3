//! Renders topologies into temporary directories, as an operator would.

use crate::layout::Layout;
use crate::render::{NextStep, Summary, render};
use meridian_client::cluster_file::Cluster;
use meridian_client::operator_file::saved_forms;
use meridian_client::tls::{Authority, Holder, Part, Tls, TlsFiles};
use meridian_config::{NodeConfig, RouterConfig};
use meridian_stores::Stores;
use serde_yaml_ng::Value;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

const SHIPPED: &str = include_str!("../../../deploy/topology.toml");
const SECOND: &str = "  { address = \"10.1.0.12\", zone = \"b\" },\n";
const SMALL: &str = "name = 'prod'\n[[regions]]\nname = 'r'\nnodes = ['10.1.0.11']\n";

pub struct Site {
    folder: tempfile::TempDir,
}

impl Site {
    pub fn new() -> Site {
        Site { folder: tempfile::tempdir().unwrap() }
    }

    pub fn shipped() -> Site {
        let site = Site::new();
        assert_eq!(site.render(SHIPPED).warnings, [""; 0]);
        site
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join("out").join(name)
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn put(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn run(&self, topology: &str, renews_all: bool) -> anyhow::Result<Summary> {
        let file = self.folder.path().join("topology.toml");
        fs::write(&file, topology).unwrap();
        render(&file, &self.folder.path().join("out"), renews_all, &Stores)
    }

    pub fn render(&self, topology: &str) -> Summary {
        self.run(topology, false).unwrap()
    }

    /// Asserts that the run fails with all of `expected`, and changes nothing.
    fn refuses(&self, topology: &str, expected: &[&str]) {
        let before = self.files();
        let error = format!("{:#}", self.run(topology, false).unwrap_err());
        for text in expected {
            assert!(error.contains(text), "{text}\n{error}");
        }
        assert!(self.files() == before);
    }

    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = BTreeMap::new();
        let mut pending = vec![self.path("")];
        while let Some(path) = pending.pop() {
            match fs::read_dir(&path) {
                Ok(entries) => pending.extend(entries.map(|entry| entry.unwrap().path())),
                Err(_) => files.extend(fs::read(&path).map(|bytes| (path, bytes))),
            }
        }
        files
    }

    /// A configuration file, with this host's directory in place of `/etc/meridian`.
    fn installed(&self, host: &str, file: &str) -> toml::Table {
        let directory = self.path(&format!("hosts/{host}"));
        let text = self.read(&format!("hosts/{host}/{file}"));
        toml::from_str(&text.replace("/etc/meridian", directory.to_str().unwrap())).unwrap()
    }

    pub fn node(&self, host: &str) -> NodeConfig {
        NodeConfig::from_table(self.installed(host, "node.toml"), &Stores).unwrap()
    }

    pub fn router(&self, host: &str) -> RouterConfig {
        RouterConfig::from_table(self.installed(host, "router.toml")).unwrap()
    }

    fn group(&self, name: &str) -> Value {
        let inventory: Value = serde_yaml_ng::from_str(&self.read("inventory.yaml")).unwrap();
        inventory["all"]["children"][name]["hosts"].clone()
    }
}

fn names(directory: &Path) -> String {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> =
        entries.map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names.join(" ")
}

#[test]
fn a_topology_is_read_or_refused_however_it_was_saved() {
    let text = format!("# Zürich\n{SMALL}");
    let site = Site::new();
    site.render(&text);
    let expected = site.files();
    let file = site.folder.path().join("topology.toml");
    let render_bytes = |bytes: Vec<u8>| {
        fs::write(&file, bytes).unwrap();
        render(&file, &site.folder.path().join("out"), false, &Stores)
    };
    for bytes in saved_forms::accepted(&text) {
        render_bytes(bytes).unwrap();
        assert!(site.files() == expected);
    }
    for (bytes, cause) in saved_forms::refused(&text) {
        let error = format!("{:#}", render_bytes(bytes).unwrap_err());
        assert!(error.contains("topology.toml") && error.contains(cause), "{error}");
        assert!(site.files() == expected);
    }
}

#[test]
fn the_default_is_secure_and_private() {
    assert!(SHIPPED.lines().count() <= 30);
    let site = Site::shipped();
    let node = site.node("10.2.0.12");
    assert!(node.require_access_keys && node.require_s3_permissions && node.auto_join);
    assert!(node.encryption.is_some() && node.archive.is_some());
    assert!(node.tls.for_nodes().unwrap().is_required);
    assert!(site.router("10.0.0.10").tls.for_clients().unwrap().is_required);
    assert_eq!(
        names(&site.path("hosts/10.2.0.12")),
        "archive.key ca.crt cluster.secret data.key node.toml tls.crt tls.key"
    );
    assert_eq!(
        names(&site.path("hosts/10.0.0.10")),
        "ca.crt cluster.secret router.crt router.key router.toml"
    );
    for path in site.files().keys().flat_map(|file| [file.as_path(), file.parent().unwrap()]) {
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o077, 0, "{path:?}");
    }
    let targets: Value = serde_json::from_str(&site.read("prometheus/targets.json")).unwrap();
    assert_eq!(targets[4]["targets"][0], "10.2.0.12:8100");
    assert_eq!(targets[10]["labels"]["job"], "meridian-router");
}

#[test]
fn a_second_run_changes_nothing() {
    let site = Site::shipped();
    let before = site.files();
    let windows = format!("\u{feff}{}", SHIPPED.replace('\n', "\r\n"));
    assert_eq!(site.render(&windows).written, [""; 0]);
    assert!(site.files() == before);
}

#[test]
fn adding_and_reordering_hosts_leaves_the_other_nodes_alone() {
    let site = Site::shipped();
    let list = "nodes = [\n  { address = \"10.1.0.11\"";
    let reordered = list.replace("[\n", &format!("['10.1.0.9',\n{SECOND}"));
    let summary = site.render(&SHIPPED.replace(SECOND, "").replace(list, &reordered));
    assert_eq!((summary.added_nodes, summary.removed_nodes), (vec![10], vec![]));
    let of_hosts = summary.written.iter().filter(|name| name.starts_with("hosts"));
    let others: Vec<_> = of_hosts.filter(|name| !name.contains("10.1.0.9/")).collect();
    assert!(others.iter().all(|name| name.ends_with("router.toml")), "{others:?}");
}

#[test]
fn a_removed_id_is_listed_and_never_reused() {
    let site = Site::shipped();
    assert_eq!(site.render(&SHIPPED.replace(SECOND, "")).removed_nodes, [2]);
    assert!(!site.path("hosts/10.1.0.12").exists());
    assert_eq!(site.group("meridian_removed_nodes")["removed-node-2"]["ansible_host"], "10.1.0.12");
    assert!(!site.read("hosts/10.3.0.11/node.toml").contains("10.1.0.12"));
    let with_id =
        |id: u64| SHIPPED.replace("\"10.1.0.12\",", &format!("\"10.1.0.12\", id = {id},"));
    site.refuses(&with_id(2), &["id 2 belongs to a removed node", "`id = 10`"]);
    assert_eq!(site.render(SHIPPED).added_nodes, [10]);

    site.render(&with_id(20).replace(", \"10.0.0.11\"", ""));
    assert_eq!(site.node("10.1.0.12").node_id, 20);
    let replaced = &site.group("meridian_nodes")["10.1.0.12"]["meridian_replaced_node_ids"];
    assert_eq!(*replaced, Value::from(vec![2, 10]));
    assert!(site.group("meridian_removed_routers")["removed-router-10.0.0.11"].is_mapping());
    assert_eq!(site.render(SHIPPED).added_nodes, [0; 0]);
    assert_eq!(site.group("meridian_removed_routers").as_mapping().unwrap().len(), 0);
}

#[test]
fn a_node_keeps_its_region_and_a_directory_its_cluster() {
    let site = Site::new();
    site.render(SMALL);
    site.refuses(&SMALL.replace("'r'", "'s'"), &["node 1 belongs to region r", "`id = 2`"]);
    site.refuses(&SMALL.replace("prod", "test"), &["belongs to the cluster \"prod\""]);
    let moved = site.render(&SMALL.replace("'10.1.0.11'", "{ address = 'db.example', id = 1 }"));
    assert_eq!((moved.added_nodes, moved.removed_nodes), (vec![], vec![]));
}

#[test]
fn undoing_a_removal_names_the_remedy() {
    let site = Site::shipped();
    site.render(&SHIPPED.replace(SECOND, ""));
    let warnings = site.render(SHIPPED).warnings.concat();
    assert!(warnings.contains("replaces node 2") && warnings.contains("state.json"), "{warnings}");
}

#[test]
fn a_member_remains_among_the_seeds() {
    let site = Site::new();
    let with = |nodes: &str| SMALL.replace("'10.1.0.11'", nodes);
    site.render(&with("'a', 'b', 'c'"));
    site.render(&with("'d', 'e', 'c'"));
    let seeds: Vec<String> = site.node("e").seeds.iter().map(ToString::to_string).collect();
    assert_eq!(seeds, ["c:8200", "d:8200"]);
    assert!(site.render(&with("'f'")).warnings.concat().contains("none of the previous nodes"));
}

#[test]
fn optional_tls_keeps_the_scheme_of_the_running_nodes() {
    let site = Site::new();
    let steps = "required=https optional=https off=http optional=http required=https";
    for (mode, scheme) in steps.split(' ').filter_map(|step| step.split_once('=')) {
        site.render(&format!("tls = '{mode}'\n{SMALL}"));
        let cluster = Cluster::read(&site.path("cluster.json")).unwrap();
        assert_eq!(cluster.router, format!("{scheme}://10.1.0.11:8000"), "{mode}");
    }
}

#[test]
fn a_master_key_is_never_replaced() {
    let site = Site::shipped();
    assert!(site.read(".gitignore").contains("/secrets/"));
    for name in ["data.key", "archive.key"] {
        let key = site.read(&format!("secrets/{name}"));
        site.put(&format!("secrets/{name}"), &"ab".repeat(32));
        site.refuses(SHIPPED, &[&format!("differs from hosts/10.1.0.11/{name}")]);
        site.put(&format!("secrets/{name}"), &key);
    }
}

#[test]
fn paths_that_the_unit_cannot_use_are_reported() {
    let site = Site::new();
    site.refuses(&format!("archive = '/mnt/a%b'\n{SMALL}"), &["systemd expands"]);
    let warnings = site.render(&format!("archive = '/home/a'\n{SMALL}")).warnings;
    assert!(warnings.concat().contains("hides /home"), "{warnings:?}");
}

#[test]
fn a_lost_secret_or_state_is_an_error() {
    let site = Site::new();
    let topology = format!("archive = '/mnt/a'\n{SMALL}");
    site.render(&topology);
    for name in ["cluster.secret", "data.key", "archive.key", "ca.crt", "ca.key"] {
        let name = format!("secrets/{name}");
        let contents = site.read(&name);
        site.put(&name, "\n");
        site.refuses(&topology, &[&format!("{name}: is empty")]);
        fs::remove_file(site.path(&name)).unwrap();
        site.refuses(&topology, &[&format!("{name}: is missing"), "1 error;"]);
        site.put(&name, &contents);
    }
    site.put("secrets/data.key", "truncated");
    site.refuses(&topology, &["encryption_key_file", "secrets/data.key"]);
    site.put("state.json", "");
    site.refuses(&topology, &["the node ids"]);
    fs::remove_file(site.path("state.json")).unwrap();
    site.refuses(&topology, &["the node ids"]);
}

/// A directory in the place of a temporary file stops the run at that file.
#[test]
fn an_interrupted_run_is_completed() {
    for name in Site::new().render(SMALL).written {
        let site = Site::new();
        let obstacle = site.path(&format!("{name}.partial"));
        if name.starts_with("hosts") {
            // Only an earlier run can have created these directories.
            site.render(&SMALL.replace("10.1.0.11", "old"));
        }
        fs::create_dir_all(&obstacle).unwrap();
        assert!(site.run(SMALL, false).unwrap_err().to_string().contains("cannot write"), "{name}");
        let secret = fs::read(site.path("secrets/cluster.secret"));
        fs::remove_dir(&obstacle).unwrap();
        fs::write(&obstacle, "half").unwrap();
        site.render(SMALL);
        assert_eq!(site.node("10.1.0.11").region, "r");
        assert!(!obstacle.exists(), "{name}");
        assert!(
            secret.is_err() || secret.unwrap() == site.read("secrets/cluster.secret").as_bytes()
        );
    }
}

#[test]
fn certificates_are_renewed_on_request_near_expiry_and_for_new_names() {
    let site = Site::new();
    let topology = format!("routers = ['10.0.0.10']\n{SMALL}");
    site.render(&topology);
    let node = ["hosts/10.1.0.11/tls.crt", "hosts/10.1.0.11/tls.key"];
    let router = ["hosts/10.0.0.10/router.crt", "hosts/10.0.0.10/router.key"];
    assert_eq!(site.run(&topology, true).unwrap().written, [router, node].concat());
    assert_eq!(site.render(&format!("router_names = ['db.example']\n{topology}")).written, router);
    assert_eq!(site.render(&topology).written, router);

    let ca = site.path("secrets/ca.crt");
    let authority = Authority::read(&ca, &site.path("secrets/ca.key")).unwrap();
    let holder = Holder { cluster: authority.cluster().clone(), part: Part::Node(1) };
    for (days, written) in [(31, &[][..]), (29, &node[..])] {
        let issued = authority.issue(&holder, &["10.1.0.11".to_owned()], days).unwrap();
        site.put(node[0], &format!("Names: 10.1.0.11\n{}", issued.certificate));
        site.put(node[1], &issued.key);
        assert_eq!(site.render(&topology).written, written);
    }
    let [certificate, key] = node.map(|name| site.path(name));
    Tls::read(TlsFiles { certificate, key, authority: Some(ca) }).unwrap().between_nodes().unwrap();
}

#[test]
fn all_errors_are_reported_together() {
    let site = Site::new();
    let topology = r#"
        name = "Prod"
        archiv = "/mnt/a"
        routers = ["10.1.0.11", { address = "10.0.0.10", preferred = "mars" }]
        node_settings = { partitons = 8, silence_ms = 1, seeds = [] }
        router_settings = { leave_after_ms = "soon" }
        [[regions]]
        name = "us-east-1"
        archive = "ftp://bucket"
        nodes = ["10.1.0.11", "10.1.0.300", "db:8000", { address = "db", zome = "a", zone = "a b" }]
        [[regions]]
        name = "eu-west-1"
        nodes = [{ address = "DB.", id = 4, port = 65536 }, { address = "e", id = 4, ssh = "-o x" }]
    "#;
    site.refuses(
        topology,
        &[
            "17 errors",
            "name: must be a name",
            "archiv: unknown key",
            "belongs in node_settings",
            "router 10.1.0.11: the node on this host also uses port 8000",
            "\"mars\" is not a region",
            "node settings: partitons: no such setting; did you mean `partitions`?",
            "silence_ms: must be",
            "seeds: cannot be set here",
            "router settings: leave_after_ms: must be",
            "ftp://bucket is no",
            "node entry 2: address: must be",
            "found \"db:8000\"",
            "region us-east-1, node db: zome: unknown key",
            "node db: zone: must be",
            "node db: is listed twice",
            "port: must be",
            "also has `id = 4`",
            "ssh: must be",
        ],
    );
    site.refuses("", &["name: is required", "regions: is required"]);
    site.refuses("name = ", &["is not valid TOML"]);
    site.refuses(&"x".repeat(10_000), &["is not valid TOML", "[…]"]);
    let routers = format!("routers = [{}]", "'db',".repeat(1001));
    site.refuses(&routers, &["has more than 1000 nodes and routers"]);
    assert!(!site.path("").exists());
}

#[test]
fn risky_layouts_and_opt_outs_get_warnings() {
    let site = Site::new();
    let second = "[[regions]]\nname = 's'\nnodes = ['a', 'b', 'c']\n";
    let opt_outs = "tls = 'off'\naccess_keys = false\nencryption_at_rest = false\n";
    let warnings = site.render(&format!("{opt_outs}{SMALL}{second}")).warnings.join("\n");
    for text in ["r has fewer than 3 nodes", "s has fewer than 3 zones", "no witness", "TLS"] {
        assert!(warnings.contains(text), "{text}\n{warnings}");
    }
    assert_eq!(names(&site.path("hosts/a")), "cluster.secret node.toml");
    assert!(!site.node("a").require_access_keys);
    assert_eq!(Cluster::read(&site.path("cluster.json")).unwrap().router, "http://10.1.0.11:8000");
}

#[test]
fn hosts_have_names_ipv6_addresses_and_two_roles() {
    let site = Site::new();
    let summary = site.render(
        r#"
        name = "prod"
        archive = "s3://bucket/prod"
        routers = [{ address = "fd00::1", port = 8090 }]
        node_settings = { archive_options = { aws_region = "us-east-1" }, partitions = 8 }
        [[regions]]
        name = "us-east-1"
        nodes = [{ address = "no", ssh = "admin@[fd00::9]:2222" }, { address = "203.0.113.7", bind = "10.0.0.7" }]
        [[regions]]
        name = "eu-west-1"
        archive = "/mnt/archive"
        nodes = [{ address = "[FD00:0::1]", settings = { partitions = 2 } }]
        [[regions]]
        name = "witness"
        witness = true
        nodes = ["w.example"]
        "#,
    );
    assert!(summary.warnings.iter().all(|warning| !warning.contains("witness")));
    assert_eq!(site.node("no").listen_peer.to_string(), "0.0.0.0:8200");
    assert_eq!(site.node("203.0.113.7").advertise_peer.as_str(), "203.0.113.7:8200");
    assert_eq!((site.node("no").partitions, site.node("fd00--1").partitions), (8, 2));
    assert!(site.node("w.example").archive.is_none());
    let router = site.router("fd00--1");
    assert_eq!(router.listen.to_string(), "[::]:8090");
    let regions: Vec<&str> = router.regions.iter().map(|region| region.name.as_str()).collect();
    assert_eq!(regions, ["eu-west-1", "us-east-1"]);
    let cluster = Cluster::read(&site.path("cluster.json")).unwrap();
    assert_eq!((cluster.router.as_str(), cluster.regions.len()), ("https://[fd00::1]:8090", 2));
    let nodes = site.group("meridian_nodes");
    assert_eq!(nodes["no"]["ansible_host"], "fd00::9");
    assert_eq!(nodes["no"]["ansible_port"], 2222);
    assert_eq!(nodes["fd00--1"]["meridian_writable_paths"][0], "/mnt/archive");
}

#[test]
fn the_directory_of_a_vault_is_writable_but_not_required() {
    let site = Site::new();
    let vault = "[node_settings.vaults.far]\nurl = 'file:///mnt/vault'\nkey_command = 'key'\n";
    site.render(&format!("archive = '/mnt/archive'\n{SMALL}{vault}"));
    let node = &site.group("meridian_nodes")["10.1.0.11"];
    assert_eq!(node["meridian_writable_paths"], Value::from(vec!["/mnt/archive", "/mnt/vault"]));
    assert_eq!(node["meridian_vault_paths"], Value::from(vec!["/mnt/vault"]));
}

#[test]
fn a_running_cluster_is_adopted() {
    let site = Site::new();
    let (_, issued) = Authority::create(&"prod".parse().unwrap(), 3650).unwrap();
    let topology = SMALL.replace("'10.1.0.11'", "{ address = '10.1.0.11', id = 21 }");
    site.put("secrets/cluster.secret", "the-existing-cluster-secret\n");
    site.put("secrets/data.key", &"ab".repeat(32));
    site.put("secrets/ca.crt", &issued.certificate);
    site.refuses(&topology, &["only one of ca.crt and ca.key"]);
    site.put("secrets/ca.key", &issued.key);
    assert_eq!(site.render(&topology).created_secrets, [""; 0]);
    assert_eq!(site.node("10.1.0.11").node_id, 21);
    assert_eq!(site.read("hosts/10.1.0.11/data.key"), "ab".repeat(32));
    assert_eq!(site.read("hosts/10.1.0.11/ca.crt"), issued.certificate);
}

#[test]
fn settings_name_further_files() {
    let site = Site::new();
    site.render(SMALL);
    site.put("secrets/data-2.key", &"cd".repeat(32));
    let rotated = format!(
        "{SMALL}[node_settings]\nencryption_key_file = '/etc/meridian/data-2.key'\n\
         encryption_old_key_files = ['/etc/meridian/data.key']\n"
    );
    site.render(&rotated);
    assert_eq!(site.node("10.1.0.11").encryption.unwrap().old_files.len(), 1);
    let on_hosts =
        format!("{rotated}credentials_file = '/srv/keys.toml'\naudit.file = '/srv/a/log'");
    let warnings = site.render(&on_hosts).warnings;
    assert_eq!(warnings.iter().filter(|w| w.contains("/srv/")).count(), 1, "{warnings:?}");
    site.refuses(&rotated.replace("data-2", "ca"), &["must not be copied"]);
    fs::remove_file(site.path("secrets/data-2.key")).unwrap();
    site.refuses(&rotated, &["data-2.key: is missing"]);
}

#[test]
fn the_next_step_is_the_playbook_for_the_change() {
    let site = Site::new();
    let step = |playbook, needs_package| Some(NextStep { playbook, needs_package });
    let after = |topology: &str| site.render(topology).next_step;
    let three = Layout::ThreeRegions.topology();
    assert_eq!(after(three), step("site.yaml", true));
    // The example's addresses are replaced before any playbook has run.
    let three = three.replace("\"10.", "\"172.");
    assert_eq!(after(&three), step("site.yaml", true));
    assert_eq!(after(&three), step("site.yaml", true));

    site.put("cluster.id", "1\n");
    assert_eq!(after(&three), None);
    assert_eq!(site.run(&three, true).unwrap().next_step, step("renew-certificates.yaml", false));
    assert_eq!(after(&three.replace("# allow_faults", "allow_faults")), step("site.yaml", false));
    let router = r#"{ address = "172.3.0.10", preferred = "us-east-1" },"#;
    assert_eq!(after(&three.replace(router, "")), step("remove-nodes.yaml", false));
    assert_eq!(after(&three), step("add-nodes.yaml", true));
    assert_eq!(after(&three.replace("172.1.0.13", "172.1.0.14")), step("remove-nodes.yaml", true));
}

#[test]
fn a_router_has_its_own_order_of_regions() {
    let with = |keys: &str| {
        SHIPPED.replace("\"10.0.0.11\"]", &format!("{{ address = '10.0.0.11', {keys} }}]"))
    };
    let site = Site::new();
    let order = |host: &str| {
        let names: Vec<String> = site.router(host).regions.into_iter().map(|r| r.name).collect();
        names.join(" ")
    };
    site.render(&with("order = ['ap-northeast-1', 'eu-west-1']"));
    assert_eq!(order("10.0.0.10"), "us-east-1 eu-west-1 ap-northeast-1");
    assert_eq!(order("10.0.0.11"), "ap-northeast-1 eu-west-1 us-east-1");
    site.refuses(
        &with("order = ['mars', 'eu-west-1', 'eu-west-1'], preferred = 'eu-west-1'"),
        &["order: \"mars\" is not a region", "\"eu-west-1\" is listed twice", "not both"],
    );
    site.refuses(&with("order = []"), &["one or more regions"]);
}

#[test]
fn following_routers_and_read_leases_are_enabled_unless_the_topology_disables_them() {
    let site = Site::shipped();
    let enabled = || {
        let router = site.router("10.0.0.10");
        (router.follow_routers, router.leave_degraded)
    };
    site.render(SHIPPED);
    assert_eq!(enabled(), (true, true));
    assert!(site.read("hosts/10.1.0.11/node.toml").contains("read_leases = true"));
    site.render(&format!("{SHIPPED}[router_settings]\nleave_degraded = false"));
    assert_eq!(enabled(), (true, false));

    let mut state: serde_json::Value = serde_json::from_str(&site.read("state.json")).unwrap();
    state.as_object_mut().unwrap().remove("routers_follow").unwrap();
    site.put("state.json", &state.to_string());
    site.render(SHIPPED);
    assert_eq!(enabled(), (true, true));
    assert!(site.read("state.json").contains(r#""routers_follow": true"#));

    let routers = "[router_settings]\nfollow_routers = false\nleave_degraded = false";
    site.render(&format!("{SHIPPED}{routers}\n[node_settings]\nread_leases = false"));
    assert_eq!(enabled(), (false, false));
    assert!(site.read("hosts/10.1.0.11/node.toml").contains("read_leases = false"));
}
