//! The tests must not enable features of dependencies that a plain `cargo run` lacks, or they would rebuild every crate
//! above those dependencies.

use super::Findings;
use crate::cargo;
use anyhow::{Result, ensure};
use std::collections::BTreeSet;

pub fn check(findings: &mut Findings) -> Result<()> {
    let plain = packages(&["--edges=no-dev"])?;
    let tested = packages(&["--workspace"])?;
    for package in plain.difference(&tested) {
        findings.fail(format!(
            "tests add features to {package}: enable them in the workspace's manifest"
        ));
    }
    Ok(())
}

/// Each package with its features.
fn packages(selection: &[&str]) -> Result<BTreeSet<String>> {
    let output =
        cargo()?.args(["tree", "--prefix=none", "--format={p} {f}"]).args(selection).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout)?;
    Ok(text.lines().map(|line| line.trim_end_matches("(*)").trim_end().to_owned()).collect())
}
