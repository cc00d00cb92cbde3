//! What a drill was run on: its cluster, and the region that it took out of service.

use std::fmt;
use std::path::Path;

use meridian_client::cluster_file::Cluster;
use serde::Serialize;

/// The cluster that a drill tests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TestedCluster {
    /// Whether it is a playground that the drill starts for itself.
    pub is_temporary: bool,
    /// The file of `--cluster`.
    pub file: Option<String>,
    /// The router's URL, if that file can be read.
    pub router: Option<String>,
    /// The cluster's id, once a node has reported it.
    pub id: Option<String>,
}

impl TestedCluster {
    /// The cluster of `--cluster`, or else a temporary one. No node is contacted.
    pub fn of(file: Option<&Path>) -> TestedCluster {
        let cluster = file.and_then(|file| Cluster::read(file).ok());
        TestedCluster {
            is_temporary: file.is_none(),
            file: file.map(|file| file.display().to_string()),
            router: cluster.map(|cluster| cluster.router),
            id: None,
        }
    }
}

impl fmt::Display for TestedCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(file) = &self.file else {
            return f
                .write_str("Cluster: a temporary playground, because `--cluster` was not given");
        };
        write!(f, "Cluster: {file}")?;
        if let Some(router) = &self.router {
            write!(f, ", router {router}")?;
        }
        if let Some(id) = &self.id {
            write!(f, ", id {id}")?;
        }
        Ok(())
    }
}

/// What a drill has done to its cluster, which decides what the run is evidence for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Effect {
    /// The drill ended before its first change, so the run is no evidence.
    pub changed_nothing: bool,
    /// The region that was lost or evacuated, if there was exactly one and it served the drill's clients.
    pub region: Option<String>,
    /// That region was evacuated, so the run does not measure its loss.
    pub is_planned: bool,
}

impl Effect {
    pub fn nothing() -> Effect {
        Effect { changed_nothing: true, ..Effect::default() }
    }
}
