//! The files through which a command reaches a cluster, and where a directory keeps them.

use crate::cluster_extras::ClusterExtras;
use anyhow::{Context, ensure};
use meridian_client::cluster_file::Cluster;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The cluster file in the directory of `deploy render`, `playground` or `dev`.
pub const CLUSTER_FILE: &str = "cluster.json";
/// Where `deploy render` puts the cluster secret.
const RENDERED_SECRET: &str = "secrets/cluster.secret";
/// Where `playground --tls` puts its authority, which its cluster file does not name.
const PLAYGROUND_AUTHORITY: &str = "tls/ca.crt";

/// The paths of a cluster's file, its authority and its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    pub cluster: PathBuf,
    pub ca: Option<PathBuf>,
    pub secret: Option<PathBuf>,
}

impl Location {
    /// A directory stands for all the files in it. A file stands only for itself, and is not read, because it may be
    /// a pipe.
    pub fn of(path: &Path) -> anyhow::Result<Location> {
        if !path.is_dir() {
            let is_toml = path.is_file() && path.extension().is_some_and(|it| it == "toml");
            ensure!(
                !is_toml || Cluster::read(path).is_ok(),
                "{} is not a cluster file; give the directory that `meridian deploy render --out DIR` wrote",
                path.display()
            );
            return Ok(Location { cluster: path.to_owned(), ca: None, secret: None });
        }
        let cluster = path.join(CLUSTER_FILE);
        ensure!(
            cluster.exists(),
            "the directory {} has no {CLUSTER_FILE}; give one that `meridian deploy render` wrote, or the data \
             directory of a running `playground` or `dev`",
            path.display()
        );
        let existing = |name: &str| Some(path.join(name)).filter(|file| file.is_file());
        let names_authority = ClusterExtras::read(&cluster)?.ca.is_some();
        let ca = if names_authority { None } else { existing(PLAYGROUND_AUTHORITY) };
        Ok(Location { cluster, ca, secret: existing(RENDERED_SECRET) })
    }

    pub fn is_same_cluster(&self, file: &Path) -> bool {
        self.cluster == file
            || self
                .cluster
                .canonicalize()
                .is_ok_and(|own| file.canonicalize().is_ok_and(|it| it == own))
    }

    /// Prefers the authority of `--ca`, and falls back on the one that the cluster file names.
    pub fn complete_authority(&mut self, flag: Option<&Path>) -> anyhow::Result<()> {
        if let Some(file) = flag {
            self.ca = Some(file.to_owned());
        }
        if self.ca.is_some() {
            return Ok(());
        }
        let Some(relative) = ClusterExtras::read(&self.cluster)?.ca else { return Ok(()) };
        let authority = self.cluster.with_file_name("").join(&relative);
        if authority.exists() {
            self.ca = Some(authority);
            return Ok(());
        }
        // A cluster file that was copied without its directory remains usable, as on a host in /etc/meridian.
        if std::env::var_os("AWS_CA_BUNDLE").is_some_and(|it| !it.is_empty()) {
            return Ok(());
        }
        let beside = self.cluster.with_file_name(relative.file_name().unwrap_or_default());
        ensure!(
            relative.is_relative() && beside.is_file(),
            "{} names the certificate authority {}, which does not exist; copy it there, or give --ca FILE",
            self.cluster.display(),
            authority.display()
        );
        self.ca = Some(beside);
        Ok(())
    }

    /// The same files from any working directory, even if a link to their directory is later pointed elsewhere.
    pub fn pinned(&self) -> anyhow::Result<Location> {
        Ok(Location {
            cluster: pin(&self.cluster)?,
            ca: self.ca.as_deref().map(pin).transpose()?,
            secret: self.secret.as_deref().map(pin).transpose()?,
        })
    }
}

/// The file itself may remain a link, because mounted secrets are renewed by replacing one.
fn pin(file: &Path) -> anyhow::Result<PathBuf> {
    ensure!(file.is_file(), "{} is not a regular file, so it cannot be remembered", file.display());
    let directory = std::path::absolute(file).and_then(|it| it.with_file_name("").canonicalize());
    let directory = directory.with_context(|| format!("cannot resolve {}", file.display()))?;
    Ok(directory.join(file.file_name().unwrap_or_default()))
}

pub fn cluster_file_of(path: &Path) -> PathBuf {
    if path.is_dir() { path.join(CLUSTER_FILE) } else { path.to_owned() }
}
