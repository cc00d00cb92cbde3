//! The license list: the third-party crates that are linked into the binary, with their license texts.
//!
//! # Invariants
//!
//! - Crates that only tests, build scripts, procedural macros or other platforms use are not listed.
//! - Every listed crate has a text. That includes the texts of C libraries that a crate bundles.

use super::{files, source, tools};
use crate::{cargo, root};
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;

pub const FILE: &str = "THIRD-PARTY-LICENSES.txt";

/// Returns the contents of [`FILE`].
pub fn list() -> Result<String> {
    let mut list = format!(
        "Third-party software in Meridian {}\n\n\
         The binary contains the following components. Their license texts follow the list.\n\n",
        env!("CARGO_PKG_VERSION")
    );
    let mut users_by_text: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut add = |name: String, license: &str, texts: Vec<String>| {
        for text in texts {
            let text = text.replace("\r\n", "\n").trim_matches('\n').to_owned();
            users_by_text.entry(text).or_default().insert(name.clone());
        }
        writeln!(list, "{name}: {license}")
    };
    let dual = "MIT OR Apache-2.0";
    add("Rust standard library".to_owned(), dual, vec![standard_text(dual)?])?;
    for (name, package) in linked_crates()? {
        let license = package["license"].as_str().unwrap_or("see its license text");
        let texts = texts_of(&package, license).with_context(|| format!("the crate {name}"))?;
        add(name, license, texts)?;
    }
    let mut sections: Vec<_> = users_by_text.into_iter().map(|(text, by)| (by, text)).collect();
    sections.sort();
    let rule = "=".repeat(79);
    for (users, text) in sections {
        write!(list, "\n{rule}\n{}\n{rule}\n\n{text}\n", Vec::from_iter(users).join("\n"))?;
    }
    Ok(list)
}

/// The metadata of each crate, by its name and version.
fn linked_crates() -> Result<BTreeMap<String, Value>> {
    // Unlike `cargo metadata`, `cargo tree` resolves features for one package, as its build does.
    let mut tree = cargo()?;
    tree.args(["tree", "--locked", "--package=meridian", "--edges=normal,no-proc-macro"]);
    let tree = tools::output(tree.args(["--prefix=none", "--color=never"]))?;
    let linked: BTreeSet<&str> = tree.lines().filter_map(|line| line.split(" (").next()).collect();

    let platform = format!("--filter-platform={}-unknown-linux-gnu", std::env::consts::ARCH);
    let metadata = ["metadata", "--locked", "--format-version=1", &platform];
    let metadata: Value = serde_json::from_str(&tools::output(cargo()?.args(metadata))?)?;
    let packages = metadata["packages"].as_array().context("cargo lists no packages")?;
    let third_party = packages.iter().filter(|package| !package["source"].is_null());
    let named = third_party.filter_map(|package| {
        let name = format!("{} v{}", package["name"].as_str()?, package["version"].as_str()?);
        linked.contains(name.as_str()).then(|| (name, package.clone()))
    });
    Ok(named.collect())
}

fn texts_of(package: &Value, license: &str) -> Result<Vec<String>> {
    let manifest = package["manifest_path"].as_str().map(Path::new);
    let directory = manifest.and_then(Path::parent).context("it has no manifest")?;
    let found = files::list(directory)?.into_iter().filter(|file| is_license_file(file));
    let texts: Vec<_> =
        found.map(|file| files::read(&directory.join(file))).collect::<Result<_>>()?;
    if !texts.is_empty() {
        return Ok(texts);
    }
    let authors = package["authors"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let authors: String = authors.map(|author| format!("Author: {author}\n")).collect();
    let notice = "The crate includes no license file. The standard text of its license follows.";
    Ok(vec![format!("{authors}{notice}\n\n{}", standard_text(license)?)])
}

fn is_license_file(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let prefixes = ["copying", "copyright", "licence", "license", "notice", "unlicense"];
    prefixes.iter().any(|prefix| name.starts_with(prefix)) && !name.ends_with(".rs")
}

/// The text of one of the licenses between which an SPDX expression offers a choice.
fn standard_text(license: &str) -> Result<String> {
    if !license.contains(" AND ") {
        for choice in license.split(" OR ").flat_map(|part| part.split('/')).map(str::trim) {
            let file = match choice {
                "Apache-2.0" => root()?.join("LICENSE"),
                other => source(&format!("licenses/{other}.txt"))?,
            };
            if file.exists() {
                return files::read(&file);
            }
        }
    }
    bail!("it includes no text for the license `{license}`; add one to deploy/packages/licenses")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standard_text_must_satisfy_the_whole_expression() {
        assert!(standard_text("MIT").unwrap().contains("Permission is hereby granted"));
        assert!(standard_text("Zlib OR Apache-2.0").unwrap().contains("Apache License"));
        assert!(standard_text("Apache-2.0/MIT").unwrap().contains("Apache License"));
        assert!(standard_text("GPL-3.0-only").is_err());
        assert!(standard_text("MIT OR Apache-2.0 AND ISC").is_err());
    }

    /// A new dependency without a license text fails here instead of in the release build.
    #[test]
    fn the_list_has_the_linked_crates_and_no_others() {
        let list = list().unwrap();
        let is_listed = |name: &str| list.contains(&format!("\n{name} v"));
        for linked in ["openraft", "ring", "tokio", "zstd-sys"] {
            assert!(is_listed(linked), "{linked}");
        }
        for other in ["cc", "meridian-node", "proptest", "serde_derive", "windows-sys"] {
            assert!(!is_listed(other), "{other}");
        }
        assert!(list.contains("For Zstandard software"), "the text of a bundled C library");
    }
}
