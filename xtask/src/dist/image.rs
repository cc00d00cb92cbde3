//! The OCI image. `deploy/Containerfile` defines it; this module supplies the files of its `build` stage.
//!
//! # Invariants
//!
//! - No image is pulled, and the user's container storage is not used.
//! - The shared libraries and CA certificates come from this machine's Debian packages. Certificates
//!   that were added to this machine locally are not included.

use super::binary::architecture;
use super::payload::{DOCUMENTS, Payload};
use super::{files, licenses, source, tools};
use crate::root;
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The Debian packages from which the image has files.
const SYSTEM_PACKAGES: [&str; 3] = ["ca-certificates", "libc6", "libgcc-s1"];
const PUBLIC_AUTHORITIES: &str = "/usr/share/ca-certificates/mozilla";
/// The license texts to which the copyright files of those packages refer.
const SYSTEM_LICENSES: [&str; 3] = ["GPL-2", "GPL-3", "LGPL-2.1"];

/// Returns the path of the image as an OCI archive.
pub fn build(payload: &Payload, work: &Path) -> Result<PathBuf> {
    write_files(payload, &work.join("stage/image"))?;
    let buildah = || {
        let mut command = Command::new("buildah");
        command.current_dir(work).arg("--storage-driver=vfs");
        command.arg("--root").arg(work.join("storage")).arg("--runroot").arg(work.join("run"));
        command
    };
    let binary = &payload.binary;
    let name = format!("meridian:{}", binary.version);
    let mut build = buildah();
    build.args(["build", "--pull-never", "--isolation=chroot", "--identity-label=false"]);
    build.arg("--file").arg(root()?.join("deploy/Containerfile"));
    build.arg("--build-context=build=stage").arg(format!("--timestamp={}", payload.timestamp));
    build.arg(format!("--label=org.opencontainers.image.version={}", binary.version));
    if let Some(commit) = &binary.commit {
        build.arg(format!("--label=org.opencontainers.image.revision={commit}"));
    }
    let layout = format!("oci:layout:localhost/{name}");
    let built = tools::output(build.args(["--tag", &name, "stage"]))
        .and_then(|_| tools::output(buildah().args(["push", &name, &layout])));
    // Without root, only buildah can delete the files that belong to the image's user.
    let removed = tools::output(buildah().args(["rmi", "--all", "--force"]));
    built.and(removed)?;

    let archive = work.join(format!("{}.oci.tar", binary.archive_name()));
    let entries = ["oci-layout", "index.json", "blobs"];
    files::archive(&work.join("layout"), &entries, payload.timestamp, &archive)?;
    Ok(archive)
}

/// Writes the image's file system to `root`, and `empty`, from which its writable directories are copied.
pub fn write_files(payload: &Payload, directory: &Path) -> Result<()> {
    files::create_directory(&directory.join("empty"))?;
    let tree = directory.join("root");
    for name in ["tmp", "etc/meridian", "mnt", "var/lib", "var/log"] {
        files::create_directory(&tree.join(name))?;
    }
    files::set_mode(&tree.join("tmp"), 0o1777)?;
    files::copy_tree(&source("image")?, &tree.join("etc"))?;
    files::copy(&payload.program(), &tree.join("usr/bin/meridian"))?;
    for name in ["LICENSE", licenses::FILE] {
        files::copy(&payload.document(name), &tree.join("usr").join(DOCUMENTS).join(name))?;
    }
    for file in system_files(&payload.program())? {
        files::copy(&file, &tree.join(file.strip_prefix("/")?))?;
    }
    // Vulnerability scanners read this directory in images that have no package manager.
    for (package, status) in system_packages()? {
        files::write(&tree.join("var/lib/dpkg/status.d").join(package), status)?;
    }
    let authorities = Path::new(PUBLIC_AUTHORITIES);
    let certificates = files::list(authorities)?.into_iter();
    let bundle = certificates.map(|file| Ok(files::read(&authorities.join(file))? + "\n"));
    let bundle: String = bundle.collect::<Result<_>>()?;
    files::write(&tree.join("etc/ssl/certs/ca-certificates.crt"), bundle)
}

/// The name and dpkg status of each system package; fails if one is not installed.
pub fn system_packages() -> Result<Vec<(&'static str, String)>> {
    let status = |package: &'static str| {
        // A library can be installed for several architectures.
        let is_library = package.starts_with("lib");
        let name = format!("{package}:{}", if is_library { architecture()? } else { "all" });
        let status = tools::output(Command::new("dpkg-query").args(["--status", &name]));
        let remedy = || format!("the image requires {package}; run `apt-get install {package}`");
        Ok((package, status.with_context(remedy)?))
    };
    SYSTEM_PACKAGES.into_iter().map(status).collect()
}

/// The shared libraries that the program loads, and the system's copyright files.
fn system_files(program: &Path) -> Result<Vec<PathBuf>> {
    let loaded = tools::output(Command::new("ldd").env_remove("LD_LIBRARY_PATH").arg(program))?;
    let libraries = loaded.split_whitespace().filter(|word| word.starts_with('/'));
    let mut found: Vec<PathBuf> = libraries.map(PathBuf::from).collect();
    // Before version 2.34, glibc loads its resolver at run time.
    let libc =
        found.iter().find(|path| path.ends_with("libc.so.6")).context("no libc is loaded")?;
    let resolver = ["libnss_dns.so.2", "libnss_files.so.2", "libresolv.so.2"];
    let resolver = resolver.map(|name| libc.with_file_name(name));
    let copyrights = SYSTEM_PACKAGES.map(|name| format!("/usr/share/doc/{name}/copyright").into());
    let licenses = SYSTEM_LICENSES.map(|name| Path::new("/usr/share/common-licenses").join(name));
    found.extend([resolver, copyrights, licenses].concat());
    found.push("/etc/os-release".into());
    Ok(found)
}
