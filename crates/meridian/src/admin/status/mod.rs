//! `admin status`: a health summary, followed by lists of the cluster's contents.
//!
//! Tested below, with injected faults by `tests/faults.rs`, and with routers by `tests/operations/cluster/test_status.py`.

mod views;
pub(super) mod watch;

use super::ask::Cluster;
use super::faults::{self, Survey};
use super::show;
use crate::output;
use meridian_admin::Body;
use meridian_admin::health::routers::RouterRow;
use meridian_admin::health::{
    Evidence, Finding, NextStep, Report, Runbook, degradation, outage, problems, replicas,
    replication, routers,
};
use meridian_admin::types::ClusterStatus;
use meridian_drill::Shell;
use serde_json::{Map, Value, json};
use views::Views;

/// `--check`, and whether it is `--strict`.
#[derive(Clone, Copy)]
pub(super) struct Check {
    pub is_strict: bool,
}

impl Check {
    fn passes(self, status: &Status) -> bool {
        let Report { problems, concerns, .. } = &status.summary.report;
        problems.is_empty() && (!self.is_strict || concerns.is_empty())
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
    shell: &Shell,
) -> anyhow::Result<()> {
    let status = Status::collect(cluster).await?;
    output::result(shell.output, &status.json(), |_| status.text());
    match check {
        Some(check) if !check.passes(&status) => anyhow::bail!(check.failure()),
        Some(_) | None => Ok(()),
    }
}

/// The state of the cluster at one moment.
pub(super) struct Status {
    survey: Survey,
    summary: Summary,
}

impl Status {
    /// Fails if no node responds.
    pub(super) async fn collect(cluster: &Cluster) -> anyhow::Result<Status> {
        Status::collect_with(cluster, Ok).await
    }

    /// Passes the nodes' status through `edit` before the findings, which quote it, are derived.
    pub(super) async fn collect_with(
        cluster: &Cluster,
        edit: fn(ClusterStatus) -> anyhow::Result<ClusterStatus>,
    ) -> anyhow::Result<Status> {
        let (views, survey, routers, unready) = tokio::join!(
            Views::collect(cluster),
            Survey::for_status(cluster),
            cluster.router_statuses(),
            cluster.unready_nodes()
        );
        let active = survey.faults();
        let mut report = Report::default();
        active.iter().for_each(|(fault, _)| problems::injected_fault(fault, &mut report));
        let (answer, evidence) = match views {
            Ok(Views { status: answer, silent, without_lag, lags, evidence }) => {
                let mut answer = edit(answer)?;
                for router in routers.iter().filter_map(|(_, status)| status.as_ref().ok()) {
                    outage::add_regional_tables(&mut answer, router);
                }
                silent
                    .iter()
                    .for_each(|region| problems::silent_region(region, &evidence, &mut report));
                replication::find(&answer, &lags, &evidence, &mut report);
                without_lag.iter().for_each(|region| replication::unchecked(region, &mut report));
                let is_wanted = |region: &str| {
                    cluster.includes(region) && !silent.iter().any(|one| one == region)
                };
                problems::unchecked_regions(&answer, is_wanted, &mut report);
                problems::unready_nodes(&answer, &unready, &mut report);
                (Some(answer), evidence)
            }
            // Crashed nodes report their faults and nothing else.
            Err(error) if !active.is_empty() => {
                let what = format!("no node reports the cluster's status: {error}");
                report.problem(
                    Runbook::Drills,
                    what,
                    NextStep::admin("to end all faults", "fault stop"),
                );
                (None, Evidence::default())
            }
            Err(error) => return Err(error),
        };
        let responses =
            routers.iter().filter_map(|(url, it)| Some((url.as_str(), it.as_ref().ok()?)));
        routers::find_splits(responses, &mut report);
        let unknown = ClusterStatus::default();
        let known = answer.as_ref().unwrap_or(&unknown);
        let routers = routers
            .iter()
            .map(|(url, status)| routers::row(url, status, known, &mut report))
            .collect();
        Ok(Status { survey, summary: Summary::new(answer, &evidence, report, routers) })
    }

    pub(super) fn json(&self) -> Value {
        let mut whole = Map::new();
        whole.insert(
            "faults".to_owned(),
            self.survey.faults().iter().map(faults::to_json).collect(),
        );
        whole.insert("faults_unknown".to_owned(), json!(self.survey.unreached_json()));
        whole.extend(self.summary.fields());
        Value::Object(whole)
    }

    pub(super) fn text(&self) -> String {
        let active = self.survey.faults().iter().map(faults::to_row).collect();
        let tables = [("faults", active), ("faults_unknown", self.survey.unreached_json())];
        let tables = tables.into_iter().filter(|(_, rows)| !rows.is_empty());
        let tables = tables.map(|(name, rows)| show::text(&json!({name: rows})) + "\n\n");
        tables.chain([show::text(&self.summary.shortened())]).collect()
    }
}

/// The merged status, and what is wrong with it.
struct Summary {
    /// None if the nodes report only their faults.
    status: Option<ClusterStatus>,
    report: Report,
    routers: Vec<RouterRow>,
}

impl Summary {
    /// `report` has the findings that the status alone does not show.
    fn new(
        status: Option<ClusterStatus>,
        evidence: &Evidence,
        mut report: Report,
        routers: Vec<RouterRow>,
    ) -> Summary {
        if let Some(status) = &status {
            problems::find(status, evidence, &[], &mut report);
            degradation::find(status, &mut report);
            replicas::find(status, &mut report);
        }
        Summary { status, report, routers }
    }

    /// The output for scripts. The findings come first.
    fn fields(&self) -> Map<String, Value> {
        let lines = |findings: &[Finding]| findings.iter().map(Finding::to_string).collect();
        let mut whole = Map::new();
        whole.insert("healthy".to_owned(), json!(self.report.problems.is_empty()));
        whole.insert("problems".to_owned(), lines(&self.report.problems));
        whole.insert("concerns".to_owned(), lines(&self.report.concerns));
        whole.insert("warnings".to_owned(), lines(&self.report.warnings));
        whole.insert("routers".to_owned(), json!(self.routers));
        let Some(status) = &self.status else { return whole };
        let mut json = status.to_json();
        for (row, partition) in show::rows(&mut json, "partitions").zip(&status.partitions) {
            row["live_replicas"] = replicas::live_replicas(partition, status).into();
            row["shares_a_zone"] = replicas::shares_a_zone(partition, status).into();
        }
        if let Value::Object(fields) = json {
            whole.extend(fields);
        }
        let strong = replicas::strong_tables(&status.partitions);
        if !strong.is_empty() {
            whole.insert("strong_tables".to_owned(), json!(strong));
        }
        whole
    }

    /// The same for people: tables without their partitions, which may be thousands.
    fn shortened(&self) -> Value {
        let mut fields = self.fields();
        for name in
            ["partitions", "unrouted_partitions", "health", "archive_failures", "backup_plans"]
        {
            fields.remove(name);
        }
        // The concerns summarize these. One cell could name thousands of tables.
        fields.remove("stopped_plans");
        let mut output = Value::Object(fields);
        for (name, column) in
            [("problems", "problem"), ("concerns", "concern"), ("warnings", "warning")]
        {
            show::rows(&mut output, name).for_each(|line| *line = json!({column: line}));
        }
        // The concerns already have the errors, which are too long for a column.
        for list in ["backups", "triggers"] {
            for row in show::rows(&mut output, list).filter_map(Value::as_object_mut) {
                row.retain(|column, _| !column.ends_with("error"));
            }
        }
        output["tables"] = json!(self.status.as_ref().map(replicas::tables).unwrap_or_default());
        let Some(status) = &self.status else { return output };
        output["ready"] = status.ready.as_deref().unwrap_or("yes").into();
        add_health(&mut output, status);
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
    let Some(health) = &status.health else { return };
    for (row, region) in show::rows(output, "regions").zip(&status.regions) {
        let found = health.iter().find(|one| one.region == region.name);
        row["condition"] = found.map(|one| one.condition.as_str()).into();
    }
    for (row, node) in show::rows(output, "nodes").zip(&status.nodes) {
        let found = health.iter().flat_map(|region| &region.nodes).find(|one| one.node == node.id);
        row["verdict"] = found.map(|one| one.verdict.as_str()).into();
    }
}

/// Adds the columns with what each node holds and leads.
fn add_load(output: &mut Value, status: &ClusterStatus) {
    let partitions = || status.partitions.iter().map(|one| &one.info);
    for (row, node) in show::rows(output, "nodes").zip(&status.nodes) {
        let held = || partitions().filter(|one| one.replicas.contains(&node.id));
        let led = || held().filter(|one| one.leader == Some(node.id));
        row["replicas"] = held().count().into();
        row["leads"] = led().count().into();
        row["bytes"] = replicas::total(held().map(|one| one.bytes)).into();
        row["requests_per_s"] = replicas::total(led().map(|one| one.requests_per_s)).into();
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
        let evidence = Evidence::default();
        let well =
            Summary::new(answer(true, Some(1)), &evidence, Report::default(), Vec::new()).fields();
        assert_eq!((&well["healthy"], &well["problems"]), (&json!(true), &json!([])));
        let mut report = Report::default();
        problems::silent_region("us", &evidence, &mut report);
        let summary = Summary::new(answer(false, None), &evidence, report, Vec::new());
        let ill = Value::Object(summary.fields());
        let expected = [
            "no node of region us responds",
            "node 2 of eu does not answer",
            "node 1 cannot use the access keys of the cluster: why",
            "region eu authorizes requests with identities that are 61 s old",
            "1 of 1 partitions have no leader, in eu (table t)",
            "1 partitions in eu (table t) have fewer than 2 live replicas",
        ];
        let lines = list(&ill, "problems").iter().map(|line| line.as_str().unwrap());
        let (problems, next): (Vec<_>, Vec<_>) =
            lines.map(|line| line.split_once("; ").unwrap()).unzip();
        assert!(
            next.iter().all(|next| next.contains(": meridian ") || next.contains(": systemctl ")),
            "{next:?}"
        );
        assert!(next[1].ends_with("meridian admin node remove 2"), "{next:?}");
        assert_eq!((&ill["healthy"], &problems[..]), (&json!(false), &expected[..]));
        let short = summary.shortened();
        assert_eq!(short["ready"], "yes");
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
