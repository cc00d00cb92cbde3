//! The external programs that build the packages.

use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::process::{Command, Stdio};

/// A program, and the Debian package that provides it.
pub struct Tool(&'static str, &'static str);

/// What every kind of package needs.
pub const ALWAYS: &[Tool] =
    &[Tool("gzip", "gzip"), Tool("readelf", "binutils"), Tool("sha256sum", "coreutils")];
/// What the training load of `--pgo` needs.
pub const TRAINING: &[Tool] = &[PYTHON, Tool("wrk", "wrk")];
pub const BUILDAH: Tool = Tool("buildah", "buildah");
pub const DPKG_DEB: Tool = Tool("dpkg-deb", "dpkg");
pub const DPKG_QUERY: Tool = Tool("dpkg-query", "dpkg");
pub const DPKG_SHLIBDEPS: Tool = Tool("dpkg-shlibdeps", "dpkg-dev");
pub const LDD: Tool = Tool("ldd", "libc-bin");
pub const PYTHON: Tool = Tool("python3", "python3");
pub const TAR: Tool = Tool("tar", "tar");

/// Fails with the names of all the tools that are not in `PATH`.
pub fn require<'a>(tools: impl Iterator<Item = &'a Tool>) -> Result<()> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = |name| std::env::split_paths(&path).any(|at| at.join(name).is_file());
    let (programs, packages): (BTreeSet<_>, BTreeSet<_>) =
        tools.filter(|tool| !is_installed(tool.0)).map(|tool| (tool.0, tool.1)).unzip();
    ensure!(
        programs.is_empty(),
        "these programs are required but not installed: {}\n\
         Run `apt-get install {}`, or select other packages with --only.",
        Vec::from_iter(programs).join(", "),
        Vec::from_iter(packages).join(" "),
    );
    Ok(())
}

/// Runs a command and returns its standard output. The error includes its standard error.
pub fn output(command: &mut Command) -> Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command.env("LC_ALL", "C").stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run {name}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{name} failed ({}): {}", output.status, stderr.trim());
    String::from_utf8(output.stdout).with_context(|| format!("the output of {name} is not UTF-8"))
}
