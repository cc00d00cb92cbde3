//! `meridian deploy`: the arguments and the output.

use crate::output::{self, shell_word};
use clap::{Args, Subcommand, ValueEnum as _};
use meridian_deploy::{Layout, NextStep, Summary};
use meridian_drill::GlobalOptions;
use meridian_drill::errln;
use meridian_stores::Stores;
use serde_json::json;
use std::path::{Path, PathBuf};

/// Where the Debian package puts the playbooks.
const INSTALLED_PLAYBOOKS: &str = "/usr/share/meridian/ansible";

/// Arguments of `deploy`.
#[derive(Debug, Args)]
pub struct DeployArgs {
    #[command(subcommand)]
    command: DeployCommand,
}

#[derive(Debug, Subcommand)]
enum DeployCommand {
    /// Write a commented topology file for one of the reference layouts.
    Init {
        /// The file to write. It must not exist.
        #[arg(default_value = "topology.toml")]
        file: PathBuf,
        /// The arrangement of the regions.
        #[arg(long, value_name = "NAME", default_value = "three-regions")]
        layout: Layout,
    },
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
    match &args.command {
        DeployCommand::Init { file, layout } => init(file, *layout, globals),
        DeployCommand::Render { file, out, renew_certificates } => {
            render(file, out, *renew_certificates, globals)
        }
    }
}

fn init(file: &Path, layout: Layout, globals: &GlobalOptions) -> anyhow::Result<()> {
    let name = file.to_string_lossy();
    anyhow::ensure!(
        Layout::from_str(&name, false).is_err(),
        "{name} is a layout, but this argument names the file to write; use `meridian deploy init --layout {name}`"
    );
    layout.write(file)?;
    let layout = layout.name();
    output::print_result(globals.output, &json!({ "file": name, "layout": layout }), |_| {
        format!(
            "Wrote the layout {layout} to {name}.\n\n\
             Next: replace its addresses with those of your hosts, and render it:\n  \
             meridian deploy render {} --out prod\n\
             To try the layout on this machine instead:\n  \
             meridian playground --layout {layout}",
            shell_word(&name)
        )
    });
    Ok(())
}

fn render(
    file: &Path,
    out: &Path,
    renews_all: bool,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let summary = meridian_deploy::render(file, out, renews_all, &Stores)?;
    for warning in &summary.warnings {
        errln!("warning: {warning}");
    }
    output::print_result(globals.output, &serde_json::to_value(&summary)?, |_| describe(&summary));
    Ok(())
}

fn describe(summary: &Summary) -> String {
    let Summary { cluster, out, .. } = summary;
    let mut lines = Vec::new();
    let width = summary.nodes.iter().map(|node| node.region.len()).max().unwrap_or_default();
    let id_width = summary.nodes.iter().map(|node| node.id.to_string().len()).max().unwrap_or(1);
    for node in &summary.nodes {
        let new = if summary.added_nodes.contains(&node.id) { " (new)" } else { "" };
        lines.push(format!(
            "node {:<id_width$}  {:width$}  {}{new}",
            node.id, node.region, node.address
        ));
    }
    lines.extend(
        summary
            .routers
            .iter()
            .map(|url| format!("{:1$}  {url}", "router", "node ".len() + id_width)),
    );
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
    lines.extend(summary.next_step.as_ref().map(|step| describe_step(step, Path::new(out))));
    lines.join("\n")
}

fn describe_step(step: &NextStep, out: &Path) -> String {
    let inventory = shell_word(&out.join("inventory.yaml").to_string_lossy());
    let is_installed = Path::new(INSTALLED_PLAYBOOKS).is_dir();
    let playbooks = if is_installed { INSTALLED_PLAYBOOKS } else { "deploy/ansible" };
    let package = if step.needs_package { " -e meridian_package=FILE" } else { "" };
    format!(
        "\nNext: apply the files to the hosts:\n  ansible-playbook -i {inventory} {playbooks}/{}{package}",
        step.playbook
    )
}
