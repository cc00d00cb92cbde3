//! Selects the cluster of a command, with its authority and its secret.
//!
//! The first of these applies: `--cluster`, `MERIDIAN_CLUSTER`, `meridian use`, and the user's only running `dev` or
//! playground.
//!
//! # Invariants
//!
//! - Selecting contacts no server, and a source that applies but is broken is an error. No command therefore falls
//!   back to another cluster.
//! - A secret from a variable, from `meridian use` or from a directory is used only with its own cluster file.
//!
//! `location` finds the files of a cluster, `remembered` stores the choice of `meridian use`, and `running` finds
//! servers. Tested by `tests.rs`, and by `tests/operations/cluster/test_selection.py`.

pub mod location;
pub mod remembered;
pub mod running;
#[cfg(test)]
mod tests;

use crate::output::shell_word;
use anyhow::{Context, anyhow, bail, ensure};
use location::Location;
use meridian_client::Secret;
use meridian_client::cluster_file::Cluster;
use meridian_drill::cluster::process::{CLUSTER_VARIABLE, EXPLICIT_VARIABLE, SECRET_FILE_VARIABLE};
use running::Server;
use std::fmt;
use std::path::{Path, PathBuf};

/// The last source that a command consults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Only the command line, as for a drill.
    Flag,
    /// Also the variables and `meridian use`.
    Remembered,
    /// Also a running server.
    Running,
}

/// The secrets that a command accepts without `--cluster-secret-file`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DefaultSecret {
    /// The command line has credentials.
    None,
    /// Only one that comes from the same source as the cluster.
    SameSource,
    /// Also the remembered one, if a flag or a variable names the remembered cluster.
    Any,
}

/// What the command line says about the cluster.
pub struct Request<'a> {
    pub cluster: Option<&'a Path>,
    pub ca: Option<&'a Path>,
    pub reach: Reach,
    pub secret: DefaultSecret,
}

/// Why a cluster was selected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    Flag,
    Variable,
    Remembered,
    Running(Server),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    pub location: Location,
    pub origin: Origin,
}

impl Selection {
    /// Whether neither the command line nor the shell shows which cluster this is.
    pub fn is_implicit(&self) -> bool {
        matches!(self.origin, Origin::Remembered | Origin::Running(_))
    }
}

impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Using {} ", self.location.cluster.display())?;
        match &self.origin {
            Origin::Flag => write!(f, "(named by --cluster)"),
            Origin::Variable => write!(f, "(named by {CLUSTER_VARIABLE})"),
            Origin::Remembered => write!(f, "(selected with `meridian use`)"),
            Origin::Running(server) => write!(f, "(your running {})", server.name),
        }
    }
}

/// Everything outside the command line that can name a cluster.
#[derive(Debug, Default)]
pub struct Sources {
    pub cluster_variable: Option<PathBuf>,
    pub secret_variable: Option<PathBuf>,
    /// The file of `meridian use`.
    pub remembered_file: Option<PathBuf>,
    /// The directory with the records of running servers.
    pub running_directory: Option<PathBuf>,
}

impl Sources {
    pub fn from_environment() -> Sources {
        Sources {
            cluster_variable: variable(CLUSTER_VARIABLE),
            secret_variable: variable(SECRET_FILE_VARIABLE),
            remembered_file: user_path("XDG_CONFIG_HOME", ".config", "selection.json"),
            running_directory: user_path("XDG_STATE_HOME", ".local/state", "running"),
        }
    }

    /// Returns `None` if no source within the request's reach names a cluster.
    pub fn select(&self, request: &Request<'_>) -> anyhow::Result<Option<Selection>> {
        let Some(Selection { mut location, origin }) = self.find(request)? else { return Ok(None) };
        let is_named = matches!(origin, Origin::Flag | Origin::Variable);
        // A command that names its cluster does not depend on `meridian use`, so it ignores that file's errors.
        if is_named
            && let Ok(Some(remembered)) = self.remembered()
            && location.is_same_cluster(&remembered.cluster)
        {
            location.ca = remembered.ca.filter(|file| file.exists()).or(location.ca);
            if request.secret == DefaultSecret::Any {
                location.secret =
                    remembered.secret.filter(|file| file.exists()).or(location.secret);
            }
        }
        if request.secret == DefaultSecret::None {
            location.secret = None;
        } else if request.reach != Reach::Flag
            && let Some(file) = self.secret_variable_for(&location)
        {
            Secret::read(file)
                .map_err(|error| anyhow!("{SECRET_FILE_VARIABLE}: {} {error}", file.display()))?;
            location.secret = Some(file.to_owned());
        } else if let Some(file) = location.secret.as_ref().filter(|_| !is_named) {
            Secret::read(file).map_err(|error| {
                anyhow!(
                    "the remembered secret {} {error}; run `meridian use` with the cluster's directory again",
                    file.display()
                )
            })?;
        }
        location.complete_authority(request.ca)?;
        Ok(Some(Selection { location, origin }))
    }

    fn find(&self, request: &Request<'_>) -> anyhow::Result<Option<Selection>> {
        if let Some(path) = request.cluster {
            return Ok(Some(Selection { location: Location::of(path)?, origin: Origin::Flag }));
        }
        if request.reach == Reach::Flag {
            return Ok(None);
        }
        if let Some(path) = &self.cluster_variable {
            let location = Location::of(path).context(CLUSTER_VARIABLE)?;
            Cluster::read(&location.cluster).context(CLUSTER_VARIABLE)?;
            return Ok(Some(Selection { location, origin: Origin::Variable }));
        }
        if let Some(location) = self.remembered()? {
            ensure!(
                location.cluster.exists(),
                "`meridian use` selected {}, which no longer exists; start that cluster again, select another \
                 with `meridian use DIR`, or run `meridian use --clear`",
                location.cluster.display()
            );
            return Ok(Some(Selection { location, origin: Origin::Remembered }));
        }
        if request.reach == Reach::Remembered {
            return Ok(None);
        }
        match self.running().as_slice() {
            [] => Ok(None),
            [server] => {
                let location = Location { secret: None, ..Location::of(&server.directory)? };
                Ok(Some(Selection { location, origin: Origin::Running(server.clone()) }))
            }
            several => bail!(
                "{} of your clusters are running; give --cluster DIR, or select one:{}",
                several.len(),
                use_commands(several)
            ),
        }
    }

    /// The secret of the environment belongs to the cluster of the environment.
    fn secret_variable_for(&self, location: &Location) -> Option<&Path> {
        let named = location::cluster_file_of(self.cluster_variable.as_ref()?);
        self.secret_variable.as_deref().filter(|_| location.is_same_cluster(&named))
    }

    pub fn remembered(&self) -> anyhow::Result<Option<Location>> {
        self.remembered_file.as_deref().map_or(Ok(None), remembered::read)
    }

    pub fn running(&self) -> Vec<Server> {
        self.running_directory.as_deref().map(running::list).unwrap_or_default()
    }

    /// The error of a command that needs a cluster, and for which [`Sources::select`] found none.
    pub fn no_cluster(&self) -> anyhow::Error {
        let servers = self.running();
        if servers.is_empty() {
            return anyhow!(
                "no cluster is specified; run `meridian use DIR`, give --cluster DIR, or set {CLUSTER_VARIABLE}. \
                 `meridian playground` starts a cluster to try"
            );
        }
        anyhow!(
            "no cluster is specified, and this command finds a running one only on a terminal; give \
             --cluster DIR, or select one:{}",
            use_commands(&servers)
        )
    }
}

/// For each server, a line with the command that selects it.
pub fn use_commands(servers: &[Server]) -> String {
    let line = |server: &Server| {
        let Server { name, endpoint, directory, .. } = server;
        format!(
            "\n  meridian use {}    # {name} at {endpoint}",
            shell_word(&directory.to_string_lossy())
        )
    };
    servers.iter().map(line).collect()
}

/// An empty variable counts as unset.
pub fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// The path `meridian/NAME` in one of the user's base directories.
fn user_path(base_variable: &str, below_home: &str, name: &str) -> Option<PathBuf> {
    if variable(EXPLICIT_VARIABLE).is_some() {
        return None;
    }
    let absolute = |name: &str| variable(name).filter(|path| path.is_absolute());
    let base = absolute(base_variable).or_else(|| Some(absolute("HOME")?.join(below_home)))?;
    Some(base.join("meridian").join(name))
}

/// Lets the user's commands find a server while the result lives. Returns `None` if the user has no writable state
/// directory, which must not keep a server from running.
pub fn register(name: &str, endpoint: &str, directory: &Path) -> Option<running::Registration> {
    let directory = std::path::absolute(directory).ok()?;
    let server = Server { name: name.to_owned(), endpoint: endpoint.to_owned(), directory };
    running::register(&Sources::from_environment().running_directory?, server).ok()
}

/// Tells the user of a server that has just started how to reach it, which depends on what else is selected.
pub fn first_command(directory: &Path) -> String {
    let request =
        Request { cluster: None, ca: None, reach: Reach::Running, secret: DefaultSecret::None };
    let file = directory.join(location::CLUSTER_FILE);
    let flag = format!("--cluster {}", shell_word(&directory.to_string_lossy()));
    match Sources::from_environment().select(&request) {
        Ok(Some(selected)) if selected.location.is_same_cluster(&file) => {
            "Next, in another terminal: meridian status".to_owned()
        }
        Ok(Some(selected)) => format!(
            "Commands without --cluster act on {}, not on this cluster.\n\
             Next, in another terminal: meridian status {flag}",
            selected.location.cluster.display()
        ),
        Ok(None) | Err(_) => format!("Next, in another terminal: meridian status {flag}"),
    }
}
