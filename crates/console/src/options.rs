//! The options of a console.

use meridian_client::cluster_file::{Cluster, Node, Region};
use meridian_client::tls::Tls;
use meridian_drill::workload::sample::Sample;
use std::net::IpAddr;
use std::path::PathBuf;

pub struct Options {
    pub source: Source,
    pub owner: Owner,
    /// Whether the cluster has a secret or requires access keys. The console probes the cluster if this is `None`.
    pub is_protected: Option<bool>,
    /// A playground, in which a region can be killed without confirmation.
    pub is_playground: bool,
    /// The sample table, on a playground that requires no access keys.
    pub sample: Option<Sample>,
    /// The directory of drill reports.
    pub reports: PathBuf,
    /// A directory of scenario files, which are offered in addition to the shipped ones.
    pub scenarios: Option<PathBuf>,
    /// The names that browsers use for the console, in addition to its listen address.
    pub hosts: Vec<String>,
    pub tls: Option<Tls>,
}

impl Options {
    /// A name under which other machines can reach the console.
    pub(crate) fn public_host(&self) -> Option<&str> {
        self.hosts.iter().map(String::as_str).find(|name| !is_local(name))
    }
}

/// Whether browsers resolve a name of `--host` to their own machine.
fn is_local(name: &str) -> bool {
    match name.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => address.is_loopback(),
        Err(_) => name
            .rsplit('.')
            .next()
            .is_some_and(|top_label| top_label.eq_ignore_ascii_case("localhost")),
    }
}

/// The source of the nodes' addresses.
#[derive(Clone)]
pub enum Source {
    File(PathBuf),
    /// The only node of `meridian dev`, with its client and admin URLs.
    Node {
        region: String,
        endpoint: String,
        admin: String,
    },
}

/// The credentials of the user who started the console. The console records its history with them, and the one-time
/// token grants them to a browser.
#[derive(Default)]
pub struct Owner {
    pub secret_file: Option<PathBuf>,
    pub access_key_file: Option<PathBuf>,
    /// The client certificate of this process, and its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
}

impl Source {
    pub(crate) fn read(&self) -> anyhow::Result<Cluster> {
        match self.clone() {
            Source::File(file) => Cluster::read_validated(&file, None),
            Source::Node { region, endpoint, admin } => {
                let endpoints = vec![endpoint.clone()];
                let node = Node { id: 1, pid: None, endpoint, admin, data_dir: String::new() };
                Ok(Cluster {
                    router: String::new(),
                    router_admins: Vec::new(),
                    router_is_balancer: false,
                    router_regional: None,
                    router_admin: None,
                    control: None,
                    regions: vec![Region { name: region, endpoints, nodes: vec![node] }],
                    secret: None,
                })
            }
        }
    }
}
