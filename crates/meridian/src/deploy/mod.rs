//! `meridian deploy render`: generates the files of a cluster from a topology file.
//!
//! # Invariants
//!
//! - All mistakes are reported together, and nothing is written if there is one.
//! - An existing secret is never replaced, and a node keeps its id.
//! - If nothing has changed, no file is written.
//!
//! Tested by `tests.rs`; `shipped_tests.rs` compares `deploy/config` with the output.

mod address;
mod certificates;
mod checks;
mod directory;
mod endpoints;
mod inventory;
mod render;
mod report;
mod secrets;
mod settings;
#[cfg(test)]
mod shipped_tests;
mod state;
#[cfg(test)]
mod tests;
mod topology;
mod validation;

use crate::cli::Shell;
use crate::output;
use clap::{Args, Subcommand};
use render::Summary;
use std::path::PathBuf;

/// Arguments of `deploy`.
#[derive(Debug, Args)]
pub struct DeployArgs {
    #[command(subcommand)]
    command: DeployCommand,
}

#[derive(Debug, Subcommand)]
enum DeployCommand {
    /// Validate a topology file, and write each host's configuration, certificates and secrets,
    /// cluster.json, an Ansible inventory and Prometheus targets.
    Render {
        /// The topology file.
        file: PathBuf,
        /// The output directory. Use the same one every time: it holds the secrets and node ids.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// Issue new certificates for all hosts, even if the current ones are still valid.
        #[arg(long)]
        renew_certificates: bool,
    },
}

pub fn run(args: &DeployArgs, shell: &Shell) -> anyhow::Result<()> {
    let DeployCommand::Render { file, out, renew_certificates } = &args.command;
    let summary = render::render(file, out, *renew_certificates)?;
    for warning in &summary.warnings {
        eprintln!("warning: {warning}");
    }
    output::result(shell.output, &serde_json::to_value(&summary)?, |_| describe(&summary));
    Ok(())
}

fn describe(summary: &Summary) -> String {
    let Summary { cluster, out, .. } = summary;
    let mut lines = Vec::new();
    for node in &summary.nodes {
        let new = if summary.added_nodes.contains(&node.id) { " (new)" } else { "" };
        lines.push(format!("node {:<3} {}  {}{new}", node.id, node.region, node.address));
    }
    lines.extend(summary.routers.iter().map(|url| format!("router   {url}")));
    lines.push(match (summary.written.len(), summary.deleted.len()) {
        (0, 0) => format!("The files of cluster {cluster} in {out} are up to date."),
        (written, deleted) => {
            format!("Rendered cluster {cluster} in {out}: {written} written, {deleted} deleted.")
        }
    });
    if !summary.created_secrets.is_empty() {
        lines.push(format!(
            "Created {} in {out}/secrets. Back up {out}: encrypted data is unreadable without its keys.",
            summary.created_secrets.join(", ")
        ));
    }
    lines.join("\n")
}
