//! `cargo xtask proto`: the code of `proto/peer.proto`, kept in the repository so that no build needs a
//! compiler for it.
//!
//! # Invariants
//!
//! - The generated file ends with a fingerprint of the proto file and of itself: `tidy` sees a change of
//!   either without generating anything.
//!
//! Tested below, and by `cargo xtask tidy` on the repository.

use crate::{cargo, root, succeeds};
use anyhow::{Context, Result};
use std::path::Path;

const SOURCE: &str = "proto/peer.proto";
const GENERATOR: &str = "proto/generate/Cargo.toml";
const CODE: &str = "crates/transport/src/proto.rs";
/// Before the fingerprint, on the last line.
const MARK: &str = "// fingerprint ";
const HEAD: &str = "\
//! Messages between nodes: made of `proto/peer.proto` by `cargo xtask proto`, not to be edited.
//!
//! Size: generated from one file.
#![allow(clippy::all, clippy::pedantic, missing_docs, reason = \"generated code\")]

";

/// Regenerates the code. Returns false if the generator fails.
pub fn make() -> Result<bool> {
    let root = root()?;
    let folder = root.join("target/proto");
    std::fs::create_dir_all(&folder)?;
    let mut generator = cargo()?;
    generator.args(["run", "--quiet", "--locked", "--manifest-path", GENERATOR]);
    generator.arg("--target-dir").arg(root.join("target/proto")).arg("--").arg(&folder);
    if !succeeds(&mut generator)? {
        return Ok(false);
    }
    let code = std::fs::read_to_string(folder.join("meridian.peer.v1.rs"))?;
    let source = std::fs::read_to_string(root.join(SOURCE))?;
    std::fs::write(root.join(CODE), sealed(&source, &format!("{HEAD}{code}")))?;
    Ok(true)
}

/// Says what to do when the code was not made of the file beside it.
pub fn stale(root: &Path) -> Result<Option<String>> {
    let source = std::fs::read_to_string(root.join(SOURCE)).context(SOURCE)?;
    let code = std::fs::read_to_string(root.join(CODE)).context(CODE)?;
    let made = |body: &str, mark: &str| mark.trim_end() == fingerprint(&[&source, body]);
    let fresh = code.rsplit_once(MARK).is_some_and(|(body, mark)| made(body, mark));
    Ok((!fresh).then(|| format!("{CODE} is not made of {SOURCE}: run `cargo xtask proto`")))
}

fn sealed(source: &str, code: &str) -> String {
    format!("{code}{MARK}{}\n", fingerprint(&[source, code]))
}

/// FNV-1a over the texts, whichever way a checkout ends its lines.
fn fingerprint(texts: &[&str]) -> String {
    let bytes = texts.iter().flat_map(|text| text.bytes()).filter(|byte| *byte != b'\r');
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_either_file_is_seen() {
        let folder = std::env::temp_dir().join(format!("meridian-proto-{}", std::process::id()));
        for path in [SOURCE, CODE] {
            let path = folder.join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        }
        let is_stale = |source: &str, code: &str| {
            std::fs::write(folder.join(SOURCE), source).unwrap();
            std::fs::write(folder.join(CODE), code).unwrap();
            stale(&folder).unwrap().is_some()
        };
        let code = sealed("message A {}", "struct A;\n");
        assert!(!is_stale("message A {}", &code));
        assert!(!is_stale("message A {}", &code.replace('\n', "\r\n")));
        assert!(is_stale("message B {}", &code));
        assert!(is_stale("message A {}", &code.replace("struct A", "struct B")));
        assert!(is_stale("message A {}", "struct A;\n"));
        std::fs::remove_dir_all(folder).unwrap();
    }
}
