//! `meridian drill`: hands each subcommand that is a drill to the driver.

use std::path::Path;
use std::process::ExitCode;

use serde_json::json;

use crate::cli::args::{CompareArgs, GlobalOptions, Output, ScenarioArgs};
use crate::cli::command::{DrillArgs, DrillCommand};
use crate::cli::page::{Cell, Page};
use crate::driver::{self, Driver, ReportTarget};
use crate::outln;
use crate::report::compare::Comparison;
use crate::safety::cleanup;
use crate::scenario::{chaos, presets, shipped};
use crate::{growth, region_rebuild, restore, scenario_drill, vault_recovery};

/// Runs a subcommand of `meridian drill`. A drill's exit status is the verdict of its report.
pub async fn run(args: DrillArgs, globals: GlobalOptions) -> anyhow::Result<ExitCode> {
    let Some(target) = report_target(&args.command) else {
        return match args.command {
            DrillCommand::List => list(globals.output),
            DrillCommand::Cleanup(args) => cleanup::run(args, globals).await,
            DrillCommand::Compare(args) => compare(&args, globals.output),
            _ => unreachable!("every drill has a report"),
        };
    };
    driver::run(&target, &globals, async |driver| run_drill(args.command, driver).await).await
}

/// Replaces the latest report with one for `error`, which has occurred before [`run`] could be called.
pub fn report_rejection(args: &DrillArgs, cluster_file: Option<&Path>, error: &anyhow::Error) {
    if let Some(target) = report_target(&args.command) {
        driver::report_rejection(&target, cluster_file, error);
    }
}

/// Returns `None` for the subcommands that are not drills.
fn report_target(command: &DrillCommand) -> Option<ReportTarget> {
    let target = |scenario, directory: &Path, mode| {
        Some(ReportTarget { directory: directory.to_owned(), scenario, mode })
    };
    let of_scenario = |args: &ScenarioArgs| target("drill", &args.report, args.mode);
    match command {
        DrillCommand::Run(args) => of_scenario(&args.common),
        DrillCommand::Chaos(args) => of_scenario(&args.common),
        DrillCommand::RegionLoss(args) => of_scenario(&args.common),
        DrillCommand::Evacuate(args) => of_scenario(&args.common),
        DrillCommand::NodeLoss(args) => of_scenario(&args.common),
        DrillCommand::Transactions(args) => of_scenario(&args.common),
        DrillCommand::Restore(args) => target(restore::SCENARIO, &args.report, args.mode),
        DrillCommand::VaultRecovery(args) => {
            target(vault_recovery::SCENARIO, &args.report, args.mode)
        }
        DrillCommand::RegionRebuild(args) => {
            target(region_rebuild::SCENARIO, &args.report, args.mode)
        }
        DrillCommand::Growth(args) => target(growth::SCENARIO, &args.report, args.mode),
        DrillCommand::List | DrillCommand::Cleanup(_) | DrillCommand::Compare(_) => None,
    }
}

async fn run_drill(command: DrillCommand, driver: &mut Driver<'_>) -> anyhow::Result<()> {
    let (scenario, home, common) = match command {
        DrillCommand::Run(args) => (shipped::select(&args.file)?, args.region, args.common),
        DrillCommand::Chaos(args) => (chaos::scenario(args.minutes), None, args.common),
        DrillCommand::RegionLoss(args) => {
            (presets::region_loss(args.fault), args.lose, args.common)
        }
        DrillCommand::Evacuate(args) => (presets::evacuate(), args.lose, args.common),
        DrillCommand::NodeLoss(args) => (presets::node_loss(args.fault), None, args.common),
        DrillCommand::Transactions(args) => (presets::transactions(args.fault), None, args.common),
        DrillCommand::Restore(args) => return restore::run(args, driver).await,
        DrillCommand::VaultRecovery(args) => return vault_recovery::run(args, driver).await,
        DrillCommand::RegionRebuild(args) => return region_rebuild::run(args, driver).await,
        DrillCommand::Growth(args) => return growth::run(args, driver).await,
        DrillCommand::List | DrillCommand::Cleanup(_) | DrillCommand::Compare(_) => {
            unreachable!("only drills have a report, and so reach the driver")
        }
    };
    scenario_drill::run(scenario, home, common, driver).await
}

fn list(output: Output) -> anyhow::Result<ExitCode> {
    let scenarios = shipped::all()?;
    let rows = scenarios.iter().map(|it| vec![Cell::plain(&it.name), Cell::plain(&it.description)]);
    let mut page = Page::default();
    page.table(&["scenario", "what happens"], rows.collect());
    page.blank()
        .text("Run one on a temporary playground, or add --cluster to test your own cluster:");
    page.command("meridian drill run region-crash");
    let entries =
        scenarios.iter().map(|it| json!({"name": it.name, "description": it.description}));
    page.print(output, &json!({ "scenarios": Vec::from_iter(entries) }));
    Ok(ExitCode::SUCCESS)
}

fn compare(args: &CompareArgs, output: Output) -> anyhow::Result<ExitCode> {
    let comparison = Comparison::read(&args.reports, &args.report)?;
    match output {
        Output::Json => outln!("{}", comparison.json()),
        Output::Text => outln!("{}", comparison.table().trim_end()),
    }
    Ok(ExitCode::SUCCESS)
}
