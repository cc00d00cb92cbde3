//! The optional fields of `cluster.json` that only the command line uses.

use anyhow::Context;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::{Path, PathBuf};

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ClusterExtras {
    /// The certificate of the cluster's authority, relative to the directory of the cluster file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// The nodes are the pods of StatefulSets, whose ordinals cannot have gaps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub consecutive_ids: bool,
}

impl ClusterExtras {
    /// Returns the defaults for a pipe, which can be read only once. Also returns them for a file that is unreadable
    /// or not JSON, because the code that reads the other fields reports that error.
    pub fn read(file: &Path) -> anyhow::Result<ClusterExtras> {
        let text =
            file.is_file().then(|| meridian_client::operator_file::read(file).ok()).flatten();
        match text.and_then(|text| serde_json::from_str(&text).ok()) {
            Some(fields @ Value::Object(_)) => serde_json::from_value(fields).with_context(|| {
                format!("{}: `ca` or `consecutive_ids` is invalid", file.display())
            }),
            _ => Ok(ClusterExtras::default()),
        }
    }
}
