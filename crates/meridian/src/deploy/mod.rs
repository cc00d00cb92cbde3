//! `meridian deploy`.

#[cfg(test)]
mod shipped_tests;

use crate::cli::Shell;

/// Arguments of `deploy`.
#[derive(Debug, clap::Args)]
pub struct DeployArgs {}

pub fn run(_: &DeployArgs, _: &Shell) -> anyhow::Result<()> {
    anyhow::bail!("`deploy` is not built")
}
