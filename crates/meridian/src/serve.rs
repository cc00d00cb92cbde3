//! `meridian serve`: one node of a cluster.

use crate::node::kind::Kind;
use crate::node::run;
use crate::output;
use anyhow::ensure;
use clap::Args;
use meridian_config::logging;
use meridian_config::{FieldDoc, KeyFiles, NODE_FIELDS, NodeConfig, Overrides, reload_on_sighup};
use meridian_server::faults::ConfigCheck;
use meridian_server::process;
use meridian_stores::Stores;
use std::path::PathBuf;
use std::sync::Arc;

/// Arguments of `serve` and `router`.
#[derive(Debug, Args)]
pub struct ConfigArgs {
    /// The configuration file.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Override a setting of the file and of `MERIDIAN_<SETTING>`; may be repeated.
    #[arg(long = "set", value_name = "SETTING=VALUE")]
    pub set: Vec<String>,
    /// Read the configuration, report every error, and exit.
    #[arg(long)]
    pub check_config: bool,
    /// Print the effective configuration and exit.
    #[arg(long)]
    pub print_config: bool,
}

/// Runs a node until it is asked to stop.
pub async fn run(args: &ConfigArgs) -> anyhow::Result<()> {
    let hangups = process::hangups()?;
    let overrides = overrides(&args.set, NODE_FIELDS)?;
    let read = || NodeConfig::load(&args.config, &overrides, &Stores);
    let config = read()?;
    if args.print_config {
        output::print_line(config.to_display_text().trim_end());
    }
    if args.check_config || args.print_config {
        return Ok(());
    }
    logging::start(config.log_format, &config.log_level);
    log_quick_build_notice();
    config.warn_about_insecure_settings();
    let running = config.clone();
    let keys = KeyFiles::of(&config);
    let renew = |new: &NodeConfig| [running.renew(new), keys.changed(new)].concat();
    let check: ConfigCheck = {
        let file = args.config.clone();
        let overrides = overrides.clone();
        Arc::new(move || {
            NodeConfig::load(&file, &overrides, &Stores)
                .map(drop)
                .map_err(|error| error.to_string())
        })
    };
    tokio::select! {
        ended = run::node(config, Kind::Cluster, Some(check), None, None) => ended,
        never = reload_on_sighup(hangups, read, renew) => never,
    }
}

/// The settings that the environment and `--set` override in the configuration file.
pub fn overrides(assignments: &[String], known: &[FieldDoc]) -> anyhow::Result<Overrides> {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut overrides = Overrides::from_environment(variables, known);
    for assignment in assignments {
        ensure!(overrides.add(assignment), "--set needs SETTING=VALUE; found {assignment}");
    }
    Ok(overrides)
}

fn log_quick_build_notice() {
    if let Some(notice) = meridian_drill::cli::quick_build::QUICK_BUILD_NOTICE {
        tracing::info!("{notice}");
    }
}
