//! Scenario files, as `meridian drill run` reads them. The format is in `docs/reference/scenarios.md`.
//!
//! # Invariants
//!
//! - An unknown key, or one that the step's fault does not use, is an error: a typo must not widen a fault.
//!
//! Tested below, with every shipped file.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use meridian_admin::fault::{DURATION_MS_MAX, FaultKind, Traffic};
use meridian_client::readable::excerpt;
use serde::Deserialize;

use super::{Action, Disruption, OTHER_REGION, Operation, Routing, Scenario, Scope, Step};
use crate::cli::args::LoadArgs;
use crate::cli::durations::parse_duration;
use crate::report::{Objectives, is_reserved_name};

/// Shortest fault whose effect can be observed: a peer counts as silent after 2 s.
const DURATION_MIN: Duration = Duration::from_secs(3);
/// Longest fault, and latest step.
const DURATION_MAX: Duration = Duration::from_millis(DURATION_MS_MAX);
const STEPS_MAX: usize = 1000;
/// The value of `zone` and `node` that lets each trial choose another one.
const ANY: &str = "any";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    name: Option<String>,
    #[serde(default)]
    description: String,
    #[serde(default)]
    load: LoadArgs,
    #[serde(default)]
    objectives: FileObjectives,
    #[serde(default)]
    step: Vec<FileStep>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
struct FileObjectives {
    rto_max: Option<Span>,
    rpo_max: Option<Span>,
    failed_requests_max: Option<u64>,
    p99_limit: Option<Span>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileStep {
    at: Option<Span>,
    fault: Option<String>,
    action: Option<FileAction>,
    #[serde(rename = "for")]
    duration: Option<Span>,
    region: Option<String>,
    zone: Option<String>,
    node: Option<toml::Value>,
    traffic: Option<Traffic>,
    delay: Option<Span>,
    peer_region: Option<String>,
    bytes_per_s: Option<u64>,
    hang: Option<bool>,
    offset: Option<String>,
    tables: Option<Vec<String>>,
    anywhere: Option<bool>,
    percent: Option<i64>,
}

#[derive(Deserialize, Clone, Copy)]
#[serde(rename_all = "kebab-case")]
enum FileAction {
    Evacuate,
    Fail,
    Failback,
    MoveTable,
    ShareReads,
}

#[derive(Deserialize, Clone, Copy)]
#[serde(try_from = "String")]
struct Span(Duration);

impl TryFrom<String> for Span {
    type Error = String;

    fn try_from(text: String) -> Result<Span, String> {
        parse_duration(&text).map(Span)
    }
}

pub fn read(path: &Path) -> anyhow::Result<Scenario> {
    let text = meridian_client::operator_file::read(path)
        .with_context(|| format!("cannot read the scenario file {}", path.display()))?;
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    parse(&text, &name).with_context(|| format!("invalid scenario file {}", path.display()))
}

/// Validates the text of a scenario file, and returns its description.
pub fn description(text: &str) -> anyhow::Result<String> {
    Ok(parse(text, "scenario")?.description)
}

pub(super) fn parse(text: &str, default_name: &str) -> anyhow::Result<Scenario> {
    let file: File = toml::from_str(text).map_err(|error| anyhow!(excerpt(error)))?;
    file.load.check().context("[load]")?;
    ensure!(!file.step.is_empty(), "it has no [[step]]");
    ensure!(file.step.len() <= STEPS_MAX, "it has more than {STEPS_MAX} steps");
    let numbered = (1..).zip(file.step);
    let mut steps: Vec<Step> = numbered
        .map(|(number, step): (u32, _)| step.into_step().with_context(|| format!("step {number}")))
        .collect::<Result<_, _>>()?;
    steps.sort_by_key(|step| step.at);
    let mut labels: Vec<String> = Vec::new();
    for step in &steps {
        let label = match &step.action {
            // The other end of the link may not be known yet.
            Action::Fault { disruption: Disruption::Admin(kind), .. }
                if kind.peer_region().is_some() =>
            {
                kind.name().to_owned()
            }
            Action::Fault { disruption, .. } => disruption.to_string(),
            Action::Operate(operation) => operation.to_string(),
            Action::Route(Routing::Move | Routing::Anywhere) => "table move".to_owned(),
            Action::Route(Routing::ShareReads { .. }) => "read share".to_owned(),
        };
        if !labels.contains(&label) {
            labels.push(label);
        }
    }
    let FileObjectives { rto_max, rpo_max, failed_requests_max, p99_limit } = file.objectives;
    let rto_max = rto_max.map(|span| span.0);
    let rpo_max = rpo_max.map(|span| span.0);
    let name = file.name.unwrap_or_else(|| default_name.to_owned());
    ensure!(!is_reserved_name(&name), "the name {name} is reserved; set another `name`");
    Ok(Scenario {
        name,
        fault: labels.join(", "),
        description: file.description,
        variants: vec![steps],
        load: file.load,
        latency_limit: p99_limit.map(|span| span.0),
        objectives: Objectives { rto_max, rpo_max, failed_requests_max, ..Objectives::default() },
        ..Scenario::default()
    })
}

impl FileStep {
    /// Validates the step. Each key is removed when it is used, so any remaining key does not apply and is an error.
    fn into_step(mut self) -> anyhow::Result<Step> {
        let (action, what) = match (self.fault.take(), self.action) {
            (Some(fault), None) => (self.take_fault(&fault)?, format!("the fault {fault}")),
            (None, Some(action)) => (self.take_action(action)?, "this action".to_owned()),
            _ => bail!("give either `fault` or `action`"),
        };
        let remaining = [
            ("for", self.duration.is_some()),
            ("zone", self.zone.is_some()),
            ("node", self.node.is_some()),
            ("traffic", self.traffic.is_some()),
            ("delay", self.delay.is_some()),
            ("peer_region", self.peer_region.is_some()),
            ("bytes_per_s", self.bytes_per_s.is_some()),
            ("hang", self.hang.is_some()),
            ("offset", self.offset.is_some()),
            ("tables", self.tables.is_some()),
            ("anywhere", self.anywhere.is_some()),
            ("percent", self.percent.is_some()),
        ];
        if let Some((key, _)) = remaining.iter().find(|(_, is_set)| *is_set) {
            bail!("`{key}` does not apply to {what}; remove it");
        }
        let at = self.at.map_or(Duration::ZERO, |span| span.0);
        ensure!(at <= DURATION_MAX, "`at` must be at most 12h");
        Ok(Step { at, action, region: self.region })
    }

    fn take_action(&mut self, action: FileAction) -> anyhow::Result<Action> {
        Ok(match action {
            FileAction::Evacuate => Action::Operate(Operation::Evacuate),
            FileAction::Fail => Action::Operate(Operation::Fail),
            FileAction::Failback => Action::Operate(Operation::Failback),
            FileAction::MoveTable => {
                let anywhere = self.anywhere.take().unwrap_or(false);
                ensure!(
                    !anywhere || self.region.is_none(),
                    "give `region` or `anywhere`, not both"
                );
                Action::Route(if anywhere { Routing::Anywhere } else { Routing::Move })
            }
            FileAction::ShareReads => {
                let percent =
                    self.percent.take().context("give the share of reads, such as percent = 25")?;
                let percent = u8::try_from(percent).ok().filter(|percent| *percent <= 100);
                let percent = percent.context("`percent` must be between 0 and 100")?;
                Action::Route(Routing::ShareReads { percent })
            }
        })
    }

    fn take_fault(&mut self, name: &str) -> anyhow::Result<Action> {
        let kind = self.take_kind(name)?;
        let Span(duration) =
            self.duration.take().context("a fault needs a duration, such as for = \"30s\"")?;
        ensure!(
            (DURATION_MIN..=DURATION_MAX).contains(&duration),
            "`for` must be between 3s and 12h"
        );
        let scope = match kind {
            FaultKind::PauseReplication { .. }
            | FaultKind::Cut { .. }
            | FaultKind::Bandwidth { .. } => Scope::Region,
            _ => self.take_scope()?,
        };
        Ok(Action::Fault { disruption: Disruption::Admin(kind), scope, duration: Some(duration) })
    }

    fn take_kind(&mut self, name: &str) -> anyhow::Result<FaultKind> {
        Ok(match name {
            "crash" => FaultKind::Crash,
            "blackhole" => FaultKind::Blackhole,
            "full-disk" => FaultKind::FullDisk,
            "isolate" => FaultKind::Isolate { traffic: self.traffic.take().unwrap_or_default() },
            "cut" => FaultKind::Cut { peer_region: self.take_peer_region() },
            "bandwidth" => FaultKind::Bandwidth {
                peer_region: self.take_peer_region(),
                bytes_per_s: self
                    .bytes_per_s
                    .take()
                    .context("give the limit, such as bytes_per_s = 1_000_000")?,
            },
            "pause-replication" => {
                FaultKind::PauseReplication { tables: self.tables.take().unwrap_or_default() }
            }
            "delay" => {
                let Span(delay) = self
                    .delay
                    .take()
                    .context("give the added round trip, such as delay = \"200ms\"")?;
                FaultKind::Delay { delay_ms: u64::try_from(delay.as_millis())? }
            }
            "slow-disk" => match (self.delay.take(), self.hang.take().unwrap_or(false)) {
                (Some(Span(delay)), false) => {
                    FaultKind::SlowDisk { delay_ms: u64::try_from(delay.as_millis())?, hang: false }
                }
                (None, true) => FaultKind::SlowDisk { delay_ms: 0, hang: true },
                _ => bail!(
                    "give either the time added to each sync, such as delay = \"400ms\", or hang = true"
                ),
            },
            "clock" => {
                let offset = self
                    .offset
                    .take()
                    .context("give the clock's offset, such as offset = \"-5m\"")?;
                let size = parse_duration(offset.strip_prefix(['+', '-']).unwrap_or(&offset));
                let ms = i64::try_from(
                    size.map_err(|reason| anyhow!("`offset`: {reason}"))?.as_millis(),
                )?;
                FaultKind::Clock { offset_ms: if offset.starts_with('-') { -ms } else { ms } }
            }
            _ => bail!(
                "unknown fault {name}; use crash, blackhole, isolate, delay, cut, bandwidth, pause-replication, clock, slow-disk or full-disk"
            ),
        })
    }

    fn take_peer_region(&mut self) -> String {
        self.peer_region.take().unwrap_or_else(|| OTHER_REGION.to_owned())
    }

    fn take_scope(&mut self) -> anyhow::Result<Scope> {
        Ok(match (self.zone.take(), self.node.take()) {
            (None, None) => Scope::Region,
            (Some(zone), None) if zone == ANY => Scope::AnyZone,
            (Some(zone), None) => Scope::Zone(zone),
            (None, Some(node)) if node.as_str() == Some(ANY) => Scope::AnyNode,
            (None, Some(node)) => {
                let id = node.as_integer().and_then(|id| u64::try_from(id).ok());
                Scope::Node(id.context("`node` must be a node id, or \"any\"")?)
            }
            (Some(_), Some(_)) => bail!("give `zone` or `node`, not both"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shipped_scenario_is_valid_and_states_objectives() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/drills");
        let files: Vec<_> =
            std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
        assert!(files.len() >= 19, "{files:?}");
        for file in files {
            let scenario = read(&file).unwrap();
            assert!(
                scenario.objectives.rto_max.is_some() && !scenario.description.is_empty(),
                "{file:?}"
            );
        }
    }

    #[test]
    fn steps_are_ordered_by_time_in_a_file_saved_on_windows() {
        let text = "\u{feff}[[step]]\r\nat = \"9s\"\r\naction = \"fail\"\r\n\
                    [[step]]\r\nfault = \"clock\"\r\noffset = \"-5m\"\r\nnode = 2\r\nfor = \"20s\"\r\n";
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("mine.toml");
        std::fs::write(&file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>())
            .unwrap();
        let scenario = read(&file).unwrap();
        let disruption = Disruption::Admin(FaultKind::Clock { offset_ms: -300_000 });
        let fault = Action::Fault {
            disruption,
            scope: Scope::Node(2),
            duration: Some(Duration::from_secs(20)),
        };
        let actions: Vec<&Action> = scenario.steps().map(|step| &step.action).collect();
        assert_eq!(actions, [&fault, &Action::Operate(Operation::Fail)]);
        assert_eq!(scenario.name, "mine");
    }

    #[test]
    fn a_scenario_is_read_or_refused_however_it_was_saved() {
        use meridian_client::operator_file::saved_forms;
        let text = "description = 'Zürich'\n[[step]]\nat = '9s'\naction = 'fail'\n";
        let expected = format!("{:?}", parse(text, "mine").unwrap());
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("mine.toml");
        for bytes in saved_forms::accepted(text) {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(format!("{:?}", read(&file).unwrap()), expected);
        }
        for (bytes, cause) in saved_forms::refused(text) {
            std::fs::write(&file, bytes).unwrap();
            let error = format!("{:#}", read(&file).unwrap_err());
            assert!(error.contains("mine.toml") && error.contains(cause), "{error}");
        }
    }

    #[test]
    fn table_steps_are_parsed() {
        for (step, routing, label) in [
            ("action = 'move-table'\nregion = 'a'", Routing::Move, "table move"),
            ("action = 'move-table'\nanywhere = false", Routing::Move, "table move"),
            ("action = 'move-table'\nanywhere = true", Routing::Anywhere, "table move"),
            (
                "action = 'share-reads'\npercent = 100",
                Routing::ShareReads { percent: 100 },
                "read share",
            ),
            (
                "action = 'share-reads'\npercent = 0",
                Routing::ShareReads { percent: 0 },
                "read share",
            ),
        ] {
            let scenario = parse(&format!("[[step]]\n{step}"), "x").unwrap();
            assert_eq!(scenario.variants[0][0].action, Action::Route(routing), "{step}");
            assert_eq!(scenario.fault, label);
        }
    }

    #[test]
    fn the_name_of_another_kind_of_report_is_refused() {
        for name in ["growth", "restore", "monitor"] {
            let error = parse("[[step]]\naction = 'fail'", name).unwrap_err().to_string();
            assert!(error.contains("is reserved"), "{name}: {error}");
            assert!(parse("name = 'mine'\n[[step]]\naction = 'fail'", name).is_ok(), "{name}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (step, expected) in [
            ("fault = 'crash'", "step 1: a fault needs a duration"),
            ("fault = 'crash'\nfor = '1s'", "between 3s and 12h"),
            ("fault = 'crash'\nfor = '30'", "write 60ms, 5s"),
            ("fault = 'crash'\nfor = '9s'\nnodes = 2", "unknown field `nodes`"),
            ("fault = 'crash'\nfor = '9s'\nnode = 'two'", "must be a node id"),
            (
                "fault = 'crash'\nfor = '9s'\ndelay = '1s'",
                "`delay` does not apply to the fault crash",
            ),
            ("fault = 'pause-replication'\nfor = '9s'\nnode = 1", "`node` does not apply"),
            ("fault = 'slow-disk'\nfor = '9s'", "or hang = true"),
            ("fault = 'slow-disk'\nfor = '9s'\nhang = true\ndelay = '1s'", "give either"),
            ("fault = 'crash'\nfor = '9s'\nhang = true", "`hang` does not apply"),
            ("fault = 'cut'\nfor = '9s'\nzone = 'a'", "`zone` does not apply"),
            ("fault = 'cut'\nfor = '9s'\nbytes_per_s = 10_000", "`bytes_per_s` does not apply"),
            ("fault = 'isolate'\nfor = '9s'\npeer_region = 'a'", "`peer_region` does not apply"),
            ("fault = 'bandwidth'\nfor = '9s'", "such as bytes_per_s"),
            ("fault = 'kill'\nfor = '9s'", "unknown fault kill"),
            ("action = 'evacuate'\nzone = 'a'", "`zone` does not apply to this action"),
            ("action = 'evacuate'\nanywhere = true", "`anywhere` does not apply"),
            ("action = 'move-table'\npercent = 5", "`percent` does not apply"),
            ("action = 'move-table'\ntables = ['music']", "`tables` does not apply"),
            ("action = 'move-table'\nanywhere = true\nregion = 'a'", "not both"),
            ("action = 'share-reads'", "such as percent = 25"),
            ("action = 'share-reads'\npercent = 101", "between 0 and 100"),
            ("action = 'share-reads'\npercent = -1", "between 0 and 100"),
            ("action = 'fail'\n[load]\nupdate_rate = -1", "[load]: `update_rate`"),
            ("action = 'fail'\nworkload = 'true'", "unknown field `workload`"),
            ("action = 'fail'\n[load]\nworkload = 'true'", "unknown field `workload`"),
            ("action = 'fail'\n[objectives]\nworkload = 'true'", "unknown field `workload`"),
            ("at = '1s'", "either `fault` or `action`"),
            ("action = 'fail'\n[load]\nclients = 0", "[load]: `clients`"),
            ("action = 'fail'\n[load]\nitem_bytes = 1_000_000", "[load]: `item_bytes`"),
        ] {
            let error = format!("{:#}", parse(&format!("[[step]]\n{step}"), "x").unwrap_err());
            assert!(error.contains(expected), "{step}: {error}");
        }
    }

    #[test]
    fn an_oversized_scenario_gets_a_short_error() {
        let error = |text: &str| format!("{:#}", parse(text, "x").unwrap_err());
        let steps = "[[step]]\naction = 'fail'\n".repeat(STEPS_MAX + 1);
        assert_eq!(error(&steps), "it has more than 1000 steps");
        assert!(error(&"x".repeat(100_000)).len() < 1000);
    }
}
