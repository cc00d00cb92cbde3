//! Completes the command line from the environment and from the cluster file.
//!
//! # Invariants
//!
//! - Only `admin`, `console`, `verify`, `monitor` and `report` read the variables. A drill reaches an existing cluster only through
//!   `--cluster`.
//! - The secret of the environment belongs to the cluster of the environment. It is not used for a cluster that
//!   `--endpoint` or another cluster file names.
//!
//! Tested by `tests/operations/cluster/test_command_line.py`.

use crate::cli::{Cli, Command};
use crate::cluster_extras::ClusterExtras;
use anyhow::{Context, anyhow, ensure};
use meridian_admin::ErrorCode;
use meridian_admin::client::CallError;
use meridian_client::Secret;
use meridian_client::cluster_file::Cluster;
use meridian_drill::cluster::process::{CLUSTER_VARIABLE, SECRET_FILE_VARIABLE};
use std::path::{Path, PathBuf};

/// Fills in `--cluster`, `--cluster-secret-file` and `--ca` where they are absent.
pub fn complete(cli: &mut Cli) -> anyhow::Result<()> {
    let secret_file = match &mut cli.command {
        Command::Admin(args) if !args.endpoint.is_empty() => return Ok(()),
        Command::Admin(args) if args.access_key_file.is_some() => None,
        Command::Admin(args) => Some(&mut args.cluster_secret_file),
        Command::Console(args) if args.access_key_file.is_some() => None,
        Command::Console(args) => Some(&mut args.cluster_secret_file),
        Command::Verify(args) => Some(&mut args.cluster_secret_file),
        Command::Monitor(args) => Some(&mut args.cluster_secret_file),
        Command::Report(args) if args.access_key_file.is_some() => None,
        Command::Report(args) => Some(&mut args.cluster_secret_file),
        Command::Drill(_) => return complete_authority(cli),
        _ => return Ok(()),
    };
    if let Some(named) = variable(CLUSTER_VARIABLE) {
        if cli.cluster.is_none() {
            Cluster::read(&named).context(CLUSTER_VARIABLE)?;
        }
        let is_same_cluster = is_same_file(cli.cluster.get_or_insert(named.clone()), &named);
        if let Some(flag) = secret_file.filter(|flag| flag.is_none() && is_same_cluster) {
            *flag = secret_file_of_environment()?;
        }
    }
    complete_authority(cli)
}

/// Adds the likely cause to the error of a command that was denied although the secret's variable is set.
pub fn explain_denial(error: anyhow::Error) -> anyhow::Error {
    let is_denied = matches!(
        error.downcast_ref(),
        Some(CallError::Refused { code: ErrorCode::SecretRequired, .. })
    );
    if !is_denied || variable(SECRET_FILE_VARIABLE).is_none() {
        return error;
    }
    anyhow!(
        "{error:#}; {SECRET_FILE_VARIABLE} applies only to the cluster that {CLUSTER_VARIABLE} names, \
         so give --cluster-secret-file with --endpoint or with another cluster file"
    )
}

fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    one == other
        || matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}

fn secret_file_of_environment() -> anyhow::Result<Option<PathBuf>> {
    let Some(file) = variable(SECRET_FILE_VARIABLE) else { return Ok(None) };
    Secret::read(&file)
        .map_err(|why| anyhow!("{SECRET_FILE_VARIABLE}: {} {why}", file.display()))?;
    Ok(Some(file))
}

fn complete_authority(cli: &mut Cli) -> anyhow::Result<()> {
    let (Some(file), None) = (&cli.cluster, &cli.ca) else { return Ok(()) };
    let Some(relative) = ClusterExtras::read(file)?.ca else { return Ok(()) };
    let authority = file.with_file_name("").join(relative);
    // A cluster file that was copied without the certificate remains usable.
    ensure!(
        authority.exists() || variable("AWS_CA_BUNDLE").is_some(),
        "{} names the certificate authority {}, which does not exist; copy it there, or give --ca FILE",
        file.display(),
        authority.display()
    );
    cli.ca = authority.exists().then_some(authority);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_server::config::{NODE_FIELDS, ROUTER_FIELDS};

    #[test]
    fn the_variables_are_not_those_of_a_setting() {
        for setting in NODE_FIELDS.iter().chain(ROUTER_FIELDS) {
            assert!(
                ![CLUSTER_VARIABLE, SECRET_FILE_VARIABLE].contains(&setting.variable().as_str())
            );
        }
    }
}
