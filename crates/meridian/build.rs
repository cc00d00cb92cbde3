//! Sets `MERIDIAN_LONG_VERSION`, which `--version` prints: the release, and the commit where it is known.
//!
//! The commit comes from the variable `MERIDIAN_COMMIT`, or else from the checkout. Cargo runs this script again only
//! when that variable or the checkout's `HEAD` changes, so uncommitted changes are not reflected.

use std::path::Path;
use std::process::Command;

/// The root of the workspace, relative to this package.
const ROOT: &str = "../..";

fn main() {
    println!("cargo::rerun-if-env-changed=MERIDIAN_COMMIT");
    let given = std::env::var("MERIDIAN_COMMIT").ok().filter(|commit| !commit.trim().is_empty());
    let commit = given.or_else(checkout_commit).map(|commit| format!(" ({})", commit.trim()));
    let release = env!("CARGO_PKG_VERSION");
    let commit = commit.unwrap_or_default();
    println!("cargo::rustc-env=MERIDIAN_LONG_VERSION={release}{commit}");
}

fn checkout_commit() -> Option<String> {
    // An unpacked source archive may lie inside an unrelated repository.
    if !Path::new(ROOT).join(".git").exists() {
        return None;
    }
    // The reflog covers a branch that is stored only in `packed-refs`.
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    for name in ["HEAD", "logs/HEAD", "reftable"].into_iter().chain(branch.as_deref()) {
        let path = Path::new(ROOT).join(git(&["rev-parse", "--git-path", name])?);
        // Cargo would treat a missing file as changed in every build.
        if path.exists() {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }
    git(&["rev-parse", "--short", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").current_dir(ROOT).args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
