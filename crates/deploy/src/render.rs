//! The steps of `deploy render`: validate, compute all files in memory, then write them.
//!
//! # Invariants
//!
//! - Secrets and node ids are recorded in `state.json` before any host's file contains them, so a
//!   run can be interrupted at any point and repeated.
//!
//! Tested by `tests.rs`.

use crate::certificates::{self, Issuer};
use crate::directory::{Directory, Files, HOSTS, host_file};
use crate::report::Report;
use crate::secrets::{CA_KEY, Secrets};
use crate::settings::{self, CA_CERTIFICATE, CLUSTER_SECRET, DATA_KEY, Kind, Process};
use crate::state::{self, NodeRecord, State};
use crate::topology::Topology;
use crate::{checks, endpoints, inventory, validation};
use anyhow::{Context, anyhow, bail, ensure};
use meridian_client::readable::excerpt;
use meridian_client::tls::TlsMode;
use meridian_config::StoreKinds;
use serde::Serialize;
use std::collections::BTreeSet;
use std::path::Path;

const CLUSTER_FILE: &str = "cluster.json";
const INVENTORY: &str = "inventory.yaml";
/// The playbooks write this file when they create the cluster, or first run on an adopted one.
const CLUSTER_ID: &str = "cluster.id";
/// The most nodes and routers of a topology. Their files list each other, so the work grows with the square.
const HOSTS_MAX: usize = 1000;

/// The result of a run, as `--output json` prints it.
#[derive(Debug, Default, Serialize)]
pub struct Summary {
    pub cluster: String,
    pub out: String,
    pub nodes: Vec<NodeRecord>,
    pub routers: Vec<String>,
    pub added_nodes: Vec<u64>,
    pub removed_nodes: Vec<u64>,
    pub created_secrets: Vec<String>,
    pub written: Vec<String>,
    pub deleted: Vec<String>,
    pub warnings: Vec<String>,
    /// `None` if the hosts need no change.
    #[serde(skip)]
    pub next_step: Option<NextStep>,
}

/// The playbook that applies what a run has changed.
#[derive(Debug, PartialEq, Eq)]
pub struct NextStep {
    pub playbook: &'static str,
    /// Whether some host does not have Meridian yet.
    pub needs_package: bool,
}

pub fn render(
    file: &Path,
    out: &Path,
    renews_all: bool,
    stores: &dyn StoreKinds,
) -> anyhow::Result<Summary> {
    let mut report = Report::default();
    let topology = Topology::parse(read_toml(file)?, &mut report);
    ensure!(
        topology.hosts().count() <= HOSTS_MAX,
        "{} has more than {HOSTS_MAX} nodes and routers",
        file.display()
    );
    checks::check(&topology, &mut report);
    let mut directory = Directory::open(out)?;
    let previous = read_state(&directory)?;
    let mut state = previous.next(&topology, &mut report);
    let processes = settings::processes(&topology, &state, &mut report);
    processes.iter().for_each(|process| inventory::check_paths(process, &mut report));
    let mut secrets = Secrets::new(&directory, &previous);
    let needed = validation::validate(&processes, stores, &mut secrets, &mut report)?;
    let name = topology.name.as_ref().filter(|_| topology.tls != TlsMode::Off);
    let authority = name
        .and_then(|name| certificates::load_or_create_authority(name, &mut secrets, &mut report));
    warn_about_secrets(&topology, &secrets, &mut report);
    secrets.check_master_keys(&mut report);
    report.check(file.display())?;

    let Secrets { used: secrets, created, .. } = secrets;
    let mut files = Files::new();
    for (process, needed) in processes.iter().zip(needed) {
        add_host_files(process, needed, &secrets, &mut files)?;
    }
    if let Some(authority) = authority {
        let issuer = Issuer { authority, topology: &topology, directory: &directory, renews_all };
        processes.iter().try_for_each(|process| issuer.add(process, &mut files))?;
    }
    let texts = [
        (CLUSTER_FILE, endpoints::cluster_file(&topology, &processes)?),
        (INVENTORY, inventory::inventory(&topology, &state, &processes)),
        ("prometheus/targets.json", endpoints::prometheus_targets(&processes)),
        ("prometheus/scrape.yaml", endpoints::prometheus_scrape_config(&topology)),
    ];
    files.extend(texts.map(|(name, text)| (name.to_owned(), text.into_bytes())));
    if let Some(certificate) = secrets.get(CA_CERTIFICATE) {
        files.insert(format!("prometheus/{CA_CERTIFICATE}"), certificate.clone());
    }

    let routers = processes.iter().filter(|process| matches!(process.kind, Kind::Router(_)));
    let only_in = |a: &State, b: &State| {
        a.nodes.iter().map(|node| node.id).filter(|id| !b.has_node(*id)).collect()
    };
    let mut summary = Summary {
        cluster: state.cluster.clone(),
        out: out.display().to_string(),
        nodes: state.nodes.clone(),
        routers: routers.map(Process::client_url).collect(),
        added_nodes: only_in(&state, &previous),
        removed_nodes: only_in(&previous, &state),
        created_secrets: created,
        warnings: report.warnings,
        ..Summary::default()
    };
    directory.create()?;
    write(&directory, &mut state, &secrets, &files, &mut summary)?;
    summary.next_step = if directory.path(CLUSTER_ID).exists() {
        step_for_running_cluster(&summary, &previous, &state, renews_all)
    } else {
        Some(NextStep { playbook: "site.yaml", needs_package: true })
    };
    Ok(summary)
}

fn step_for_running_cluster(
    summary: &Summary,
    previous: &State,
    state: &State,
    renews_all: bool,
) -> Option<NextStep> {
    let mut changed = summary.written.iter().chain(&summary.deleted);
    if !changed.any(|name| Path::new(name).starts_with(HOSTS)) {
        return None;
    }
    let adds_hosts = !summary.added_nodes.is_empty() || state.has_routers_beyond(previous);
    let removes_hosts = !summary.removed_nodes.is_empty() || previous.has_routers_beyond(state);
    let playbook = if removes_hosts {
        "remove-nodes.yaml"
    } else if adds_hosts {
        "add-nodes.yaml"
    } else if renews_all {
        "renew-certificates.yaml"
    } else {
        "site.yaml"
    };
    Some(NextStep { playbook, needs_package: adds_hosts })
}

fn read_toml(file: &Path) -> anyhow::Result<toml::Table> {
    let name = file.display();
    let text = meridian_client::operator_file::read(file)
        .with_context(|| format!("cannot read the topology file {name}"))?;
    toml::from_str(&text).map_err(|error| anyhow!("{name} is not valid TOML: {}", excerpt(error)))
}

fn read_state(directory: &Directory) -> anyhow::Result<State> {
    let path = directory.path(state::FILE);
    if let Some(bytes) = directory.read(state::FILE)? {
        let advice = || format!("cannot read the node ids from {}", path.display());
        return State::parse(&bytes).with_context(advice);
    }
    let outputs = [HOSTS, CLUSTER_FILE, INVENTORY].map(|name| directory.path(name));
    if let Some(existing) = outputs.iter().find(|output| output.exists()) {
        bail!(
            "{} exists, but {}, which records the node ids, is missing. Restore it from a backup, or \
             use a new directory. To adopt a running cluster, copy only its secrets to secrets/ \
             there, and set `id` on every node",
            existing.display(),
            path.display()
        );
    }
    Ok(State::default())
}

fn warn_about_secrets(topology: &Topology, secrets: &Secrets, report: &mut Report) {
    let is_created = |name: &str| secrets.created.iter().any(|created| created == name);
    if secrets.previous.nodes.is_empty() && !is_created(CLUSTER_SECRET) {
        if topology.nodes().any(|(_, node)| node.id.is_none()) {
            report.warn(
                "a cluster secret was supplied, but not every node has an `id`; if the cluster is \
                 already running, compare the assigned ids with `meridian admin status`",
            );
        }
        for name in &secrets.created {
            report.warn(format!(
                "a cluster secret was supplied without {name}, so a new one was generated; if the running \
                 cluster already has that file, copy it to secrets/, delete hosts/ and render again"
            ));
        }
    }
    if secrets.previous.secrets.contains(DATA_KEY) && !topology.encryption_at_rest {
        report.warn("nodes that already have encrypted data cannot start without the master key");
    }
}

fn add_host_files(
    process: &Process,
    mut needed: BTreeSet<String>,
    secrets: &Files,
    files: &mut Files,
) -> anyhow::Result<()> {
    let address = &process.host.address;
    needed.insert(CA_CERTIFICATE.to_owned());
    for (name, contents) in secrets.iter().filter(|(name, _)| needed.contains(*name)) {
        files.insert(host_file(address, name), contents.clone());
    }
    let name = format!("{}.toml", process.role());
    files.insert(host_file(address, &name), process.config_file()?.into_bytes());
    Ok(())
}

fn write(
    directory: &Directory,
    state: &mut State,
    secrets: &Files,
    files: &Files,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    if summary.created_secrets.iter().any(|name| name == CA_KEY) {
        let mut marked = state.clone();
        marked.is_creating_authority = true;
        directory.write(state::FILE, marked.to_json()?.as_bytes())?;
    }
    let mut write = |name: &str, contents: &[u8]| -> anyhow::Result<()> {
        if directory.write(name, contents)? {
            summary.written.push(name.to_owned());
        }
        Ok(())
    };
    // The pattern also covers copies of the directory, whose settings may contain credentials.
    write(".gitignore", format!("/secrets/\n/{HOSTS}*/\n").as_bytes())?;
    for (name, contents) in secrets {
        write(&format!("secrets/{name}"), contents)?;
    }
    state.secrets.extend(secrets.keys().cloned());
    write(state::FILE, state.to_json()?.as_bytes())?;
    for (name, contents) in files {
        write(name, contents)?;
    }
    if directory.path(HOSTS).exists() {
        let pruned = directory.prune(HOSTS, files, &mut summary.deleted);
        pruned.with_context(|| format!("cannot clean up {}", directory.path(HOSTS).display()))?;
    }
    Ok(())
}
