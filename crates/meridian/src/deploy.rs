//! `meridian deploy`: the arguments and the output.

use crate::output;
use clap::{Args, Subcommand};
use meridian_deploy::Summary;
use meridian_drill::GlobalOptions;
use meridian_drill::errln;
use meridian_stores::Stores;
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

pub fn run(args: &DeployArgs, globals: &GlobalOptions) -> anyhow::Result<()> {
    let DeployCommand::Render { file, out, renew_certificates } = &args.command;
    let summary = meridian_deploy::render(file, out, *renew_certificates, &Stores)?;
    for warning in &summary.warnings {
        errln!("warning: {warning}");
    }
    output::print_result(globals.output, &serde_json::to_value(&summary)?, |_| describe(&summary));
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
