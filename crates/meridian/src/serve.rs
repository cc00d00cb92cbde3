//! `meridian serve`: one node of a cluster.

use crate::cli::ConfigArgs;
use crate::output;
use crate::run::{self, Kind};
use anyhow::ensure;
use meridian_server::config::{FieldDoc, KeyFiles, NODE_FIELDS, NodeConfig, Overrides, at_hangups};
use meridian_server::faults::ConfigCheck;
use meridian_server::{logging, process};
use meridian_stores::Stores;
use std::sync::Arc;

/// Runs a node until it is asked to stop.
pub async fn run(args: &ConfigArgs) -> anyhow::Result<()> {
    let hangups = process::hangups()?;
    let overrides = overrides(&args.set, NODE_FIELDS)?;
    let read = || NodeConfig::load(&args.config, &overrides, &Stores);
    let config = read()?;
    if args.print_config {
        output::line(config.printed().trim_end());
    }
    if args.check_config || args.print_config {
        return Ok(());
    }
    logging::start(config.log_format, &config.log_level);
    config.warn();
    let (running, keys) = (config.clone(), KeyFiles::of(&config));
    let renew = |new: &NodeConfig| [running.renew(new), keys.changed(new)].concat();
    let check: ConfigCheck = {
        let (file, overrides) = (args.config.clone(), overrides.clone());
        Arc::new(move || {
            NodeConfig::load(&file, &overrides, &Stores)
                .map(drop)
                .map_err(|error| error.to_string())
        })
    };
    tokio::select! {
        ended = run::node(config, Kind::Cluster, Some(check), None) => ended,
        never = at_hangups(hangups, read, renew) => match never {},
    }
}

/// What flags and environment say over a file.
pub fn overrides(assignments: &[String], known: &[FieldDoc]) -> anyhow::Result<Overrides> {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut overrides = Overrides::from_environment(variables, known);
    for assignment in assignments {
        ensure!(overrides.add(assignment), "--set needs SETTING=VALUE; found {assignment}");
    }
    Ok(overrides)
}
