//! The cluster file of `dev`, through which the other commands reach it while it runs.

use crate::selection::location::CLUSTER_FILE;
use crate::selection::{self, running::Registration};
use meridian_client::stderr;
use serde_json::{Value, json};
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};

/// The field that distinguishes the file from one that a user keeps in the same directory.
const MARKER: &str = "dev";

/// Removes the cluster file when it is dropped, because the next start has another admin port.
pub struct Published {
    file: PathBuf,
    _registration: Option<Registration>,
}

impl Drop for Published {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.file);
    }
}

/// Writes the cluster file, and says how to reach the node. `dev` also runs if the file cannot be written.
pub fn publish(directory: &Path, region: &str, endpoint: &str, admin: &str) -> Option<Published> {
    stderr::line(format_args!("admin {admin}"));
    let file = directory.join(CLUSTER_FILE);
    if is_foreign(&file) {
        return None;
    }
    let node = json!({"id": 1, "endpoint": endpoint, "admin": admin});
    let regions = [json!({"name": region, "endpoints": [endpoint], "nodes": [node]})];
    let mut new = tempfile::NamedTempFile::new_in(directory).ok()?;
    let cluster = json!({"router": endpoint, "regions": regions, MARKER: true});
    new.write_all(format!("{cluster:#}\n").as_bytes()).ok()?;
    new.persist(&file).ok()?;
    let registration = selection::register("dev", endpoint, directory);
    if std::io::stderr().is_terminal() {
        stderr::line(selection::first_command(directory));
    }
    Some(Published { file, _registration: registration })
}

/// A crash can leave the file empty, because it is not synced.
fn is_foreign(file: &Path) -> bool {
    let content = std::fs::read(file).unwrap_or_default();
    let is_own = serde_json::from_slice::<Value>(&content).is_ok_and(|it| it[MARKER] == true);
    !content.is_empty() && !is_own
}
