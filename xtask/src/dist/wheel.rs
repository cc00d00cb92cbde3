//! The Python wheel, which installs the binary as a script. `deploy/packages/build_wheel.py` writes the archive.

use super::payload::Payload;
use super::{licenses, source, tools};
use anyhow::Result;
use std::path::{Path, PathBuf};
use std::process::Command;

pub fn build(payload: &Payload, work: &Path) -> Result<PathBuf> {
    // This is the oldest version that installers recognize on every architecture.
    let glibc_minor = payload.binary.glibc_minor.max(17);
    let mut python = Command::new("python3");
    python.arg(source("build_wheel.py")?).arg("--program").arg(payload.program());
    python.arg(format!("--version={}", payload.binary.version));
    python.arg(format!("--platform=manylinux_2_{glibc_minor}_{}", std::env::consts::ARCH));
    python.arg(format!("--timestamp={}", payload.timestamp));
    python.arg("--licenses").args(["LICENSE", licenses::FILE].map(|name| payload.document(name)));
    Ok(work.join(tools::output(python.current_dir(work))?.trim()))
}
