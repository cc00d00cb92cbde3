//! `meridian router`: the global endpoint.

use crate::output;
use crate::serve::{ConfigArgs, overrides};
use meridian_server::config::{ROUTER_FIELDS, RouterConfig, at_hangups};
use meridian_server::{logging, process, router::Router};
use std::time::Duration;

/// How long the router waits for requests in flight at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a router until it is asked to stop.
pub async fn run(args: &ConfigArgs) -> anyhow::Result<()> {
    let hangups = process::hangups()?;
    let overrides = overrides(&args.set, ROUTER_FIELDS)?;
    let read = || RouterConfig::load(&args.config, &overrides);
    let config = read()?;
    if args.print_config {
        output::line(config.printed().trim_end());
    }
    if args.check_config || args.print_config {
        return Ok(());
    }
    logging::start(config.log_format, &config.log_level);
    config.warn();
    let running = config.clone();
    let router = match process::handed_over()? {
        Some(clients) => Router::start_handed_over(clients, config).await?,
        None => Router::start(config).await?,
    };
    let regional = router.local_regional().map(tracing::field::display);
    tracing::info!(clients = %router.local(), regional, admin = %router.local_admin(), "router serves");
    let signal = tokio::select! {
        signal = process::asked_to_stop() => signal?,
        never = at_hangups(hangups, read, |new| running.renew(new)) => match never {},
    };
    tracing::info!(signal, "stopping the router");
    router.stop(STOP_TIMEOUT).await;
    Ok(())
}
