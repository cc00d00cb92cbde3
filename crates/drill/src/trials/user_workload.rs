//! Runs the command of `--workload` beside a trial, and adds its result to the report.
//!
//! Tested by `rehearsal.rs`.

use std::path::PathBuf;

use meridian_client::tls::Trust;
use meridian_client::{AccessKey, region_from_environment};

use crate::report::{Report, WORKLOAD_STATUS};
use crate::safety::session::warn;
use crate::trials::context::TrialContext;
use crate::workload::user_command::{CommandGuard, Exit, UserCommand};

/// Starts the command, if there is one, for the trial with this number from 0.
pub fn start(
    context: &TrialContext,
    command: &mut UserCommand,
    trial: u32,
) -> anyhow::Result<Option<CommandGuard>> {
    let Some(line) = &context.args.workload else { return Ok(None) };
    let cluster = context.cluster()?;
    let regions: Vec<&str> = cluster.regions.iter().map(|region| region.name.as_str()).collect();
    let mut variables = vec![
        ("AWS_ENDPOINT_URL_DYNAMODB", cluster.router.clone()),
        ("AWS_ENDPOINT_URL_DYNAMODB_STREAMS", cluster.router.clone()),
        ("DRILL_ENDPOINT", cluster.router.clone()),
        ("DRILL_REGION", context.home.clone()),
        ("DRILL_REGIONS", regions.join(",")),
        ("DRILL_TRIAL", (trial + 1).to_string()),
    ];
    variables.extend(Trust::for_children().map(|(name, file)| (name, file.display().to_string())));
    if region_from_environment().is_none() {
        variables
            .extend(["AWS_REGION", "AWS_DEFAULT_REGION"].map(|name| (name, context.home.clone())));
    }
    // A playground accepts any key, but SDKs send no request without one.
    let has_credentials =
        AccessKey::from_environment().is_some() || std::env::var_os("AWS_PROFILE").is_some();
    if cluster.control.is_some() && !has_credentials {
        variables.extend(
            ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name, "drill".to_owned())),
        );
    }
    command.start(line, &variables, &log(context, trial)).map(Some)
}

/// Ends the command, and adds its exit status to the last trial of the report.
pub async fn finish(
    context: &TrialContext,
    command: &mut UserCommand,
    guard: CommandGuard,
    trial: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    context.progress.status("waiting for the workload");
    guard.end_after(context.args.workload_wait).await;
    let Some(exit) = command.ended().await? else { return Ok(()) };
    let warning = match exit {
        Exit::Terminated => Some(
            "the workload was terminated at the end of a trial and gave no result, so its objective was not \
             checked; let it handle SIGTERM, or give --workload-wait"
                .to_owned(),
        ),
        Exit::Status(0, ran) => (ran < context.args.warmup)
            .then(|| "the workload ended during the warm-up, so it did not meet the scenario".to_owned()),
        Exit::Status(status, _) => {
            Some(format!("the workload exited with status {status}; see {}", log(context, trial).display()))
        }
    };
    if let Some(warning) = warning {
        warn(report, &context.progress, warning);
    }
    if let (Exit::Status(status, _), Some(last)) = (exit, report.trials.last_mut()) {
        last.measures.insert(WORKLOAD_STATUS.to_owned(), f64::from(status));
    }
    Ok(())
}

fn log(context: &TrialContext, trial: u32) -> PathBuf {
    context.args.report.join(format!("workload-{}.log", trial + 1))
}
