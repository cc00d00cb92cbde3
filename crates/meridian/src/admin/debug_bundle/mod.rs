//! `admin debug-bundle`: one archive of the state of all nodes and routers.
//!
//! # Invariants
//!
//! - The bundle contains no secret and no item; `collect` decides what is requested and kept.
//! - An existing file is never replaced, and a failed write leaves no file.
//!
//! Tested by `tests/operations/cluster/test_debug_bundle.py`.

mod collect;

use super::ask::Cluster;
use super::show;
use super::status::Status;
use crate::output;
use anyhow::{Context, anyhow, ensure};
use collect::{Server, pretty_json};
use flate2::Compression;
use flate2::write::GzEncoder;
use meridian_drill::GlobalOptions;
use serde_json::{Value, json};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Timeout for the summary of `admin status`, which tries the nodes of a region one after another.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(30);
/// The bundle names hosts and tables, so only its owner can read it.
const FILE_MODE: u32 = 0o600;

/// The path of a file in the bundle, and its content.
type Entry = (String, Vec<u8>);

pub(super) async fn run(
    cluster: &Cluster,
    out: Option<&Path>,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let now = SystemTime::now();
    let time = humantime::format_rfc3339_seconds(now).to_string();
    let name = format!("meridian-debug-{}", time.replace(['-', ':'], ""));
    let path = out.map_or_else(|| PathBuf::from(format!("{name}.tar.gz")), Path::to_owned);
    ensure!(
        path.symlink_metadata().is_err(),
        "{} already exists; remove it, or name another file with --out",
        path.display()
    );
    let summary = tokio::time::timeout(
        SUMMARY_TIMEOUT,
        Status::collect_with(cluster, collect::without_error_texts),
    );
    let (summary, servers) = tokio::join!(summary, collect::query_servers(cluster));
    let summary = summary.unwrap_or_else(|_| Err(anyhow!("timed out after {SUMMARY_TIMEOUT:?}")));
    if !servers.iter().any(Server::has_admin_response) {
        let cause = summary.err().unwrap_or_else(|| anyhow!("no node or router responds"));
        return Err(cause.context("no bundle was written"));
    }
    let mut missing: Vec<Value> = servers.iter().flat_map(Server::missing).collect();
    let mut entries = Vec::new();
    match summary {
        Ok(status) => {
            entries.push(("status.txt".to_owned(), format!("{}\n", status.text()).into_bytes()));
            entries.push(("status.json".to_owned(), pretty_json(&status.json())));
        }
        Err(error) => missing.push(
            json!({"server": "cluster", "files": ["status.txt", "status.json"], "reason": format!("{error:#}")}),
        ),
    }
    let listed: Vec<Value> = servers.iter().map(Server::row).collect();
    let manifest = json!({
        "format": 1, "time": time, "collected_by": env!("MERIDIAN_LONG_VERSION"),
        "servers": listed, "missing": missing,
    });
    entries.insert(0, ("manifest.json".to_owned(), pretty_json(&manifest)));
    entries.extend(servers.into_iter().flat_map(Server::into_entries));
    create(&path, |file| pack(file, &name, now, &entries))
        .with_context(|| format!("cannot write {}", path.display()))?;
    let result = json!({"file": path.display().to_string(), "servers": listed, "missing": missing});
    output::print_result(globals.output, &result, show::text);
    Ok(())
}

fn create(path: &Path, write: impl FnOnce(File) -> io::Result<()>) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(path)?;
    write(file).inspect_err(|_| drop(std::fs::remove_file(path)))
}

fn pack(file: File, directory: &str, time: SystemTime, entries: &[Entry]) -> io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (path, content) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(FILE_MODE);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
        archive.append_data(&mut header, format!("{directory}/{path}"), content.as_slice())?;
    }
    archive.into_inner()?.finish()?.sync_all()
}
