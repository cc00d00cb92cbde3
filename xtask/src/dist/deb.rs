//! The Debian package. Its control file and maintainer scripts are in `deploy/packages/debian`.

use super::payload::{DOCUMENTS, Payload, ZSH_COMPLETIONS};
use super::{binary, files, source, tools};
use anyhow::Result;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Files of `deploy/packages/debian`, and their places in the package.
const COPIED: [(&str, &str); 7] = [
    ("conffiles", "DEBIAN/conffiles"),
    ("copyright", "usr/share/doc/meridian/copyright"),
    ("lintian-overrides", "usr/share/lintian/overrides/meridian"),
    ("needrestart.conf", "etc/needrestart/conf.d/meridian.conf"),
    ("postinst", "DEBIAN/postinst"),
    ("postrm", "DEBIAN/postrm"),
    ("prerm", "DEBIAN/prerm"),
];

pub fn build(payload: &Payload, work: &Path) -> Result<PathBuf> {
    let tree = work.join("tree");
    lay_out(payload, &tree)?;
    let mut date = Command::new("date");
    date.args(["--utc", "--rfc-email"]).arg(format!("--date=@{}", payload.timestamp));
    let version = &payload.binary.version;
    let architecture = binary::architecture()?;
    let values = [
        ("@VERSION@", version.clone()),
        ("@ARCHITECTURE@", architecture.to_owned()),
        ("@LIBRARIES@", library_dependencies(payload, work)?),
        ("@INSTALLED_SIZE@", installed_kib(&tree)?.to_string()),
        ("@DATE@", tools::output(&mut date)?.trim().to_owned()),
    ];
    let fill_in = |template: &str, to: &Path| {
        let text = files::read(&source("debian")?.join(template))?;
        files::write(to, values.iter().fold(text, |text, (name, value)| text.replace(name, value)))
    };
    fill_in("control", &tree.join("DEBIAN/control"))?;
    let changelog = tree.join("usr").join(DOCUMENTS).join("changelog");
    fill_in("changelog", &changelog)?;
    files::compress(&changelog)?;
    let installed = files::list(&tree)?.into_iter().filter(|file| file.starts_with("usr"));
    let checksums = tools::output(Command::new("md5sum").current_dir(&tree).args(installed))?;
    files::write(&tree.join("DEBIAN/md5sums"), checksums)?;

    let package = work.join(format!("meridian_{version}_{architecture}.deb"));
    let mut dpkg = Command::new("dpkg-deb");
    dpkg.env("SOURCE_DATE_EPOCH", payload.timestamp.to_string());
    // The default, xz, takes several times as long.
    dpkg.args(["-Zgzip", "-z6", "--root-owner-group"]);
    tools::output(dpkg.arg("--build").arg(tree).arg(&package))?;
    Ok(package)
}

fn lay_out(payload: &Payload, tree: &Path) -> Result<()> {
    let usr = tree.join("usr");
    files::copy_tree(&payload.prefix, &usr)?;
    for (from, to) in COPIED {
        files::copy(&source("debian")?.join(from), &tree.join(to))?;
    }
    files::create_directory(&tree.join("etc/meridian"))?;
    // The copyright file refers to the system's copy of the license.
    fs::remove_file(usr.join(DOCUMENTS).join("LICENSE"))?;
    files::compress(&usr.join(DOCUMENTS).join("CHANGELOG.md"))?;
    if usr.join(ZSH_COMPLETIONS).exists() {
        fs::rename(usr.join(ZSH_COMPLETIONS), usr.join("share/zsh/vendor-completions"))?;
    }
    Ok(())
}

/// The packages of the shared libraries, with the versions that the binary's symbols require.
fn library_dependencies(payload: &Payload, work: &Path) -> Result<String> {
    // The tool expects to run in a source package.
    files::write(&work.join("debian/control"), "")?;
    let mut shlibdeps = Command::new("dpkg-shlibdeps");
    let printed = tools::output(shlibdeps.current_dir(work).arg("-O").arg(payload.program()))?;
    Ok(printed.trim().trim_start_matches("shlibs:Depends=").to_owned())
}

fn installed_kib(tree: &Path) -> Result<u64> {
    let size = |file: &PathBuf| Ok(tree.join(file).metadata()?.len().div_ceil(1024));
    files::list(tree)?.iter().map(size).sum()
}
