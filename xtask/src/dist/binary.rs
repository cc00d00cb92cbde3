//! The binary to package: its version, and what it requires of the system.
//!
//! It is run to obtain its version, so it has the architecture of this machine.

use super::tools;
use anyhow::{Context, Result, bail, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The shared libraries that the `manylinux` tags guarantee and that a Rust program may need.
const SYSTEM_LIBRARIES: [&str; 7] =
    ["ld-linux", "libc.so", "libdl.so", "libgcc_s.so", "libm.so", "libpthread.so", "librt.so"];

pub struct Binary {
    pub path: PathBuf,
    pub version: String,
    pub commit: Option<String>,
    /// The binary requires at least this minor version of glibc 2.
    pub glibc_minor: u32,
}

impl Binary {
    pub fn inspect(path: &Path) -> Result<Self> {
        Self::read(path).with_context(|| format!("cannot package {}", path.display()))
    }

    fn read(path: &Path) -> Result<Self> {
        let path = path.canonicalize()?;
        let mut readelf = Command::new("readelf");
        readelf.args(["--wide", "--dynamic", "--version-info"]).arg(&path);
        let glibc_minor = required_glibc_minor(&tools::output(&mut readelf)?)?;
        let printed = tools::output(Command::new(&path).arg("--version"))?;
        let (version, commit) = parse_version(&printed).with_context(|| {
            let line = printed.lines().next().unwrap_or_default();
            format!("its --version prints `{line}` instead of `meridian X.Y.Z`")
        })?;
        Ok(Self { path, version, commit, glibc_minor })
    }

    /// The name of the tarball and of the image's archive, without a suffix.
    pub fn archive_name(&self) -> String {
        format!("meridian-{}-linux-{}", self.version, std::env::consts::ARCH)
    }
}

/// Debian's name for the architecture of this machine.
pub fn architecture() -> Result<&'static str> {
    match std::env::consts::ARCH {
        "x86_64" => Ok("amd64"),
        "aarch64" => Ok("arm64"),
        other => bail!("packages can be built for x86_64 and aarch64, but not for {other}"),
    }
}

/// Parses `meridian 0.7.0 (53f9c003)`, in which the commit is optional.
fn parse_version(printed: &str) -> Option<(String, Option<String>)> {
    let mut words = printed.strip_prefix("meridian ")?.split_whitespace();
    let version = words.next()?;
    let numbers: Vec<u32> = version.split('.').map(|n| n.parse().ok()).collect::<Option<_>>()?;
    let commit = words.next().map(|word| word.trim_matches(['(', ')']).to_owned());
    (numbers.len() == 3).then(|| (version.to_owned(), commit))
}

/// Finds the newest glibc symbol version in the output of `readelf`, and refuses unusual libraries.
fn required_glibc_minor(readelf: &str) -> Result<u32> {
    for line in readelf.lines().filter(|line| line.contains("(NEEDED)")) {
        let library = line.split(['[', ']']).nth(1).unwrap_or(line);
        ensure!(
            SYSTEM_LIBRARIES.iter().any(|name| library.starts_with(name)),
            "it requires {library}, which not every system has; link that library statically"
        );
    }
    let minor = |word: &str| match word.strip_prefix("GLIBC_")? {
        "ABI_DT_RELR" => Some(36),
        version => version.strip_prefix("2.")?.split('.').next()?.parse().ok(),
    };
    let newest = readelf.split_whitespace().filter_map(minor).max();
    newest.context("it is not dynamically linked against glibc; build it for a linux-gnu target")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_has_three_numbers_and_an_optional_commit() {
        let with_commit = Some(("0.7.0".to_owned(), Some("53f9c003".to_owned())));
        assert_eq!(parse_version("meridian 0.7.0 (53f9c003)\n"), with_commit);
        assert_eq!(parse_version("meridian 0.6.0\n"), Some(("0.6.0".to_owned(), None)));
        for other in ["tar 1.34.0", "meridian 0.7", "meridian 0.7.0-rc1", "meridian "] {
            assert_eq!(parse_version(other), None, "{other}");
        }
    }

    #[test]
    fn glibc_versions_are_compared_as_numbers() {
        let needs = "0x1 (NEEDED) Shared library: [libc.so.6]\n\
                     Name: GLIBC_2.9  Flags: none\nName: GLIBC_2.34\nName: GLIBC_2.3.4\n";
        assert_eq!(required_glibc_minor(needs).unwrap(), 34);
        assert_eq!(required_glibc_minor(&format!("{needs}Name: GLIBC_ABI_DT_RELR")).unwrap(), 36);
        assert!(required_glibc_minor("There is no dynamic section in this file.").is_err());
        let unusual = required_glibc_minor(&needs.replace("libc.so.6", "libzstd.so.1"));
        assert!(unusual.unwrap_err().to_string().contains("libzstd.so.1"));
    }
}
