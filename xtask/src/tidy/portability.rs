//! Keeps what only Linux has in `runtime::os`.
//!
//! The compiler finds a missing function when it checks another target, but not a missing file or a call that means
//! something else there.

use super::Findings;
use super::sources::is_test;

const MODULE: &str = "crates/runtime/src/os/";
/// A test may depend on Linux if its file has this condition.
const CONDITION: &str = "target_os = \"linux\"";
const SYSTEM_SPECIFIC: [&str; 17] = [
    "target_os",
    "target_vendor",
    "\"/proc",
    "\"/sys/",
    "\"/dev/full",
    "os::linux",
    "libc::",
    "rustix::thread",
    "Boottime",
    "fadvise",
    "fallocate",
    "memfd_create",
    "pidfd",
    "priority_process",
    "death_signal",
    // Unlike the syncs of `File`, these do not flush the drive's cache on macOS.
    "fs::fsync",
    "fs::fdatasync",
];

/// Checks one file; `path` is from the root.
pub fn check(path: &str, text: &str, findings: &mut Findings) {
    if !path.starts_with("crates/") || path.starts_with(MODULE) {
        return;
    }
    let is_conditional = text.contains(CONDITION);
    let mut is_in_test = is_test(path) || path.contains("/benches/");
    let mut lines = (1..).zip(text.lines()).peekable();
    while let Some((number, line)) = lines.next() {
        is_in_test |=
            [Some(line), lines.peek().map(|(_, next)| *next)].contains(&Some("mod tests {"));
        if line.trim_start().starts_with("//") || (is_in_test && is_conditional) {
            continue;
        }
        let Some(word) = SYSTEM_SPECIFIC.iter().find(|word| line.contains(**word)) else {
            continue;
        };
        let advice = if is_in_test {
            format!("put the test under `cfg({CONDITION})`")
        } else {
            format!("move it to {MODULE}")
        };
        findings.fail(format!("{path}:{number}: `{word}` is not portable; {advice}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failures(path: &str, text: &str) -> usize {
        let mut findings = Findings::default();
        check(path, text, &mut findings);
        findings.failures.len()
    }

    #[test]
    fn only_one_module_and_conditional_tests_depend_on_linux() {
        let read = "read(\"/proc/uptime\");\n";
        let conditional = format!("#[cfg({CONDITION})]\n{read}");
        assert_eq!(failures("crates/a/src/b.rs", read), 1);
        assert_eq!(failures("crates/a/src/b.rs", &format!("// {read}")), 0);
        assert_eq!(failures("crates/a/src/b.rs", &conditional), 2);
        assert_eq!(failures("crates/runtime/src/os/linux/mod.rs", read), 0);
        assert_eq!(failures("crates/a/src/tests.rs", read), 1);
        assert_eq!(failures("crates/a/src/tests.rs", &conditional), 0);
        let module = format!("{read}#[cfg({CONDITION})]\nmod tests {{\n{read}}}");
        assert_eq!(failures("crates/a/src/b.rs", &module), 1);
    }
}
