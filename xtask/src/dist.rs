//! `cargo xtask dist`: builds the packages of one binary. Their static files are in `deploy/packages`.
//!
//! # Invariants
//!
//! - Missing tools are reported before anything is built.
//! - Every package contains the binary byte for byte, and the license list.
//! - Packages are assembled in a staging directory, and reach the output directory only when all are complete.
//! - The same binary, checkout and tools give the same bytes, whatever the time, user and umask.
//!
//! Tested by `tests/deploy/packages`.

mod binary;
mod deb;
mod files;
mod image;
mod licenses;
mod payload;
mod pgo;
mod tools;
mod wheel;

use crate::{cargo, metadata, root, succeeds};
use anyhow::{Context, Result, ensure};
use binary::Binary;
use clap::ValueEnum;
use payload::Payload;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tools::Tool;

const CHECKSUMS: &str = "SHA256SUMS";

/// The options of `dist`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Package this `meridian` binary instead of building a release binary.
    #[arg(long, value_name = "BINARY")]
    program: Option<PathBuf>,
    /// Build the binary with profile-guided optimization, which takes about an hour on two cores.
    #[arg(long, conflicts_with = "program")]
    pgo: bool,
    /// The output directory [default: target/dist].
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// The packages to build.
    #[arg(
        long,
        value_name = "KIND,…",
        value_delimiter = ',',
        default_value = "tarball,deb,image,wheel"
    )]
    only: Vec<Kind>,
    /// Write only the files of the image, as the first stage of deploy/Containerfile does.
    #[arg(long, value_name = "DIR", hide = true, conflicts_with = "only")]
    image_files: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    Tarball,
    Deb,
    Image,
    Wheel,
}

impl Kind {
    fn tools(self) -> &'static [Tool] {
        match self {
            Kind::Tarball => &[tools::TAR],
            Kind::Deb => &[tools::DPKG_DEB, tools::DPKG_SHLIBDEPS],
            Kind::Image => &[tools::BUILDAH, tools::DPKG_QUERY, tools::LDD, tools::TAR],
            Kind::Wheel => &[tools::PYTHON],
        }
    }

    fn suffix(self) -> &'static str {
        match self {
            Kind::Tarball => ".tar.gz",
            Kind::Deb => ".deb",
            Kind::Image => ".oci.tar",
            Kind::Wheel => ".whl",
        }
    }

    /// Builds the package in the empty directory `work`, and returns its path.
    fn build(self, payload: &Payload, work: &Path) -> Result<PathBuf> {
        match self {
            Kind::Tarball => tarball(payload, work),
            Kind::Deb => deb::build(payload, work),
            Kind::Image => image::build(payload, work),
            Kind::Wheel => wheel::build(payload, work),
        }
    }
}

/// A directory that is removed with its contents when it is dropped.
struct Staging(PathBuf);

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            eprintln!("warning: cannot remove {}: {error}", self.0.display());
        }
    }
}

/// Builds the packages, and prints their paths.
pub fn run(arguments: &Arguments) -> Result<()> {
    ensure!(cfg!(target_os = "linux"), "packages can be built only on Linux");
    binary::architecture()?;
    let mut kinds = Kind::value_variants().to_vec();
    kinds.retain(|kind| arguments.image_files.is_none() && arguments.only.contains(kind));
    let for_training = if arguments.pgo { tools::TRAINING } else { &[] };
    let for_packages = kinds.iter().flat_map(|kind| kind.tools());
    tools::require(tools::ALWAYS.iter().chain(for_training).chain(for_packages))?;
    let toolchain = arguments.pgo.then(pgo::Toolchain::find).transpose()?;
    if kinds.contains(&Kind::Image) {
        image::system_packages()?;
    }
    let workspace = metadata()?;
    let target = Path::new(workspace["target_directory"].as_str().context("no target directory")?);
    let out = std::path::absolute(arguments.out.clone().unwrap_or_else(|| target.join("dist")))?;
    // It is inside the output directory, so that a rename can move the packages.
    let staging = out.join(format!(".staging-{}", std::process::id()));
    fs::create_dir_all(&out)
        .and_then(|()| fs::create_dir(&staging))
        .with_context(|| format!("cannot write to {}; choose another --out", out.display()))?;
    let staging = Staging(staging);

    let program = match (&arguments.program, &toolchain) {
        (Some(program), _) => program.clone(),
        (None, Some(toolchain)) => toolchain.build(target)?,
        (None, None) => build_release(target)?,
    };
    let payload = Payload::assemble(Binary::inspect(&program)?, &staging.0.join("payload"))?;
    if let Some(directory) = &arguments.image_files {
        return image::write_files(&payload, directory);
    }
    let mut built = Vec::new();
    for kind in kinds {
        let work = staging.0.join(built.len().to_string());
        files::create_directory(&work)?;
        built.push(kind.build(&payload, &work)?);
    }
    built.push(payload.document(licenses::FILE));
    deliver(&built, &staging.0, &out)
}

fn build_release(target: &Path) -> Result<PathBuf> {
    let build = ["build", "--profile", "packaged", "--locked", "--package", "meridian"];
    ensure!(succeeds(cargo()?.args(build))?, "the release build failed");
    Ok(target.join("packaged/meridian"))
}

fn tarball(payload: &Payload, work: &Path) -> Result<PathBuf> {
    let name = payload.binary.archive_name();
    files::copy_tree(&payload.prefix, &work.join(&name))?;
    let archive = work.join(format!("{name}.tar"));
    files::archive(work, &[&name], payload.timestamp, &archive)?;
    files::compress(&archive)
}

/// Moves the files to `out`. The checksums also cover the packages that earlier runs left there.
fn deliver(built: &[PathBuf], staging: &Path, out: &Path) -> Result<()> {
    let move_out = |file: &Path| {
        let destination = out.join(file.file_name().context("a package has a name")?);
        fs::rename(file, &destination)
            .with_context(|| format!("cannot write {}", destination.display()))?;
        println!("{}", destination.display());
        anyhow::Ok(())
    };
    built.iter().try_for_each(|file| move_out(file))?;
    let mut names = vec![licenses::FILE.to_owned()];
    for entry in fs::read_dir(out)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let is_package = Kind::value_variants().iter().any(|kind| name.ends_with(kind.suffix()));
        if is_package && name.starts_with("meridian") {
            names.push(name);
        }
    }
    names.sort();
    let checksums = tools::output(Command::new("sha256sum").current_dir(out).args(names))?;
    files::write(&staging.join(CHECKSUMS), checksums)?;
    move_out(&staging.join(CHECKSUMS))
}

/// A file of `deploy/packages`.
fn source(name: &str) -> Result<PathBuf> {
    Ok(root()?.join("deploy/packages").join(name))
}
