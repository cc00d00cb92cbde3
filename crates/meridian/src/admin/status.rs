//! `admin status`: a health summary, followed by lists of the cluster's contents.
//!
//! Tested below, with injected faults by `tests/faults.rs`, and with routers by `tests/operations/cluster/test_status.py`.

mod views;
pub(super) mod watch;

use super::ask::Cluster;
use super::faults::{self, Survey};
use super::show;
use crate::cli::Shell;
use crate::output;
use meridian_drill::health::{
    Evidence, Finding, Report, Runbook, degradation, list, problems, replicas, replication, routers,
};
use serde_json::{Map, Value, json};
use views::Views;

/// `--check`, and whether it is `--strict`.
#[derive(Clone, Copy)]
pub(super) struct Check {
    pub is_strict: bool,
}

impl Check {
    fn passes(self, status: &Status) -> bool {
        let is_clear = |name| list(&status.summary, name).is_empty();
        is_clear("problems") && (!self.is_strict || is_clear("concerns"))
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
    summary: Value,
}

impl Status {
    /// Fails if no node responds.
    pub(super) async fn collect(cluster: &Cluster) -> anyhow::Result<Status> {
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
                (answer, evidence)
            }
            // Crashed nodes report their faults and nothing else.
            Err(error) if !active.is_empty() => {
                let what = format!("no node reports the cluster's status: {error}");
                report.problem(
                    Runbook::Drills,
                    what,
                    "to end all faults: meridian admin fault stop",
                );
                (json!({}), Evidence::default())
            }
            Err(error) => return Err(error),
        };
        let responses =
            routers.iter().filter_map(|(url, it)| Some((url.as_str(), it.as_ref().ok()?)));
        routers::find_splits(responses, &mut report);
        let routers =
            routers.iter().map(|(url, status)| routers::row(url, status, &answer, &mut report));
        let routers = routers.collect();
        Ok(Status { survey, summary: summarised(answer, &evidence, report, routers) })
    }

    pub(super) fn json(&self) -> Value {
        let mut whole = Map::new();
        whole.insert(
            "faults".to_owned(),
            self.survey.faults().iter().map(faults::to_json).collect(),
        );
        whole.insert("faults_unknown".to_owned(), json!(self.survey.unreached_json()));
        whole.extend(self.summary.as_object().cloned().unwrap_or_default());
        Value::Object(whole)
    }

    pub(super) fn text(&self) -> String {
        let active = self.survey.faults().iter().map(faults::to_row).collect();
        let tables = [("faults", active), ("faults_unknown", self.survey.unreached_json())];
        let tables = tables.into_iter().filter(|(_, rows)| !rows.is_empty());
        let tables = tables.map(|(name, rows)| show::text(&json!({name: rows})) + "\n\n");
        tables.chain([show::text(&shortened(self.summary.clone()))]).collect()
    }
}

/// Puts the findings before the merged status. `report` has those that the status alone does not show.
fn summarised(
    mut answer: Value,
    evidence: &Evidence,
    mut report: Report,
    routers: Vec<Value>,
) -> Value {
    replicas::annotate(&mut answer);
    problems::find(&answer, evidence, &mut report);
    degradation::find(&answer, &mut report);
    replicas::find(&answer, &mut report);
    let lines = |findings: &[Finding]| findings.iter().map(Finding::to_string).collect();
    let mut whole = Map::new();
    whole.insert("healthy".to_owned(), json!(report.problems.is_empty()));
    whole.insert("problems".to_owned(), lines(&report.problems));
    whole.insert("concerns".to_owned(), lines(&report.concerns));
    whole.insert("warnings".to_owned(), lines(&report.warnings));
    whole.insert("routers".to_owned(), json!(routers));
    let strong = replicas::strong_tables(list(&answer, "partitions"));
    if let Value::Object(fields) = answer {
        whole.extend(fields);
    }
    if !strong.is_empty() {
        whole.insert("strong_tables".to_owned(), strong.into());
    }
    Value::Object(whole)
}

/// The same for people: tables without their partitions, which may be thousands.
fn shortened(mut answer: Value) -> Value {
    let Value::Object(fields) = &mut answer else { return answer };
    if fields.get("ready") == Some(&Value::Null) {
        fields.insert("ready".to_owned(), json!("yes"));
    }
    for (name, column) in
        [("problems", "problem"), ("concerns", "concern"), ("warnings", "warning")]
    {
        if let Some(Value::Array(lines)) = fields.get_mut(name) {
            *lines = std::mem::take(lines).into_iter().map(|line| json!({column: line})).collect();
        }
    }
    let partitions = match fields.remove("partitions") {
        Some(Value::Array(partitions)) => partitions,
        _ => Vec::new(),
    };
    fields.remove("unrouted_partitions");
    if let Some(Value::Array(health)) = fields.remove("health") {
        add_health(fields, &health);
    }
    if let Some(Value::Array(nodes)) = fields.get_mut("nodes") {
        for node in nodes {
            let id = node["id"].clone();
            let held = || partitions.iter().filter(|one| list(one, "replicas").contains(&id));
            let led = || held().filter(|one| one["leader"] == id);
            (node["replicas"], node["leads"]) = (json!(held().count()), json!(led().count()));
            node["bytes"] = json!(replicas::total(held(), "bytes"));
            node["requests_per_s"] = json!(replicas::total(led(), "requests_per_s"));
        }
    }
    fields.insert("tables".to_owned(), replicas::tables(&partitions).into());
    let moves = replicas::moves(&partitions);
    if !moves.is_empty() {
        fields.insert("moves".to_owned(), moves.into());
    }
    answer
}

/// Adds the column `condition` to the regions and `verdict` to the nodes.
fn add_health(fields: &mut Map<String, Value>, health: &[Value]) {
    for region in fields.get_mut("regions").and_then(Value::as_array_mut).into_iter().flatten() {
        let found = health.iter().find(|one| one["region"] == region["name"]);
        region["condition"] = json!(found.map(|one| &one["condition"]));
    }
    for node in fields.get_mut("nodes").and_then(Value::as_array_mut).into_iter().flatten() {
        let mut reports = health.iter().flat_map(|region| list(region, "nodes"));
        let found = reports.find(|one| one["node"] == node["id"]);
        node["verdict"] = json!(found.map(|one| &one["verdict"]));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_wrong_comes_first() {
        let answer = |alive: bool, leader: Value| {
            json!({
                "ready": null, "node": 1,
                "groups": [{"group": "region", "region": "eu", "leader": 1}],
                "regions": [{"name": "eu", "state": "Active"}],
                "nodes": [
                    {"id": 1, "region": "eu", "state": "Active", "alive": true},
                    {"id": 2, "region": "eu", "state": "Active", "alive": alive},
                    {"id": 3, "region": "eu", "state": "Removed", "alive": false},
                ],
                "partitions": [{"table": "t", "region": "eu", "leader": leader, "replicas": [1, 2], "bytes": 70}],
                "identities": [{
                    "region": "eu", "node": 1, "age_ms": if alive { 9_000 } else { 61_000 },
                    "problem": if alive { Value::Null } else { json!("why") },
                }],
            })
        };
        let evidence = Evidence::default();
        let well = summarised(answer(true, json!(1)), &evidence, Report::default(), Vec::new());
        assert_eq!((&well["healthy"], &well["problems"]), (&json!(true), &json!([])));
        let mut report = Report::default();
        problems::silent_region("us", &evidence, &mut report);
        let ill = summarised(answer(false, Value::Null), &evidence, report, Vec::new());
        let expected = [
            "no node of region us answers",
            "node 2 of eu does not answer",
            "node 1 cannot use the access keys of the cluster: why",
            "region eu decides by identities of 61 s ago",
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
        let short = shortened(ill);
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
