//! Code that runs in the simulation must leave every choice to the seed.

use super::Findings;
use super::sources::is_test;

const SIMULATED: [&str; 14] = [
    "raft",
    "transport",
    "replica",
    "replication",
    "backup",
    "monitors",
    "transactions",
    "delivery",
    "router",
    "placement",
    "comparison",
    "membership",
    "node",
    "sim",
];
/// The simulation's own runtime, and delays that are injected into real sockets.
const EXEMPT: [&str; 2] =
    ["crates/sim/src/environment/runtime.rs", "crates/transport/src/injection/delayed_io.rs"];

/// Checks one file; `path` is from the root.
pub fn check(path: &str, text: &str, findings: &mut Findings) {
    let is_simulated =
        SIMULATED.iter().any(|name| path.starts_with(&format!("crates/{name}/src/")));
    if !is_simulated || is_test(path) || EXEMPT.iter().any(|exempt| path.starts_with(exempt)) {
        return;
    }
    let production = text.split("\nmod tests {").next().unwrap_or_default();
    let lines = (1..).zip(production.lines().map(str::trim));
    let mut code = lines.filter(|(_, line)| !line.starts_with("//")).peekable();
    while let Some((number, line)) = code.next() {
        if line.contains("tokio::spawn(") {
            findings.fail(format!(
                "{path}:{number} spawns a task past the simulation: use `rt::spawn`"
            ));
        }
        if line.contains("tokio::select!") && code.peek().is_none_or(|(_, next)| *next != "biased;")
        {
            findings.fail(format!(
                "{path}:{number}: `select!` is random unless it begins with `biased;`"
            ));
        }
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
    fn simulated_code_neither_spawns_nor_selects_by_itself() {
        let text = "tokio::spawn(a);\ntokio::select! {\n    () = a => {}\n}\n";
        assert_eq!(failures("crates/node/src/a.rs", text), 2);
        assert_eq!(failures("crates/server/src/a.rs", text), 0);
        assert_eq!(failures("crates/node/src/a.rs", &format!("\nmod tests {{\n{text}}}")), 0);
        let biased = "tokio::select! {\n    // Why.\n    biased;\n    () = a => {}\n}\n";
        assert_eq!(failures("crates/node/src/a.rs", biased), 0);
    }
}
