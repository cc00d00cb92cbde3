//! The topology file, as `docs/reference/topology.md` describes it.
//!
//! # Invariants
//!
//! - Parsing continues after an error with a default value, or without the affected host, so that
//!   later steps can report their errors too.
//!
//! Tested by `tests.rs`.

use crate::address::{Address, Ssh};
use crate::report::{Report, Section};
use meridian_client::tls::{ClusterName, TlsMode};
use std::net::IpAddr;
use toml::{Table, Value};

const PORT_DEFAULT: u16 = 8000;
/// The largest id that every JSON parser represents exactly.
const NODE_ID_MAX: u64 = (1 << 53) - 1;
const BOOLEAN: &str = "`true` or `false`";
const SETTINGS: &str = "a table of settings";
const HOSTS: &str = "an array of addresses, or of tables with an `address`";

#[derive(Debug)]
pub struct Topology {
    /// `None` after an error.
    pub name: Option<ClusterName>,
    pub tls: TlsMode,
    pub access_keys: bool,
    pub encryption_at_rest: bool,
    pub regions: Vec<Region>,
    pub routers: Vec<Router>,
    /// Additional names for the routers' certificates.
    pub router_names: Vec<Address>,
}

#[derive(Debug)]
pub struct Region {
    pub name: String,
    pub is_witness: bool,
    /// A directory or a URL.
    pub archive: Option<String>,
    pub nodes: Vec<Node>,
}

#[derive(Debug)]
pub struct Node {
    pub host: Host,
    pub zone: String,
    /// The id that the topology file specifies, if any.
    pub id: Option<u64>,
}

#[derive(Debug)]
pub struct Router {
    pub host: Host,
    pub preferred: Option<String>,
    /// The regions that come first in its order of failover. The others follow in the order of the file.
    pub order: Vec<String>,
}

/// The settings that nodes and routers share.
#[derive(Debug)]
pub struct Host {
    pub address: Address,
    pub ssh: Option<Ssh>,
    pub bind: Option<IpAddr>,
    /// The client port, from which the other ports follow.
    pub port: u16,
    /// The pass-through settings of the cluster, the region and the host, merged.
    pub settings: Table,
}

impl Host {
    pub fn regional_port(&self) -> u16 {
        self.port + 1
    }

    pub fn admin_port(&self) -> u16 {
        self.port + 100
    }

    pub fn peer_port(&self) -> u16 {
        self.port + 200
    }
}

impl Node {
    pub fn ports(&self) -> [u16; 3] {
        [self.host.port, self.host.admin_port(), self.host.peer_port()]
    }

    pub fn peer_address(&self) -> String {
        self.host.address.with_port(self.host.peer_port())
    }
}

impl Router {
    pub fn ports(&self) -> [u16; 3] {
        [self.host.port, self.host.regional_port(), self.host.admin_port()]
    }
}

impl Topology {
    pub fn parse(table: Table, report: &mut Report) -> Topology {
        let mut top = Section::new(String::new(), table, report);
        let allowed = "a name of up to 63 lowercase letters, digits and hyphens";
        let name = top.required("name", allowed, |name: String| name.parse().ok());
        let tls =
            top.parse_optional("tls", r#""required", "optional" or "off""#, |value| match value {
                Value::Boolean(true) => Some(TlsMode::Required),
                Value::Boolean(false) => Some(TlsMode::Off),
                other => other.as_str()?.parse().ok(),
            });
        let access_keys = top.optional("access_keys", BOOLEAN).unwrap_or(true);
        let encryption_at_rest = top.optional("encryption_at_rest", BOOLEAN).unwrap_or(true);
        let archive = parse_archive(&mut top).flatten();
        let node_settings = top.optional("node_settings", SETTINGS).unwrap_or_default();
        let router_settings = top.optional("router_settings", SETTINGS).unwrap_or_default();
        let allowed = "an array of IP addresses or DNS names, without ports";
        let router_names = top.parse_optional("router_names", allowed, |names: Vec<String>| {
            names.iter().map(|name| Address::parse(name)).collect()
        });
        let entries = top.parse_optional("routers", HOSTS, host_entries).unwrap_or_default();
        let routers =
            parse_hosts(&mut top, "router", entries, &router_settings, |section, host| {
                let preferred = section.optional("preferred", "the name of a region");
                let order = section.parse_optional(
                    "order",
                    "an array of one or more regions",
                    non_empty::<String>,
                );
                Some(Router { host: host?, preferred, order: order.unwrap_or_default() })
            });
        let tables = top.required("regions", "one or more [[regions]] tables", non_empty::<Table>);
        let mut regions = Vec::new();
        for (number, table) in (1..).zip(tables.unwrap_or_default()) {
            let section = Section::new(format!("region {number}"), table, top.report);
            regions.push(parse_region(section, archive.as_deref(), &node_settings));
        }
        top.finish();
        Topology {
            name,
            tls: tls.unwrap_or(TlsMode::Required),
            access_keys,
            encryption_at_rest,
            regions,
            routers,
            router_names: router_names.unwrap_or_default(),
        }
    }

    pub fn nodes(&self) -> impl Iterator<Item = (&Region, &Node)> {
        self.regions.iter().flat_map(|region| region.nodes.iter().map(move |node| (region, node)))
    }

    /// The regions that serve clients: all but witnesses.
    pub fn serving_regions(&self) -> impl Iterator<Item = &Region> {
        self.regions.iter().filter(|region| !region.is_witness && !region.nodes.is_empty())
    }

    /// The entries of all nodes and routers. A machine that is both has two.
    pub fn hosts(&self) -> impl Iterator<Item = &Host> {
        let routers = self.routers.iter().map(|router| &router.host);
        self.nodes().map(|(_, node)| &node.host).chain(routers)
    }

    /// How Ansible reaches the machine at `address`.
    pub fn ssh(&self, address: &Address) -> Ssh {
        let configured =
            self.hosts().filter(|host| host.address == *address).find_map(|h| h.ssh.clone());
        configured.unwrap_or_else(|| Ssh { user: None, host: address.clone(), port: None })
    }
}

fn parse_region(mut section: Section, default_archive: Option<&str>, inherited: &Table) -> Region {
    let name: Option<String> = section.required("name", "a name such as \"us-east-1\"", Some);
    if let Some(name) = &name {
        section.location = format!("region {name}");
    }
    let is_witness = section.optional("witness", BOOLEAN).unwrap_or(false);
    let default_archive = default_archive.filter(|_| !is_witness).map(str::to_owned);
    let own_archive = parse_archive(&mut section);
    let mut settings = inherited.clone();
    match &own_archive {
        // The cluster's archive settings do not apply to a region without an archive, nor the
        // options of its object store to a directory.
        Some(None) => settings.retain(|key, _| !key.starts_with("archive_")),
        None if is_witness => settings.retain(|key, _| !key.starts_with("archive_")),
        Some(Some(location)) if location.starts_with('/') => {
            drop(settings.remove("archive_options"))
        }
        Some(Some(_)) | None => {}
    }
    let archive = own_archive.unwrap_or(default_archive);
    merge(&mut settings, section.optional("node_settings", SETTINGS).unwrap_or_default());
    let allowed = format!("{HOSTS}, with at least one entry");
    let entries = section.required("nodes", &allowed, |list| non_empty(host_entries(list)?));
    let role = format!("{}, node", section.location);
    let entries = entries.unwrap_or_default();
    let nodes = parse_hosts(&mut section, &role, entries, &settings, |section, host| {
        let zone = section.optional("zone", "a string").unwrap_or_else(|| "a".to_owned());
        let allowed = format!("an integer from 1 to {NODE_ID_MAX}");
        let id = section
            .parse_optional("id", &allowed, |id| (1..=NODE_ID_MAX).contains(&id).then_some(id));
        Some(Node { host: host?, zone, id })
    });
    let name = name.unwrap_or_else(|| section.location.replace(' ', "-"));
    section.finish();
    Region { name, is_witness, archive, nodes }
}

/// Returns `Some(None)` for `archive = false`.
fn parse_archive(section: &mut Section) -> Option<Option<String>> {
    let allowed = "an absolute path, a URL such as \"s3://bucket/path\", or `false`";
    section.parse_optional("archive", allowed, |value| match value {
        Value::Boolean(false) => Some(None),
        Value::String(location) if location.starts_with('/') || location.contains("://") => {
            Some(Some(location))
        }
        _ => None,
    })
}

fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

/// Converts host entries to tables. A string is shorthand for a table with only an address.
fn host_entries(list: Vec<Value>) -> Option<Vec<Table>> {
    let entry = |value| match value {
        Value::Table(table) => Some(table),
        Value::String(_) => Some(Table::from_iter([("address".to_owned(), value)])),
        _ => None,
    };
    list.into_iter().map(entry).collect()
}

/// Reads the keys that nodes and routers share; `complete` reads the others.
fn parse_hosts<T>(
    parent: &mut Section,
    role: &str,
    entries: Vec<Table>,
    inherited: &Table,
    complete: impl Fn(&mut Section, Option<Host>) -> Option<T>,
) -> Vec<T> {
    let mut hosts = Vec::new();
    for (number, entry) in (1..).zip(entries) {
        let mut section = Section::new(format!("{role} entry {number}"), entry, parent.report);
        let address = section.required("address", Address::ALLOWED, |a: String| Address::parse(&a));
        if let Some(address) = &address {
            section.location = format!("{role} {address}");
        }
        let ssh = section.parse_optional("ssh", Ssh::ALLOWED, |text: String| Ssh::parse(&text));
        let bind =
            section.parse_optional("bind", "an IP address", |text: String| text.parse().ok());
        let port = section.parse_optional("port", "an integer from 1 to 65335", |port: u16| {
            (1..=65_335).contains(&port).then_some(port)
        });
        let port = port.unwrap_or(PORT_DEFAULT);
        let mut settings = inherited.clone();
        merge(&mut settings, section.optional("settings", SETTINGS).unwrap_or_default());
        let host = address.map(|address| Host { address, ssh, bind, port, settings });
        hosts.extend(complete(&mut section, host));
        section.finish();
    }
    hosts
}

/// Overrides the values of `base`, also within nested tables.
pub fn merge(base: &mut Table, overrides: Table) {
    for (key, value) in overrides {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(inner)), Value::Table(value)) => merge(inner, value),
            (_, value) => drop(base.insert(key, value)),
        }
    }
}
