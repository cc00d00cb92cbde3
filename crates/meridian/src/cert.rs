//! `meridian cert`: the certificates of a cluster.
//!
//! Tested below.

use crate::output;
use anyhow::ensure;
use clap::{Args, Subcommand, ValueEnum};
use meridian_client::tls::directory::{AUTHORITY, Directory};
use meridian_client::tls::{Authority, ClusterName, Part, Role};
use meridian_drill::GlobalOptions;
use serde_json::json;
use std::path::PathBuf;

/// Arguments of `cert`.
#[derive(Debug, Args)]
pub struct CertArgs {
    /// The directory for the files, which also contains the authority.
    #[arg(long, global = true, value_name = "FOLDER", default_value = ".")]
    pub dir: PathBuf,
    /// Overwrite existing files.
    #[arg(long, global = true)]
    pub force: bool,
    /// What to create.
    #[command(subcommand)]
    pub command: CertCommand,
}

/// What to create.
#[derive(Debug, Subcommand)]
pub enum CertCommand {
    /// Create a cluster's certificate authority, once: ca.crt, which is distributed to everyone,
    /// and ca.key, which must be kept outside the cluster.
    Ca {
        /// Name of the cluster: lower-case letters, digits and dashes.
        // The field is not called `cluster`, which would collide with the global flag `--cluster`.
        #[arg(value_name = "CLUSTER")]
        name: ClusterName,
        /// Validity in days.
        #[arg(long, default_value_t = 3650, value_parser = days())]
        days: u32,
    },
    /// Issue the certificate of a node: node-ID.crt and node-ID.key.
    Node {
        /// Id of the node, as in its configuration.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        node: u64,
        #[command(flatten)]
        leaf: Leaf,
    },
    /// Issue the certificate of a router or an operator: ROLE.crt and ROLE.key.
    Client {
        /// The role of its holder.
        role: RoleName,
        #[command(flatten)]
        leaf: Leaf,
    },
}

/// What nodes and clients have in common.
#[derive(Debug, Args)]
pub struct Leaf {
    /// DNS name or IP address at which others connect to it; may be repeated.
    #[arg(long, value_name = "HOST")]
    pub host: Vec<String>,
    /// Validity in days.
    #[arg(long, default_value_t = 365, value_parser = days())]
    pub days: u32,
}

fn days() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=36_500)
}

/// What a certificate allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RoleName {
    /// A router: nodes trust the request origins that it reports.
    Router,
    /// An operator: makes admin calls without the cluster's secret.
    Admin,
}

/// Creates the authority or certificate, and prints the paths of its files.
pub fn run(args: &CertArgs, globals: &GlobalOptions) -> anyhow::Result<()> {
    let folder = Directory { path: args.dir.clone(), may_replace: args.force };
    let (name, next) = match &args.command {
        CertCommand::Ca { name, days } => {
            folder.check(AUTHORITY)?;
            let (_, issued) = Authority::create(name, *days).map_err(anyhow::Error::msg)?;
            folder.write(AUTHORITY, &issued)?;
            let next = "Copy ca.crt to every node, router and client. Anyone with ca.key can issue certificates, so \
                        keep it outside the cluster.";
            (AUTHORITY.to_owned(), next)
        }
        CertCommand::Node { node, leaf } => {
            ensure!(
                !leaf.host.is_empty(),
                "--host is required: give the DNS names and IP addresses of node {node}"
            );
            let name = format!("node-{node}");
            folder.issue(&name, Part::Node(*node), &leaf.host, leaf.days)?;
            (name, "Copy both files and ca.crt to the node.")
        }
        CertCommand::Client { role, leaf } => {
            let role = match role {
                RoleName::Router => Role::Router,
                RoleName::Admin => Role::Admin,
            };
            folder.issue(role.name(), Part::Role(role), &leaf.host, leaf.days)?;
            (role.name().to_owned(), "Copy both files and ca.crt to the holder of that role.")
        }
    };
    let [certificate, key] = folder.files(&name).map(|file| file.display().to_string());
    let value = json!({ "certificate": certificate, "key": key });
    output::print_result(globals.output, &value, |_| format!("{certificate}\n{key}\n{next}"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, Command};
    use crate::output::Output;
    use clap::Parser as _;
    use meridian_client::tls::{Tls, TlsFiles};
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::Path;

    fn cert(folder: &Path, line: &str) -> anyhow::Result<()> {
        let words = ["meridian", "cert", "--dir", folder.to_str().unwrap()];
        let cli = Cli::try_parse_from(words.into_iter().chain(line.split_whitespace()))?;
        let Command::Cert(args) = cli.command else { panic!("not cert") };
        run(&args, &GlobalOptions { cluster: None, output: Output::Json })
    }

    #[test]
    fn a_cluster_gets_what_it_needs() {
        let folder = tempfile::tempdir().unwrap();
        let refused = |line: &str| cert(folder.path(), line).unwrap_err().to_string();
        assert!(refused("node 4 --host db").contains("create it with `meridian cert ca CLUSTER`"));
        cert(folder.path(), "ca prod").unwrap();
        assert!(refused("node 4").contains("--host is required"));
        cert(folder.path(), "node 4 --host 10.1.0.11 --host db.example").unwrap();
        cert(folder.path(), "client router --host db.example --days 30").unwrap();
        cert(folder.path(), "client admin").unwrap();
        for (name, holder) in [
            ("node-4", "node 4 of cluster prod"),
            ("router", "the role router of cluster prod"),
            ("admin", "the role admin of cluster prod"),
        ] {
            let file = |end: &str| folder.path().join(format!("{name}.{end}"));
            let certificate = file("crt");
            let key = file("key");
            let mode = std::fs::metadata(&key).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
            let authority = Some(folder.path().join("ca.crt"));
            let tls = Tls::read(TlsFiles { certificate, key, authority }).unwrap();
            assert_eq!(tls.between_nodes().unwrap().to_string(), holder);
        }
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 8, "nothing is left over");
    }

    #[test]
    fn nothing_is_overwritten_silently() {
        let folder = tempfile::tempdir().unwrap();
        cert(folder.path(), "ca prod").unwrap();
        let file = folder.path().join("ca.key");
        let first = std::fs::read(&file).unwrap();
        let error = cert(folder.path(), "ca prod").unwrap_err().to_string();
        assert!(error.contains("already exists; --force replaces it"), "{error}");
        assert_eq!(std::fs::read(&file).unwrap(), first);
        let foreign = folder.path().join("ca.new");
        std::fs::write(&foreign, "the operator's").unwrap();
        cert(folder.path(), "ca prod --force").unwrap();
        assert!(foreign.exists());
        assert_ne!(std::fs::read(&file).unwrap(), first);
    }
}
