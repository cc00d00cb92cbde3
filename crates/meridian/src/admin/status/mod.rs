//! `admin status`: a health summary, followed by lists of the cluster's contents.
//!
//! Tested below, with injected faults by `tests/faults.rs`, and with routers by `tests/operations/cluster/test_status.py`.

mod nodes;
mod views;
pub(super) mod watch;

use super::ask::Cluster;
use super::faults::{self, Survey};
use super::show;
use crate::output;
use meridian_admin::Body;
use meridian_admin::health::routers::{RouterCheck, RouterRow};
use meridian_admin::health::summary::{ClusterSummary, SummaryInputs, summarize};
use meridian_admin::health::{
    Finding, NextStep, Observations, Report, Runbook, assessments, format_table_names, judge,
    outage, problems, replicas,
};
use meridian_admin::types::{ClusterStatus, Region, TableAssessment};
use meridian_drill::GlobalOptions;
use serde_json::{Map, Value, json};
use views::Views;

/// `--check`, and whether it is `--strict`.
#[derive(Clone, Copy)]
pub struct Check {
    pub is_strict: bool,
}

impl Check {
    fn passes(self, status: &Status) -> bool {
        let report = &status.summary.report;
        if self.is_strict { report.passes_strictly() } else { report.passes() }
    }

    /// Fails unless the status passes.
    pub fn enforce(self, status: &Status) -> anyhow::Result<()> {
        anyhow::ensure!(self.passes(status), self.failure());
        Ok(())
    }

    fn failure(self) -> &'static str {
        if self.is_strict {
            "the cluster has problems or concerns"
        } else {
            "the cluster is not healthy"
        }
    }
}

pub(super) async fn run(
    cluster: &Cluster,
    check: Option<Check>,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let status = Status::collect(cluster).await?;
    output::print_result(globals.output, &status.json(), |_| status.text());
    check.map_or(Ok(()), |check| check.enforce(&status))
}

/// The state of the cluster at one moment.
pub struct Status {
    survey: Survey,
    summary: Summary,
}

impl Status {
    /// Fails if no node responds.
    pub async fn collect(cluster: &Cluster) -> anyhow::Result<Status> {
        Status::collect_with(cluster, Ok).await
    }

    /// Passes the nodes' status through `edit` before the findings, which quote it, are derived.
    pub(super) async fn collect_with(
        cluster: &Cluster,
        edit: fn(ClusterStatus) -> anyhow::Result<ClusterStatus>,
    ) -> anyhow::Result<Status> {
        let (views, mut survey, routers, mut nodes, assessed) = tokio::join!(
            Views::collect(cluster),
            Survey::for_status(cluster),
            cluster.router_checks(),
            nodes::query(cluster),
            cluster.assess_tables()
        );
        let rows = routers.iter().map(RouterCheck::row).collect();
        let views = match views {
            Ok(views) => views,
            // Crashed nodes report their faults and nothing else.
            Err(error) if !survey.faults().is_empty() => {
                let report = report_of_crashed_nodes(&survey, &error);
                let summary = Summary { report, routers: rows, ..Summary::default() };
                return Ok(Status { survey, summary });
            }
            Err(error) => return Err(error),
        };
        let mut status = edit(views.status)?;
        for router in routers.iter().filter_map(|check| check.status.as_ref().ok()) {
            outage::add_regional_tables(&mut status, router);
        }
        nodes::complete(cluster, &status, &mut survey, &mut nodes).await;
        let regions = status.regions.iter().map(|region| region.name.clone());
        let skipped_regions = regions.filter(|name| !cluster.includes(name)).collect();
        let assessment_error = assessed.as_ref().err().map(|error| format!("{error:#}"));
        let assessments = assessed.unwrap_or_default();
        let observed = Observations {
            status,
            evidence: views.evidence,
            silent_regions: views.silent,
            skipped_regions,
            lags: views.lags,
            regions_without_lag: views.without_lag,
            nodes,
            routers,
            faults: survey.faults().into_iter().map(|found| found.0).collect(),
            assessments: &assessments,
            assessment_error: assessment_error.clone(),
        };
        let report = judge(&observed, Report::default());
        let status = Some(observed.status);
        let summary = Summary { status, report, routers: rows, assessments, assessment_error };
        Ok(Status { survey, summary })
    }

    /// `records` are the regions of `/admin/regions`.
    pub fn summarize(&self, records: &[Region], is_playground: bool) -> ClusterSummary {
        let Summary { status, report, routers, assessments, assessment_error } = &self.summary;
        let traffic_to = Vec::from_iter(routers.iter().filter_map(|it| it.traffic_to.clone()));
        summarize(&SummaryInputs {
            status: status.as_ref().unwrap_or(&ClusterStatus::default()),
            report,
            assessments: assessment_error.is_none().then_some(assessments.as_slice()),
            records,
            traffic_to: &traffic_to,
            is_playground,
            now_ms: meridian_client::now_ms(),
        })
    }

    pub fn json(&self) -> Value {
        let mut object = Map::new();
        object.insert(
            "faults".to_owned(),
            self.survey
                .faults()
                .iter()
                .map(|(fault, nodes)| faults::to_json(fault, nodes))
                .collect(),
        );
        object.insert("faults_unknown".to_owned(), json!(self.survey.unreached_json()));
        object.extend(self.summary.fields());
        Value::Object(object)
    }

    pub fn text(&self) -> String {
        let active: Vec<Value> = self
            .survey
            .faults()
            .iter()
            .map(|(fault, nodes)| faults::to_row(fault, nodes))
            .collect();
        let mut blocks = self.summary.finding_blocks();
        let lists = [
            ("table conditions", self.summary.condition_rows()),
            ("faults", active),
            ("faults_unknown", self.survey.unreached_json()),
        ];
        for (name, rows) in lists {
            if !rows.is_empty() {
                blocks.push(show::text(&json!({name: rows})));
            }
        }
        blocks.push(show::text(&self.summary.abridged_fields()));
        blocks.join("\n\n")
    }
}

fn report_of_crashed_nodes(survey: &Survey, error: &anyhow::Error) -> Report {
    let mut report = Report::default();
    for (fault, _) in survey.faults() {
        problems::report_injected_fault(&fault, &mut report);
    }
    report.problem(
        Runbook::Drills,
        format!("no node reports the cluster's status: {error}"),
        NextStep::admin("to end all faults", "fault stop"),
    );
    report
}

/// The merged status, and the findings about it.
#[derive(Default)]
struct Summary {
    /// None if the nodes report only their faults.
    status: Option<ClusterStatus>,
    report: Report,
    routers: Vec<RouterRow>,
    assessments: Vec<TableAssessment>,
    assessment_error: Option<String>,
}

impl Summary {
    /// One block of text for each finding.
    fn finding_blocks(&self) -> Vec<String> {
        let Report { problems, concerns, warnings } = &self.report;
        let mut blocks = Vec::new();
        for (kind, findings) in
            [("problem", problems), ("concern", concerns), ("warning", warnings)]
        {
            for finding in findings {
                let mut lines = vec![format!("{kind}: {}", finding.what)];
                lines.extend(finding.details.iter().map(|detail| format!("  - {detail}")));
                lines.push(format!("  next: {}", finding.next));
                blocks.push(lines.join("\n"));
            }
        }
        blocks
    }

    fn condition_rows(&self) -> Vec<Value> {
        let groups = assessments::groups(&self.assessments);
        let rows = groups.iter().map(|group| {
            json!({
                "condition": group.first.condition,
                "regions": assessments::regions(group.first),
                "served_in": group.first.served_in,
                "of": format_table_names(&group.tables),
            })
        });
        rows.collect()
    }

    /// The output for scripts. The findings come first.
    fn fields(&self) -> Map<String, Value> {
        let lines = |findings: &[Finding]| findings.iter().map(Finding::to_string).collect();
        let mut object = Map::new();
        object.insert("healthy".to_owned(), json!(self.report.problems.is_empty()));
        object.insert("problems".to_owned(), lines(&self.report.problems));
        object.insert("concerns".to_owned(), lines(&self.report.concerns));
        object.insert("warnings".to_owned(), lines(&self.report.warnings));
        object.insert("routers".to_owned(), json!(self.routers));
        let Some(status) = &self.status else { return object };
        object.insert("assessments".to_owned(), json!(self.assessments));
        object.insert("assessment_error".to_owned(), json!(self.assessment_error));
        let mut json = status.to_json();
        for (row, partition) in show::rows(&mut json, "partitions").zip(&status.partitions) {
            row["live_replicas"] = replicas::live_replicas(partition, status).into();
            row["shares_a_zone"] = replicas::shares_a_zone(partition, status).into();
        }
        if let Value::Object(fields) = json {
            object.extend(fields);
        }
        let strong = replicas::strong_tables(&status.partitions);
        if !strong.is_empty() {
            object.insert("strong_tables".to_owned(), json!(strong));
        }
        object
    }

    /// The output for people. It lists tables instead of partitions, of which there may be thousands.
    fn abridged_fields(&self) -> Value {
        let mut fields = self.fields();
        for name in [
            "partitions",
            "unrouted_partitions",
            "health",
            "archive_failures",
            "disk_findings",
            "task_findings",
            "exhausted_listeners",
            "backup_plans",
        ] {
            fields.remove(name);
        }
        // The concerns summarize the stopped plans, and one cell could name thousands of tables.
        fields.remove("stopped_plans");
        // These have blocks of their own. `ready` describes only the node that responded, and is a problem if it is set.
        for name in ["problems", "concerns", "warnings", "assessments", "assessment_error", "ready"]
        {
            fields.remove(name);
        }
        let mut output = Value::Object(fields);
        // The concerns already have the errors, which are too long for a column.
        for list in ["backups", "triggers"] {
            for row in show::rows(&mut output, list).filter_map(Value::as_object_mut) {
                row.retain(|column, _| !column.ends_with("error"));
            }
        }
        output["tables"] = json!(self.status.as_ref().map(replicas::tables).unwrap_or_default());
        let Some(status) = &self.status else { return output };
        add_health(&mut output, status);
        for (row, region) in show::rows(&mut output, "regions").zip(&status.regions) {
            let mut silent = self.report.problems.iter().filter_map(Finding::silent_region);
            if silent.any(|name| name == region.name) && !status.has_live_node(&region.name) {
                row["state"] = format!("Down (recorded as {})", region.state).into();
                row["condition"] = Value::Null;
            }
        }
        add_load(&mut output, status);
        let moves = replicas::moves(&status.partitions);
        if !moves.is_empty() {
            output["moves"] = json!(moves);
        }
        output
    }
}

/// Adds the column `condition` to the regions and `verdict` to the nodes.
fn add_health(output: &mut Value, status: &ClusterStatus) {
    let health = &status.health;
    for (row, region) in show::rows(output, "regions").zip(&status.regions) {
        let found = health.iter().find(|it| it.region == region.name);
        row["condition"] = found.map(|it| it.condition.as_str()).into();
    }
    for (row, node) in show::rows(output, "nodes").zip(&status.nodes) {
        let found = health.iter().flat_map(|region| &region.nodes).find(|it| it.node == node.id);
        row["verdict"] = found.map(|it| it.verdict.as_str()).into();
    }
}

/// Adds columns for each node's replicas, leaderships, bytes and request rate.
fn add_load(output: &mut Value, status: &ClusterStatus) {
    let partitions = || status.partitions.iter().map(|it| &it.info);
    for (row, node) in show::rows(output, "nodes").zip(&status.nodes) {
        let hosted_partitions = || partitions().filter(|it| it.replicas.contains(&node.id));
        let led = || hosted_partitions().filter(|it| it.leader == Some(node.id));
        row["replicas"] = hosted_partitions().count().into();
        row["leads"] = led().count().into();
        row["bytes"] = replicas::total(hosted_partitions().map(|it| it.bytes)).into();
        row["requests_per_s"] = replicas::total(led().map(|it| it.requests_per_s)).into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::{
        IdentitiesStatus, NodeState, NodeStatus, Partition, PartitionStatus,
    };
    use meridian_client::json::list;

    #[test]
    fn what_is_wrong_comes_first() {
        let answer = |alive: bool, leader| {
            let node = |id, state, alive| NodeStatus {
                id,
                region: "eu".into(),
                state,
                alive,
                ..Default::default()
            };
            let info = Partition {
                region: "eu".into(),
                leader,
                replicas: vec![1, 2],
                bytes: Some(70),
                ..Default::default()
            };
            Some(ClusterStatus {
                nodes: vec![
                    node(1, NodeState::Active, true),
                    node(2, NodeState::Active, alive),
                    node(3, NodeState::Removed, false),
                ],
                partitions: vec![PartitionStatus {
                    info,
                    table: Some("t".into()),
                    has_majority: true,
                    ..Default::default()
                }],
                identities: vec![IdentitiesStatus {
                    accepts_replays: false,
                    region: "eu".into(),
                    node: 1,
                    age_ms: Some(if alive { 9_000 } else { 61_000 }),
                    problem: (!alive).then(|| "why".into()),
                }],
                ..Default::default()
            })
        };
        let summarize = |status: Option<ClusterStatus>, silent_regions: Vec<String>| {
            let observed = Observations {
                status: status.clone().unwrap(),
                silent_regions,
                ..Observations::default()
            };
            Summary { status, report: judge(&observed, Report::default()), ..Summary::default() }
        };
        let well = summarize(answer(true, Some(1)), Vec::new()).fields();
        assert_eq!((&well["healthy"], &well["problems"]), (&json!(true), &json!([])));
        let summary = summarize(answer(false, None), vec!["us".to_owned()]);
        assert!(summary.finding_blocks()[0].starts_with("problem: no node of region us responds"));
        let ill = Value::Object(summary.fields());
        let expected = [
            "no node of region us responds",
            "node 2 of eu does not answer",
            "node 1 cannot use the access keys of the cluster: why",
            "region eu authorizes requests with identities that are 61 s old",
            "1 of 1 partitions have no leader, in eu (table t)",
        ];
        let lines = list(&ill, "problems").iter().map(|line| line.as_str().unwrap());
        let (problems, next): (Vec<_>, Vec<_>) =
            lines.map(|line| line.split_once("; ").unwrap()).unzip();
        assert!(
            next.iter().all(|next| next.contains(": meridian ") || next.contains(": systemctl ")),
            "{next:?}"
        );
        let effect = "1 partitions in eu (table t) have fewer than 2 live replicas";
        assert!(next[1].starts_with(effect) && next[1].ends_with("node add ID"), "{next:?}");
        assert_eq!((&ill["healthy"], &problems[..]), (&json!(false), &expected[..]));
        let short = summary.abridged_fields();
        assert_eq!(short.get("ready"), None);
        assert_eq!(
            (&short["nodes"][0]["replicas"], &short["nodes"][0]["leads"]),
            (&json!(1), &json!(0))
        );
        assert_eq!((&short["nodes"][1]["bytes"], short.get("moves")), (&json!(70), None));
        let table = json!([{
            "region": "eu", "table": "t", "partitions": 1, "without_leader": 1, "fewest_replicas": 1,
            "sharing_a_zone": 1, "bytes": 70, "splitting": 0,
        }]);
        assert_eq!((&short["tables"], short.get("partitions")), (&table, None));
    }
}
