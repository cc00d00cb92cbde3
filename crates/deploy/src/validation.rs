//! Validates each configuration with the parser that the node or router uses, and finds the secrets
//! that it names.
//!
//! The parsers read the files that settings name, but those paths are valid only on the hosts. Each
//! path is therefore redirected to the file in `secrets/`, or to a temporary substitute if there is
//! none yet. No real secret leaves the output directory.
//!
//! Tested by `tests.rs`.

use crate::report::Report;
use crate::secrets::{CA_KEY, LoadedSecret, Secrets, random_key};
use crate::settings::{ETC, Kind, Process, set};
use anyhow::Context;
use meridian_client::tls::directory::issue_for_loopback;
use meridian_client::tls::{Part, Role, TlsFiles};
use meridian_config::{NodeConfig, Problem, RouterConfig, StoreKinds};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use toml::Value;

/// Returns the names of the secrets that each process needs, and generates the missing ones.
pub fn validate(
    processes: &[Process],
    stores: &dyn StoreKinds,
    secrets: &mut Secrets,
    report: &mut Report,
) -> anyhow::Result<Vec<BTreeSet<String>>> {
    let substitutes = Substitutes::create().context("cannot create temporary files")?;
    let mut needed = Vec::new();
    let mut affected: BTreeMap<(&str, String), Vec<String>> = BTreeMap::new();
    for process in processes {
        let mut paths = Paths {
            substitutes: &substitutes,
            stores,
            secrets,
            report,
            needed: BTreeSet::new(),
            unavailable: Vec::new(),
        };
        for Problem { field, text, .. } in paths.problems(process) {
            let hosts = affected.entry((process.role(), format!("{field}: {text}"))).or_default();
            hosts.push(process.host.address.to_string());
        }
        needed.push(paths.needed);
    }
    for ((role, text), hosts) in affected {
        if hosts.len() == processes.iter().filter(|process| process.role() == role).count() {
            report.error(format_args!("{role} settings"), text);
        } else {
            report.error(format_args!("{role} {}", hosts.join(", ")), text);
        }
    }
    Ok(needed)
}

struct Substitutes {
    folder: tempfile::TempDir,
    node: TlsFiles,
    router: TlsFiles,
}

impl Substitutes {
    const NODE_ID: u8 = 1;
    const KEY: &str = "key";

    fn create() -> anyhow::Result<Self> {
        let folder = tempfile::tempdir()?;
        std::fs::write(folder.path().join(Self::KEY), random_key())?;
        let node = issue_for_loopback(folder.path(), "node", Part::Node(Self::NODE_ID.into()))?;
        let router = issue_for_loopback(folder.path(), "router", Part::Role(Role::Router))?;
        Ok(Substitutes { folder, node, router })
    }
}

/// Redirects the paths in one configuration.
struct Paths<'a, 'b> {
    substitutes: &'a Substitutes,
    stores: &'a dyn StoreKinds,
    secrets: &'a mut Secrets<'b>,
    report: &'a mut Report,
    needed: BTreeSet<String>,
    /// For each file that exists only on the host: its nonexistent substitute, and its real path.
    unavailable: Vec<(String, String)>,
}

impl Paths<'_, '_> {
    fn problems(&mut self, process: &Process) -> Vec<Problem> {
        let mut config = process.config.clone();
        let tls = match process.kind {
            Kind::Node { .. } => &self.substitutes.node,
            Kind::Router(_) => &self.substitutes.router,
        };
        for (key, value) in &mut config {
            match (key.as_str(), value) {
                ("tls", Value::Table(table)) if table.contains_key("certificate_file") => {
                    set(table, "certificate_file", text(&tls.certificate));
                    set(table, "key_file", text(&tls.key));
                    set(
                        table,
                        "authority_file",
                        tls.authority.as_deref().map_or(String::new(), text),
                    );
                }
                (key, value) => self.redirect(key, value),
            }
        }
        let errors = match process.kind {
            Kind::Node { .. } => {
                set(&mut config, "node_id", Substitutes::NODE_ID);
                NodeConfig::from_table(config, self.stores).err()
            }
            // If the region is missing, the topology parser has already reported the cause.
            Kind::Router(_) if process.setting("preferred").is_none() => None,
            Kind::Router(_) => RouterConfig::from_table(config).err(),
        };
        let mut problems = errors.unwrap_or_default().0;
        problems.retain(|problem| !self.is_about_unavailable_file(problem));
        // An error that quotes a value must show the path that the operator wrote.
        for problem in &mut problems {
            for (substitute, path) in &self.unavailable {
                problem.text = problem.text.replace(substitute, path);
            }
        }
        problems
    }

    fn is_about_unavailable_file(&mut self, problem: &Problem) -> bool {
        let Some(file) = problem.file.as_deref().map(text) else { return false };
        let found = self.unavailable.iter().find(|(substitute, _)| *substitute == file);
        let Some((_, path)) = found else { return false };
        self.report.warn(format!(
            "{}: {path} was not checked and must exist on the hosts. To distribute a file, put it \
             in secrets/ in the output directory and refer to it as {ETC}NAME",
            problem.field
        ));
        true
    }

    fn redirect(&mut self, key: &str, value: &mut Value) {
        match value {
            Value::Table(table) => table.iter_mut().for_each(|(key, v)| self.redirect(key, v)),
            Value::Array(items) => items.iter_mut().for_each(|item| self.redirect(key, item)),
            Value::String(path) => {
                let names_file = key.ends_with("file") || key.ends_with("files");
                if names_file || (path.starts_with(ETC) && !key.ends_with("command")) {
                    *path = self.local_path(key, path);
                }
            }
            _ => {}
        }
    }

    fn local_path(&mut self, key: &str, path: &str) -> String {
        let folder = self.substitutes.folder.path();
        match path.strip_prefix(ETC).filter(|name| !name.contains('/')) {
            Some(CA_KEY) => {
                self.report.error(key, "the CA's private key must not be copied to a host")
            }
            Some(name) => match self.secrets.load(name, self.report) {
                LoadedSecret::Stored(file) => {
                    self.needed.insert(name.to_owned());
                    return text(&file);
                }
                LoadedSecret::Absent if Secrets::is_generated(name) => {
                    self.secrets.generate(name);
                    self.needed.insert(name.to_owned());
                    return text(&folder.join(Substitutes::KEY));
                }
                LoadedSecret::Absent | LoadedSecret::Unusable => {}
            },
            None => {}
        }
        let substitute = text(&folder.join(format!("{}.unavailable", self.unavailable.len())));
        self.unavailable.push((substitute.clone(), path.to_owned()));
        substitute
    }
}

fn text(path: &Path) -> String {
    path.display().to_string()
}
