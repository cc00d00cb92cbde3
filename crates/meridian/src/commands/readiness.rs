//! `meridian readiness`: what would happen if a region were lost now.
//!
//! Tested by `snapshots.rs`, and by `tests/guide/test_tutorial.py`.

use super::advice::Advice;
use crate::admin::ask::Cluster;
use crate::admin::readiness::{self, ReadinessArgs};
use crate::admin::{ConnectionArgs, Members};
use crate::output;
use crate::terminal::{Cell, Page, Tone};
use meridian_admin::Body;
use meridian_admin::readiness::summary::{LossLine, ReadinessSummary, ReadinessVerdict, summarize};
use meridian_admin::types::Readiness;
use meridian_drill::GlobalOptions;
use serde_json::json;
use std::path::Path;

#[derive(Debug, clap::Args)]
pub struct ReadinessCommandArgs {
    #[command(flatten)]
    selection: ReadinessArgs,
    /// Also show every table, router and capacity estimate, as `admin readiness` does.
    #[arg(long)]
    wide: bool,
    #[command(flatten)]
    pub connection: ConnectionArgs,
}

pub(super) async fn run(
    args: &ReadinessCommandArgs,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let cluster = Cluster::connect(&args.connection, globals, Members::Confidential).await?;
    let mut prediction = args.selection.predict(&cluster).await?;
    if let Some(file) = &globals.cluster {
        name_cluster(&mut prediction, file);
    }
    let summary = summarize(&prediction);
    let mut text = page(cluster.name(), &summary, &Advice::of_command_line()).render_for_stdout();
    if args.wide {
        text = format!("{}\n\n{text}", readiness::text(&prediction));
    }
    let mut document = json!(summary);
    document["cluster"] = json!(cluster.name());
    if args.wide {
        document["details"] = prediction.to_json();
    }
    output::print_result(globals.output, &document, |_| text);
    args.selection.enforce(&prediction)
}

/// Completes the advised drills, which act on a temporary cluster unless they name one.
fn name_cluster(prediction: &mut Readiness, file: &Path) {
    let directory =
        file.parent().filter(|it| file.ends_with("cluster.json") && *it != Path::new(""));
    let flag =
        format!("--cluster {}", output::shell_word(&directory.unwrap_or(file).to_string_lossy()));
    for loss in &mut prediction.regions {
        let of_tables = loss.tables.iter_mut().flat_map(|table| &mut table.concerns);
        for concern in loss.concerns.iter_mut().chain(of_tables) {
            *concern = concern.replace("--cluster DIR", &flag);
        }
    }
}

pub(super) fn page(cluster: &str, summary: &ReadinessSummary, advice: &Advice) -> Page {
    let mut page = Page::about(cluster);
    page.verdict(tone(summary.verdict), &summary.headline);
    let headings = ["if lost", "verdict", "traffic goes to", "tables", "writes at risk"];
    page.blank().table(&headings, summary.losses.iter().map(row).collect());
    if !summary.findings.is_empty() {
        page.blank().text("Whichever region is lost:").findings(&summary.findings);
    }
    for loss in summary.losses.iter().filter(|loss| !loss.findings.is_empty()) {
        page.blank().text(&format!("If {} is lost:", loss.region)).findings(&loss.findings);
    }
    match &summary.next {
        Some(step) => advice.add_step(&mut page, step),
        None => {
            let remark =
                "This is a prediction, which a drill can confirm. --wide shows the details.";
            page.blank().paragraph(Tone::Dim, "", remark);
        }
    }
    page
}

fn tone(verdict: ReadinessVerdict) -> Tone {
    match verdict {
        ReadinessVerdict::Ready => Tone::Good,
        ReadinessVerdict::PartlyReady => Tone::Warning,
        ReadinessVerdict::NotReady => Tone::Bad,
    }
}

fn row(loss: &LossLine) -> Vec<Cell> {
    let traffic_to = if loss.traffic_to.is_empty() { "-" } else { &loss.traffic_to.join(", ") };
    vec![
        Cell::plain(loss.region.as_str()),
        Cell::new(tone(loss.verdict), loss.verdict.label()),
        Cell::plain(traffic_to),
        Cell::plain(loss.tables.as_str()),
        Cell::plain(loss.writes_at_risk.as_str()),
    ]
}
