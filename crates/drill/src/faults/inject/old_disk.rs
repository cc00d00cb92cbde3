//! An older copy of a node's data directory, as after a restore from a disk snapshot.
//!
//! The data directory, `log` and `engine` may each be a mount point that also contains unrelated files. Therefore
//! only the node's own entries are copied and replaced, each within its directory.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use meridian_storage::Store;
use tempfile::TempDir;

use crate::cluster::process::Process;
use crate::trials::context::TrialContext;

/// Time for a killed process to release its files.
const EXIT_TIME: Duration = Duration::from_millis(500);
/// How long the node writes after its data was copied.
const COPY_AGE: Duration = Duration::from_secs(5);

/// The files directly in the data directory that are rolled back.
const FILES: [&str; 3] = ["starts.json", "node.json", "members.json"];

pub(super) struct OldDisk {
    node: u64,
    copies: Vec<DirectoryCopy>,
}

impl OldDisk {
    /// Copies the data of a node that was just killed, restarts the node, and lets the copy age.
    pub(super) async fn copy(context: &TrialContext, node: u64) -> anyhow::Result<OldDisk> {
        let data = PathBuf::from(&context.cluster()?.node(node)?.data_dir);
        tokio::time::sleep(EXIT_TIME).await;
        let copies = tokio::task::spawn_blocking(move || DirectoryCopy::of_node(&data)).await??;
        ensure_down(context, node).await?;
        context.operator.start_nodes(&[node]).await?;
        context.operator.await_ready(&[node]).await?;
        tokio::time::sleep(COPY_AGE).await;
        Ok(OldDisk { node, copies })
    }

    /// Refuses a node whose data directory is not on this host.
    pub(super) fn check(context: &TrialContext, node: u64) -> anyhow::Result<()> {
        let cluster = context.cluster()?;
        let is_here = context.survey.local.contains(&node)
            && Path::new(&cluster.node(node)?.data_dir).is_dir();
        ensure!(is_here, "the data directory of node {node} is not on this host");
        Ok(())
    }

    /// Replaces the node's data with the copy.
    pub(super) async fn roll_back(&self, context: &TrialContext) -> anyhow::Result<()> {
        ensure_down(context, self.node).await?;
        self.copies.iter().try_for_each(DirectoryCopy::restore)
    }
}

async fn ensure_down(context: &TrialContext, node: u64) -> anyhow::Result<()> {
    let is_running = Process::find(context.cluster()?.node(node)?).await.is_some();
    ensure!(
        !is_running,
        "something restarted node {node}, so its data is left alone; turn automatic restarts off for this drill"
    );
    Ok(())
}

/// A copy of the node's entries in one directory.
struct DirectoryCopy {
    data: PathBuf,
    /// None for the data directory itself.
    store: Option<Store>,
    folder: TempDir,
}

impl DirectoryCopy {
    /// Copies a node's data. The start counter is restored first, so that the node detects even an interrupted
    /// rollback.
    fn of_node(data: &Path) -> anyhow::Result<Vec<DirectoryCopy>> {
        [None, Some(Store::Engine), Some(Store::Log)]
            .into_iter()
            .map(|store| DirectoryCopy::of(data, store))
            .collect()
    }

    fn of(data: &Path, store: Option<Store>) -> anyhow::Result<DirectoryCopy> {
        let (dir, names) = entries(data, store)?;
        let folder = tempfile::Builder::new().prefix(".drill-old-disk-").tempdir_in(&dir)?;
        for name in names {
            copy(&dir.join(&name), &folder.path().join(&name))?;
        }
        Ok(DirectoryCopy { data: data.to_owned(), store, folder })
    }

    fn restore(&self) -> anyhow::Result<()> {
        let (dir, names) = entries(&self.data, self.store)?;
        let old = fs::read_dir(&self.folder)?.collect::<Result<Vec<_>, _>>()?;
        // A rename replaces a single file atomically, but the directory of a store must first be emptied.
        for name in names.iter().filter(|_| self.store.is_some()) {
            fs::rename(dir.join(name), self.folder.path().join(format!("replaced-{name}")))?;
        }
        for entry in old {
            fs::rename(entry.path(), dir.join(entry.file_name()))?;
        }
        Ok(fs::remove_dir_all(&self.folder)?)
    }
}

/// A directory, and the names of the node's entries in it.
fn entries(data: &Path, store: Option<Store>) -> anyhow::Result<(PathBuf, Vec<String>)> {
    Ok(match store {
        Some(store) => (store.dir(data), store.entries(data)?),
        None => {
            let present = FILES.into_iter().filter(|name| data.join(name).exists());
            (data.to_owned(), present.map(str::to_owned).collect())
        }
    })
}

/// Copies a file or a tree with its owner: the drill may run as root, and the node as another user.
fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    let original = fs::metadata(from)?;
    if original.is_dir() {
        fs::create_dir(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            copy(&entry.path(), &to.join(entry.file_name()))?;
        }
    } else {
        fs::copy(from, to)?;
    }
    if fs::metadata(to)?.uid() == original.uid() {
        return Ok(());
    }
    chown(to, Some(original.uid()), Some(original.gid()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_nodes_own_entries_are_rolled_back() {
        let data = tempfile::tempdir().unwrap();
        let write = |names: &[&str], text: &str| {
            for file in names.iter().map(|name| data.path().join(name)) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, text).unwrap();
            }
        };
        let read = |name: &str| fs::read_to_string(data.path().join(name)).ok();
        let own = ["node.json", "starts.json", "log/0000000000000001.log", "engine/tree/table-1"];
        let later = ["log/0000000000000002.log", "engine/tree/table-2"];
        let unverified_node = ["notes.txt", "lost+found/#12", "log/lost+found/#13", "engine/.keep"];
        write(&own, "old");
        write(&unverified_node, "old");
        let copies = DirectoryCopy::of_node(data.path()).unwrap();
        write(&[&own[..], &later[..], &unverified_node[..]].concat(), "new");
        copies.iter().try_for_each(DirectoryCopy::restore).unwrap();
        assert!(own.iter().all(|name| read(name).as_deref() == Some("old")));
        assert!(later.iter().all(|name| read(name).is_none()));
        assert!(unverified_node.iter().all(|name| read(name).as_deref() == Some("new")));
        assert!(copies.iter().all(|copy| !copy.folder.path().exists()));
    }
}
