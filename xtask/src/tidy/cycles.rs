//! Finds dependency cycles among the modules of a crate.
//!
//! A module is a file or folder directly under `src` or under a feature folder. A feature folder is one whose
//! `mod.rs` only declares modules: it groups them for the reader, and each is checked on its own. A module depends
//! on what it names through `crate::` or `super::`. Tests may depend on anything.

use super::Findings;
use std::collections::{BTreeMap, BTreeSet};

/// Cycles that stay: the crate, one of its modules, and why.
const ACCEPTED: [(&str, &str, &str); 11] = [
    (
        "api",
        "backend",
        "the trait and the types of its parts name each other, and so do their errors",
    ),
    ("api", "items::reads", "an index is a source of reads, and says what they may select"),
    (
        "archive",
        "error",
        "an error names the key that is missing, and a key is read from a checked body",
    ),
    (
        "control",
        "table",
        "a table has settings for each region, which are checked against the table",
    ),
    ("expression", "compile", "a condition has operands, and an operand may be in a condition"),
    ("interchange", "source", "a source picks its decoder, which reads from it"),
    ("model", "key", "a schema says what a key looks like, and a key is checked against it"),
    ("partition", "command", "a header holds what the last command left, and a command changes it"),
    ("sim", "partition::cluster", "a simulated node knows its cluster"),
    ("transport", "client::link", "a link has lanes, which tell it that they broke"),
    ("wire", "value", "shapes have values, values have shapes, and both have errors"),
];

/// A path from the root of a crate, such as `["sleep", "state"]`.
type ModulePath = Vec<String>;

/// The source files of all crates, by the name of the crate's folder.
#[derive(Default)]
pub struct Modules {
    crates: BTreeMap<String, Sources>,
}

#[derive(Default)]
struct Sources {
    /// For each file, the paths that its production code names.
    files: BTreeMap<ModulePath, Vec<ModulePath>>,
    feature_folders: BTreeSet<ModulePath>,
}

impl Modules {
    /// Records a file; `path` is relative to the root of the repository.
    pub fn add(&mut self, path: &str, text: &str) {
        let parts: Vec<&str> = path.trim_end_matches(".rs").split('/').collect();
        let ["crates", krate, "src", below @ ..] = parts.as_slice() else { return };
        if below.first().is_none_or(|name| ["lib", "main"].contains(name)) {
            return;
        }
        let code: Vec<&str> = text
            .split("\nmod tests {")
            .next()
            .unwrap_or_default()
            .lines()
            .filter(|line| !line.trim_start().starts_with("//"))
            .collect();
        let sources = self.crates.entry((*krate).to_owned()).or_default();
        let mut module: ModulePath = below.iter().map(|part| (*part).to_owned()).collect();
        if module.pop_if(|last| last == "mod").is_some() && only_declares_modules(&code) {
            sources.feature_folders.insert(module);
            return;
        }
        let is_test = module.iter().any(|part| part == "tests" || part.ends_with("_tests"));
        let named = if is_test { Vec::new() } else { named_paths(&module, &code.join("\n")) };
        sources.files.insert(module, named);
    }

    /// Checks that the only cycles are the accepted ones.
    pub fn check(&self, findings: &mut Findings) {
        let mut unused: BTreeSet<(&str, &str)> =
            ACCEPTED.iter().map(|(krate, module, _)| (*krate, *module)).collect();
        let needs: Vec<_> = self.crates.iter().map(|(krate, all)| (krate, all.needs())).collect();
        for (krate, needs) in &needs {
            for cycle in cycles(needs) {
                let accepted =
                    cycle.iter().find(|module| unused.remove(&(krate.as_str(), **module)));
                if accepted.is_none() {
                    let cycle: Vec<&str> = cycle.into_iter().collect();
                    findings.fail(format!(
                        "crates/{krate}: modules need each other: {}",
                        cycle.join(", ")
                    ));
                }
            }
        }
        for (krate, module) in unused {
            findings.fail(format!("crates/{krate}: {module} is in no cycle, and accepted as one"));
        }
    }
}

impl Sources {
    /// For each module, the modules that it names.
    fn needs(&self) -> BTreeMap<String, BTreeSet<String>> {
        let mut needs: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (file, named) in &self.files {
            let needed = needs.entry(self.module_of(file)).or_default();
            for path in named {
                needed.insert(self.module_of(path));
                if self.feature_folders.contains(path) {
                    // Importing the folder itself gives access to all of its modules.
                    let within = self.files.keys().filter(|other| other.starts_with(path));
                    needed.extend(within.map(|other| self.module_of(other)));
                }
            }
        }
        needs
    }

    /// The module that contains `path`: its feature folders and the first name after them.
    fn module_of(&self, path: &[String]) -> String {
        let is_folder = |length: &usize| self.feature_folders.contains(&path[..*length]);
        let folders = (1..path.len()).take_while(is_folder).count();
        path[..path.len().min(folders + 1)].join("::")
    }
}

fn only_declares_modules(code: &[&str]) -> bool {
    code.iter().all(|line| {
        let declares = line.ends_with(';') && line.split(' ').any(|word| word == "mod");
        declares || line.is_empty() || line.starts_with("#[")
    })
}

/// The paths in `code` that start with `crate::` or `super::`, resolved from `module`.
fn named_paths(module: &[String], code: &str) -> Vec<ModulePath> {
    let mut paths = Vec::new();
    for (at, start) in code.match_indices("crate::") {
        expand(Vec::new(), &code[at + start.len()..], &mut paths);
    }
    for (at, _) in code.match_indices("super::") {
        if !code[..at].ends_with("super::") {
            expand(module.to_vec(), &code[at..], &mut paths);
        }
    }
    paths
}

/// Appends the path at the start of `code` to `prefix`; a group in braces yields one path for each member.
fn expand(mut prefix: ModulePath, code: &str, paths: &mut Vec<ModulePath>) {
    let code = code.trim_start();
    if let Some(group) = code.strip_prefix('{') {
        members(group).into_iter().for_each(|member| expand(prefix.clone(), member, paths));
        return;
    }
    let end = code.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(code.len());
    match &code[..end] {
        "super" => drop(prefix.pop()),
        "" | "self" => {}
        name => prefix.push(name.to_owned()),
    }
    match code[end..].strip_prefix("::") {
        Some(rest) => expand(prefix, rest, paths),
        None => paths.push(prefix),
    }
}

/// The members of a group; `group` starts after its opening brace.
fn members(group: &str) -> Vec<&str> {
    let mut members = Vec::new();
    let mut depth = 0;
    let mut start = 0;
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => {
                members.push(&group[start..at]);
                break;
            }
            '}' => depth -= 1,
            ',' if depth == 0 => {
                members.push(&group[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    members
}

/// The sets of modules each of which needs, by way of others, all the rest of its set.
fn cycles<'a>(needs: &'a BTreeMap<String, BTreeSet<String>>) -> Vec<BTreeSet<&'a str>> {
    let reached = |from: &str| -> BTreeSet<&'a str> {
        let mut found = BTreeSet::new();
        let mut next = vec![from.to_owned()];
        while let Some(module) = next.pop() {
            for other in needs.get(&module).into_iter().flatten() {
                if *other != module && needs.contains_key(other) && found.insert(other.as_str()) {
                    next.push(other.clone());
                }
            }
        }
        found
    };
    let reached: BTreeMap<&str, BTreeSet<&str>> =
        needs.keys().map(|module| (module.as_str(), reached(module))).collect();
    let mut cycles: Vec<BTreeSet<&str>> = Vec::new();
    for (module, others) in &reached {
        if others.contains(module) && !cycles.iter().any(|cycle| cycle.contains(module)) {
            let back =
                |other: &&&str| reached.get(**other).is_some_and(|back| back.contains(module));
            cycles.push(others.iter().filter(back).copied().collect());
        }
    }
    cycles
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_that_need_each_other_are_found() {
        let mut modules = Modules::default();
        modules.add(
            "crates/x/src/one.rs",
            "use crate::two::Two;\nuse crate::{four, three::{A, B}};\n",
        );
        modules.add("crates/x/src/two/mod.rs", "use super::three;\n// crate::one\n");
        modules.add("crates/x/src/two/part.rs", "use super::Two;\nuse super::super::one::One;\n");
        modules.add("crates/x/src/three.rs", "#[cfg(test)]\nmod tests {\n    use crate::one;\n}\n");
        modules.add("crates/x/src/four.rs", "use crate::four::part::Part;\n");
        assert_eq!(cycles(&modules.crates["x"].needs()), [BTreeSet::from(["one", "two"])]);
    }

    #[test]
    fn a_feature_folder_does_not_hide_a_cycle() {
        let mut modules = Modules::default();
        modules.add("crates/x/src/sleep/mod.rs", "//! Sleep.\n\npub mod a;\npub(crate) mod b;\n");
        modules.add("crates/x/src/sleep/a.rs", "use super::b::B;\n");
        modules.add("crates/x/src/sleep/b.rs", "");
        modules.add("crates/x/src/sleep/b/part.rs", "use crate::{node, sleep::{a::A, c}};\n");
        modules.add("crates/x/src/sleep/c.rs", "");
        modules.add("crates/x/src/node.rs", "use crate::sleep::c::C;\n");
        let needs = modules.crates["x"].needs();
        assert_eq!(cycles(&needs), [BTreeSet::from(["sleep::a", "sleep::b"])]);

        modules.add("crates/x/src/node.rs", "use crate::sleep;\n");
        let needs = modules.crates["x"].needs();
        assert_eq!(cycles(&needs), [BTreeSet::from(["node", "sleep::a", "sleep::b"])]);
    }
}
