//! Profile-guided optimization (PGO): builds an instrumented binary, runs a cluster of it under load, and builds
//! again with the recorded profile.
//!
//! Both builds must use the same Cargo profile, because it determines the symbol names that the recorded profile refers to.

use super::{Staging, tools};
use crate::{cargo, root, succeeds};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const CARGO_PROFILE: &str = "pgo";
const PROFDATA: &str = "llvm-profdata";
/// The separator of the flags in `CARGO_ENCODED_RUSTFLAGS`, which permits spaces in a path.
const FLAG_SEPARATOR: &str = "\x1f";

/// The compiler's target, and an `llvm-profdata` that can read the profiles of its programs.
pub struct Toolchain {
    host: String,
    profdata: PathBuf,
}

impl Toolchain {
    /// Prefers the `llvm-profdata` of rustup's component `llvm-tools` to the one in `PATH`.
    pub fn find() -> Result<Self> {
        let rustc = |arguments: &[&str]| {
            let program = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
            tools::output(Command::new(program).args(arguments))
        };
        let described = rustc(&["--version", "--verbose"])?;
        let host = described.lines().find_map(|line| line.strip_prefix("host: "));
        let host = host.context("rustc does not name its host")?.to_owned();
        let required = llvm_major(&described).context("rustc does not name its LLVM version")?;
        let libraries = rustc(&["--print", "target-libdir"])?;
        let bundled = Path::new(libraries.trim()).with_file_name("bin").join(PROFDATA);
        let matches = |program: &PathBuf| {
            let printed = tools::output(Command::new(program).args(["merge", "--version"]));
            printed.is_ok_and(|printed| llvm_major(&printed) == Some(required))
        };
        let profdata = [bundled, PROFDATA.into()].into_iter().find(matches).with_context(|| {
            format!(
                "--pgo requires {PROFDATA} of LLVM {required}, which rustc uses.\n\
                 Run `rustup component add llvm-tools`, or add that version to PATH."
            )
        })?;
        Ok(Self { host, profdata })
    }

    /// Builds the optimized binary below the target directory, and returns its path.
    pub fn build(&self, target: &Path) -> Result<PathBuf> {
        let work = target.join("pgo-data");
        let raw = Staging(work.join("raw"));
        let merged = work.join("merged.profdata");
        // An interrupted run may have left the counters of another binary.
        if raw.0.exists() {
            fs::remove_dir_all(&raw.0)?;
        }
        fs::create_dir_all(&raw.0)?;

        eprintln!("Step 1 of 3: building an instrumented binary.");
        let instrumented =
            self.compile(target, &format!("-Cprofile-generate={}", raw.0.display()))?;
        eprintln!("Step 2 of 3: recording a profile under load.");
        let mut train = Command::new("python3");
        train.arg(root()?.join("tests/bench/train.py")).arg(&instrumented);
        ensure!(succeeds(train.env_remove("LLVM_PROFILE_FILE"))?, "the training load failed");
        tools::output(Command::new(&self.profdata).args(["merge", "-o"]).arg(&merged).arg(&raw.0))?;
        eprintln!("Step 3 of 3: building with the profile.");
        self.compile(target, &format!("-Cprofile-use={}", merged.display()))
    }

    /// Builds with `flag` in addition to `RUSTFLAGS`. With `--target`, the flags do not apply to build scripts.
    fn compile(&self, target: &Path, flag: &str) -> Result<PathBuf> {
        let given = std::env::var("RUSTFLAGS").unwrap_or_default();
        let flags: Vec<&str> = given.split_whitespace().chain([flag]).collect();
        let mut build = cargo()?;
        build.args(["build", "--profile", CARGO_PROFILE, "--locked", "--package", "meridian"]);
        build.args(["--target", &self.host]);
        build.env("CARGO_ENCODED_RUSTFLAGS", flags.join(FLAG_SEPARATOR));
        ensure!(succeeds(&mut build)?, "the build with {flag} failed");
        Ok(target.join(&self.host).join(CARGO_PROFILE).join("meridian"))
    }
}

/// The major version in the output of `rustc --version --verbose` or of an LLVM tool's `--version`.
fn llvm_major(printed: &str) -> Option<u32> {
    let version = printed.split("LLVM version").nth(1)?.trim_start_matches([':', ' ']);
    version.split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_llvm_version_is_read_from_both_tools() {
        assert_eq!(llvm_major("release: 1.95.0\nLLVM version: 22.1.2\n"), Some(22));
        assert_eq!(llvm_major("Debian LLVM version 14.0.6\n  Optimized build.\n"), Some(14));
        assert_eq!(llvm_major("llvm-profdata: Unknown command!\n"), None);
    }
}
