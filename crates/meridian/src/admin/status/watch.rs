//! `admin status --watch`.
//!
//! Tested by `tests/operations/cluster/test_command_line.py`.

use super::{Check, Status};
use crate::admin::AdminArgs;
use crate::admin::ask::{self, Cluster};
use crate::output;
use anyhow::bail;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use meridian_drill::{GlobalOptions, Output};
use serde_json::json;
use std::time::{Duration, Instant, SystemTime};

/// Refreshes the status until stdout is closed or, with `check`, until the cluster is healthy.
pub(in crate::admin) async fn run(
    mut cluster: Cluster,
    args: &AdminArgs,
    globals: &GlobalOptions,
    interval: Duration,
    check: Option<Check>,
) -> anyhow::Result<()> {
    let screen = screen(globals.output)?;
    let started = Instant::now();
    let mut status = Status::collect(&cluster).await;
    // Waiting does not repair wrong credentials.
    if status.as_ref().is_err_and(ask::is_denied) {
        return status.map(drop);
    }
    loop {
        let failed = check.filter(|check| !status.as_ref().is_ok_and(|it| check.passes(it)));
        let remaining =
            check.map_or(interval, |_| args.connection.timeout.saturating_sub(started.elapsed()));
        let is_last = check.is_some() && (failed.is_none() || remaining.is_zero());
        let frame = frame(&status, globals.output);
        let has_reader = match &screen {
            Some(screen) if !is_last => {
                screen.set_message(frame);
                true
            }
            _ => {
                screen.iter().for_each(ProgressBar::finish_and_clear);
                output::print_refresh(globals.output, &frame).is_ok()
            }
        };
        match failed.map(Check::failure) {
            Some(reason) if is_last => {
                bail!("{reason} after {}", humantime::format_duration(args.connection.timeout))
            }
            Some(reason) if !has_reader => bail!(reason),
            None if is_last || !has_reader => return Ok(()),
            Some(_) | None => {}
        }
        tokio::time::sleep(interval.min(remaining)).await;
        // Nodes may have joined or left. The cluster file may be unreadable while it is being replaced.
        cluster = Cluster::find(args, globals).await.unwrap_or(cluster);
        status = Status::collect(&cluster).await;
    }
}

/// The area of a terminal that is redrawn, which shows as many lines as fit. None if the output is appended.
fn screen(output: Output) -> anyhow::Result<Option<ProgressBar>> {
    let target = ProgressDrawTarget::stdout();
    if output == Output::Json || target.is_hidden() {
        return Ok(None);
    }
    let style = ProgressStyle::with_template("{msg}")?;
    Ok(Some(ProgressBar::with_draw_target(None, target).with_style(style)))
}

fn frame(status: &anyhow::Result<Status>, output: Output) -> String {
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    match (output, status) {
        (Output::Text, Ok(status)) => format!("Status at {time}\n\n{}\n", status.text()),
        (Output::Text, Err(error)) => format!("Status at {time}\n\nerror: {error:#}\n"),
        (Output::Json, Ok(status)) => {
            let mut line = status.json();
            line["time"] = json!(time);
            line.to_string()
        }
        (Output::Json, Err(error)) => {
            json!({"healthy": false, "error": format!("{error:#}"), "time": time}).to_string()
        }
    }
}
