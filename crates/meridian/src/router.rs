//! `meridian router`: the global endpoint.

use crate::output;
use crate::serve::{ConfigArgs, overrides};
use meridian_config::logging;
use meridian_config::{ROUTER_FIELDS, RouterConfig, reload_on_sighup};
use meridian_router::Router;
use meridian_server::load_shedding::{ROUTER_BYTES_MIN, require_memory};
use meridian_server::process;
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
        output::print_line(config.to_display_text().trim_end());
    }
    if args.check_config || args.print_config {
        return Ok(());
    }
    require_memory("a router", ROUTER_BYTES_MIN)?;
    logging::start(config.log_format, &config.log_level);
    config.warn_about_insecure_settings();
    let running = config.clone();
    let router = match process::inherited_listener()? {
        Some(clients) => Router::start_inherited(clients, config).await?,
        None => Router::start(config).await?,
    };
    let regional = router.local_regional().map(tracing::field::display);
    tracing::info!(clients = %router.local(), regional, admin = %router.local_admin(), "router serves");
    let signal = tokio::select! {
        signal = process::termination_signal() => signal?,
        never = reload_on_sighup(hangups, read, |new| running.renew(new)) => never,
    };
    tracing::info!(signal, "stopping the router");
    router.stop(STOP_TIMEOUT).await;
    Ok(())
}
