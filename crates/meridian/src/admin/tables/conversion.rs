//! `admin table convert` and `admin table revert`.
//!
//! Tested by `tests/operations/regions/test_convert_commands.py`.

use crate::admin::ask::Cluster;
use crate::terminal::Progress;
use anyhow::{Context as _, ensure};
use meridian_admin::Body;
use meridian_admin::calls::Call;
use meridian_admin::client::CallError;
use meridian_admin::types::StrongConversion;
use serde_json::Value;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CONTINUES: &str = "The cluster continues the change. Repeat this command to wait for it, or see \
                         `meridian admin operations`";

/// Sends `begin`, and then repeats `check`, if there is one, until the change is complete.
pub(super) async fn run(
    cluster: &Cluster,
    begin: &Call<StrongConversion>,
    check: Option<Call<StrongConversion>>,
) -> anyhow::Result<Value> {
    let region = cluster.single_region()?;
    let began = Instant::now();
    let mut state = region.send_change(begin, None).await?;
    let Some(check) = check.filter(|_| !state.is_complete) else { return Ok(state.to_json()) };
    let progress = Progress::start("The change has begun");
    while !state.is_complete {
        sleep(POLL_INTERVAL).await;
        let is_late = began.elapsed() >= cluster.timeout();
        match region.send_change(&check, None).await {
            Ok(next) => state = next,
            Err(error)
                if matches!(
                    error.downcast_ref(),
                    Some(CallError::Refused { status: ..500, .. })
                ) =>
            {
                return Err(error);
            }
            Err(error) if is_late => return Err(error).context(CONTINUES),
            Err(_) => {}
        }
        ensure!(state.is_complete || !is_late, "the change is not complete yet. {CONTINUES}");
        if let Some(text) = &state.progress {
            progress.set(text);
        }
    }
    Ok(state.to_json())
}
