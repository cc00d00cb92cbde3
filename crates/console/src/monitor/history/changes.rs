//! Finds the events between one snapshot and the next.
//!
//! # Invariants
//!
//! - Missing data is not a change. A source that was not polled or did not respond causes no event for a deleted table
//!   or an ended fault.
//! - A state that exists when the console starts is an event only if it is unusual.
//! - Memory is proportional to the current size of the cluster, regardless of how many subjects have been removed.
//!
//! Tested below.

use super::events::{Change, Kind, Severity};
use crate::monitor::health;
use crate::monitor::snapshot::{Observed, RegionView, Snapshot, TableView};
use meridian_admin::health::{Finding, Report, problems};
use meridian_admin::types::{OperationState, Operations};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

#[derive(Default)]
pub struct Watcher {
    started_ms: u64,
    /// A description of the last state of each subject.
    states: BTreeMap<(Kind, String), String>,
    /// The CPU time of a node, the failovers of a router, or the start of an operation. They show what happened
    /// between two polls that found the same state.
    counters: BTreeMap<(Kind, String), f64>,
    /// The text of each problem, by [`problem_key`].
    problems: BTreeMap<String, String>,
    /// The description of each fault and a node that has it, by its id.
    faults: BTreeMap<String, (String, u64)>,
    regions: BTreeMap<String, Arc<RegionView>>,
    changes: Vec<Change>,
}

impl Watcher {
    pub fn new(time: SystemTime) -> Watcher {
        let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Watcher { started_ms: since_epoch.as_millis() as u64, ..Watcher::default() }
    }

    /// Returns the changes since the previous snapshot, with causes before their effects as far as that is known.
    pub fn observe(&mut self, snapshot: &Snapshot) -> Vec<Change> {
        self.observe_faults(snapshot);
        self.observe_operations(snapshot);
        self.observe_nodes(snapshot);
        self.observe_regions(snapshot);
        self.observe_routers(snapshot);
        self.observe_tables(snapshot);
        self.observe_problems(snapshot);
        std::mem::take(&mut self.changes)
    }

    fn report(&mut self, kind: Kind, subject: &str, text: String, severity: Severity) {
        self.changes.push(Change::new(kind, subject, text, severity));
    }

    /// Stores a state, and returns whether it is an event. A subject's first state is an event only if it is unusual.
    fn has_changed(&mut self, kind: Kind, subject: &str, state: &str, is_usual: bool) -> bool {
        let previous = self.states.insert((kind, subject.to_owned()), state.to_owned());
        previous.map_or(!is_usual, |previous| previous != state)
    }

    /// Stores a counter, and returns its increase.
    fn increase(&mut self, kind: Kind, subject: &str, counter: Option<f64>) -> f64 {
        let Some(counter) = counter else { return 0.0 };
        let previous = self.counters.insert((kind, subject.to_owned()), counter);
        previous.map_or(0.0, |previous| counter - previous)
    }

    /// Forgets and returns the subjects that no longer exist.
    fn forget(&mut self, kind: Kind, exists: impl Fn(&str) -> bool) -> Vec<String> {
        let removed = self.states.keys().filter(|key| key.0 == kind && !exists(&key.1));
        let removed: Vec<(Kind, String)> = removed.cloned().collect();
        for key in &removed {
            self.states.remove(key);
            self.counters.remove(key);
        }
        removed.into_iter().map(|key| key.1).collect()
    }

    fn observe_nodes(&mut self, snapshot: &Snapshot) {
        for (region, node) in snapshot.cluster.nodes() {
            let Some(observed) = snapshot.nodes.get(&node.id) else { continue };
            let (state, reason) = match (observed.current(), observed.error()) {
                (Some(view), _) => match view.unready.as_deref() {
                    Some(reason) => ("is not ready", Some(reason)),
                    None => ("is ready", None),
                },
                (None, Some(error)) => ("is unreachable", Some(error)),
                (None, None) => continue,
            };
            let id = node.id.to_string();
            let cpu_ms = observed.current().and_then(|view| view.cpu_ms);
            let has_restarted = self.increase(Kind::Node, &id, cpu_ms) < 0.0;
            if self.has_changed(Kind::Node, &id, state, reason.is_none()) {
                let suffix =
                    reason.map(|reason| format!(": {}", reason.trim())).unwrap_or_default();
                let text = format!("node {id} of {region} {state}{suffix}");
                self.report(Kind::Node, &id, text, Severity::bad_if(reason.is_some()));
            } else if has_restarted {
                self.report(
                    Kind::Node,
                    &id,
                    format!("node {id} of {region} has restarted"),
                    Severity::Info,
                );
            }
        }
        let exists = |id: &str| id.parse::<u64>().is_ok_and(|id| snapshot.nodes.contains_key(&id));
        for id in self.forget(Kind::Node, exists) {
            self.report(Kind::Node, &id, format!("node {id} has left the cluster"), Severity::Info);
        }
    }

    fn observe_regions(&mut self, snapshot: &Snapshot) {
        for name in snapshot.region_names() {
            let is_down = snapshot.is_down(name);
            if !is_down && snapshot.ready_nodes(name).is_empty() {
                continue;
            }
            let state = match (is_down, snapshot.region_state(name).unwrap_or("Active")) {
                (true, "Active") => "down".to_owned(),
                (true, recorded) => format!("down and {recorded}"),
                (false, "Active") => "up".to_owned(),
                (false, recorded) => recorded.to_owned(),
            };
            if self.has_changed(Kind::Region, name, &state, state == "up") {
                self.report(
                    Kind::Region,
                    name,
                    format!("{name} is {state}"),
                    Severity::bad_if(state != "up"),
                );
            }
        }
        for name in self.forget(Kind::Region, |name| snapshot.regions.contains_key(name)) {
            self.report(
                Kind::Region,
                &name,
                format!("{name} has left the cluster"),
                Severity::Info,
            );
        }
    }

    fn observe_routers(&mut self, snapshot: &Snapshot) {
        for (url, observed) in &snapshot.routers {
            let region = observed.current().and_then(|view| view.status.as_ref());
            let state = match (region, observed.error()) {
                (Some(status), _) => format!("sends traffic to {}", status.region),
                (None, Some(_)) => "is unreachable".to_owned(),
                (None, None) => continue,
            };
            let router = match snapshot.routers.len() {
                1 => "the router".to_owned(),
                _ => format!("the router at {url}"),
            };
            let moves = observed.current().and_then(|view| view.moves);
            let has_moved = self.increase(Kind::Router, url, moves) > 0.0;
            if self.has_changed(Kind::Router, url, &state, region.is_some()) {
                self.report(
                    Kind::Router,
                    "",
                    format!("{router} {state}"),
                    Severity::bad_if(region.is_none()),
                );
            } else if has_moved {
                self.report(
                    Kind::Router,
                    "",
                    format!("{router} moved away, and again {state}"),
                    Severity::Info,
                );
            }
        }
    }

    fn observe_faults(&mut self, snapshot: &Snapshot) {
        let mut active = BTreeSet::new();
        for (node, observed) in &snapshot.nodes {
            for active_fault in observed.current().into_iter().flat_map(|view| &view.faults) {
                let description =
                    format!("{} on {}", active_fault.fault.kind, active_fault.fault.target);
                active.insert(active_fault.fault.id.as_str());
                if self
                    .faults
                    .insert(active_fault.fault.id.clone(), (description.clone(), *node))
                    .is_none()
                {
                    self.report(
                        Kind::Fault,
                        "",
                        format!("fault injected: {description}"),
                        Severity::Bad,
                    );
                }
            }
        }
        let changes = &mut self.changes;
        self.faults.retain(|id, (what, node)| {
            let is_known = snapshot
                .nodes
                .get(&*node)
                .is_none_or(|observed| observed.current().is_some_and(|view| view.knows_faults));
            let has_ended = is_known && !active.contains(id.as_str());
            if has_ended {
                changes.push(Change::new(
                    Kind::Fault,
                    "",
                    format!("fault ended: {what}"),
                    Severity::Info,
                ));
            }
            !has_ended
        });
    }

    fn observe_operations(&mut self, snapshot: &Snapshot) {
        let current = snapshot.operations.values().filter_map(Observed::current);
        for operation in Operations::merged(current.cloned().collect()).operations {
            let id = &operation.id;
            let state = &operation.state;
            let is_old = *state != OperationState::Running
                && operation.ended_ms.is_none_or(|ms| ms < self.started_ms);
            let started_ms = operation.started_ms.map(|ms| ms as f64);
            let is_repeated = self.increase(Kind::Operation, id, started_ms) > 0.0;
            if self.has_changed(Kind::Operation, id, state.as_str(), is_old) || is_repeated {
                let text = match state {
                    OperationState::Running => format!("operation {id} is running"),
                    OperationState::Completed => format!("operation {id} has completed"),
                    OperationState::Cancelled => format!("operation {id} was cancelled"),
                    OperationState::Failed => {
                        format!("operation {id} has failed: {}", operation.progress)
                    }
                    OperationState::Other(other) => format!("operation {id} is {other}"),
                };
                self.report(
                    Kind::Operation,
                    "",
                    text,
                    Severity::bad_if(*state == OperationState::Failed),
                );
            }
        }
        let lists = snapshot.operations.values().filter_map(Observed::latest);
        let listed: BTreeSet<&str> = lists
            .flat_map(|list| &list.operations)
            .map(|operation| operation.id.as_str())
            .collect();
        self.forget(Kind::Operation, |id| listed.contains(id));
    }

    fn observe_tables(&mut self, snapshot: &Snapshot) {
        self.regions.retain(|name, _| snapshot.regions.contains_key(name));
        for (region, observed) in &snapshot.regions {
            // A node that is not ready may not know the tables yet.
            let Some((view, _)) = observed.last.as_ref().filter(|it| it.0.status.ready.is_none())
            else {
                continue;
            };
            let previous = self.regions.insert(region.clone(), Arc::clone(view));
            let Some(previous) = previous.filter(|it| !Arc::ptr_eq(it, view)) else { continue };
            let deleted = previous.tables.keys().filter(|name| !view.tables.contains_key(*name));
            for name in deleted.chain(view.tables.keys()).filter(|name| !name.contains('/')) {
                for what in table_changes(region, previous.tables.get(name), view.tables.get(name))
                {
                    self.report(Kind::Table, name, format!("table {name} {what}"), Severity::Info);
                }
            }
        }
    }

    fn observe_problems(&mut self, snapshot: &Snapshot) {
        if snapshot.is_pending() {
            return;
        }
        // Faults and the states of regions have events of their own.
        let mut faults = Report::default();
        snapshot
            .faults()
            .into_iter()
            .for_each(|it| problems::report_injected_fault(it, &mut faults));
        let report = health::findings(snapshot);
        let findings = report.problems.into_iter().chain(report.concerns);
        let findings = findings.filter(|finding| {
            !faults.problems.contains(finding) && !is_region_state(snapshot, finding)
        });
        let current: BTreeMap<String, String> =
            findings.map(|finding| (problem_key(&finding.what), finding.what)).collect();
        let previous = std::mem::take(&mut self.problems);
        for (_, what) in previous.iter().filter(|(key, _)| !current.contains_key(*key)) {
            self.report(Kind::Problem, "", format!("no longer reported: {what}"), Severity::Info);
        }
        for (_, what) in current.iter().filter(|(key, _)| !previous.contains_key(*key)) {
            self.report(Kind::Problem, "", what.clone(), Severity::Bad);
        }
        self.problems = current;
    }
}

/// Whether the finding says that a region is down or has a state other than Active.
fn is_region_state(snapshot: &Snapshot, finding: &Finding) -> bool {
    let names_state = |name: &&str| {
        snapshot
            .region_state(name)
            .is_some_and(|state| finding.what == format!("region {name} is {state}"))
    };
    finding.silent_region().is_some() || snapshot.region_names().iter().any(names_state)
}

fn table_changes(region: &str, old: Option<&TableView>, new: Option<&TableView>) -> Vec<String> {
    let Some(new) = new else { return vec![format!("was deleted in {region}")] };
    let Some(old) = old else { return vec![format!("was created in {region}")] };
    let mut changes = Vec::new();
    if old.id != new.id {
        changes.push(format!("was replaced in {region} by another table of that name"));
    }
    if old.route.write_region != new.route.write_region {
        changes.push(match &new.route.write_region {
            Some(to) => format!("now has the write region {to}"),
            None => "no longer has a write region".to_owned(),
        });
    }
    if old.rpo_limit_ms != new.rpo_limit_ms {
        changes.push(match new.rpo_limit_ms {
            Some(ms) => {
                let limit = humantime::format_duration(Duration::from_millis(ms as u64));
                format!("now has an RPO limit of {limit}")
            }
            None => "no longer has an RPO limit".to_owned(),
        });
    }
    changes
}

/// Identifies a problem by its text, without the counts, ages and parenthesized details that change while it lasts.
fn problem_key(what: &str) -> String {
    let mut kept = Vec::new();
    let mut previous = "";
    for word in what.split(" (").next().unwrap_or_default().split(' ') {
        let is_name = ["node", "partition", "table"].contains(&previous);
        if is_name || !word.starts_with(|first: char| first.is_ascii_digit()) {
            kept.push(word);
        }
        previous = word;
    }
    kept.join(" ")
}

#[cfg(test)]
mod tests {
    use super::super::tests::snapshot_with;
    use super::*;
    use crate::monitor::snapshot::{NodeView, Poll, RouterView};
    use meridian_admin::fault::ActiveFault;
    use meridian_admin::types::{Operation, RouterStatus};
    use serde_json::json;

    fn texts(watcher: &mut Watcher, snapshot: &Snapshot) -> Vec<String> {
        watcher.observe(snapshot).into_iter().map(|change| change.text).collect()
    }

    #[test]
    fn an_outage_is_logged_once_and_deletes_no_table() {
        let mut watcher = Watcher::default();
        let mut snapshot = snapshot_with(&["old", "kept"]);
        assert!(watcher.observe(&snapshot).is_empty());
        snapshot.nodes.get_mut(&1).unwrap().record(Err("timed out".to_owned()));
        assert_eq!(
            texts(&mut watcher, &snapshot),
            ["node 1 of eu is unreachable: timed out", "eu is down"]
        );
        assert!(watcher.observe(&snapshot).is_empty());
        snapshot.nodes.get_mut(&1).unwrap().poll = Poll::Pending;
        assert!(watcher.observe(&snapshot).is_empty());
        assert_eq!(
            texts(&mut watcher, &snapshot_with(&["kept", "new", "new/index"])),
            [
                "node 1 of eu is ready",
                "eu is up",
                "table old was deleted in eu",
                "table new was created in eu",
            ]
        );
    }

    #[test]
    fn a_failover_is_logged_even_if_it_was_undone_before_the_next_poll() {
        let mut watcher = Watcher::default();
        let mut snapshot = snapshot_with(&[]);
        let mut poll = |region: &str, moves: f64| {
            let status =
                Some(RouterStatus { region: region.to_owned(), ..RouterStatus::default() });
            let view = RouterView {
                status,
                is_partial: false,
                moves: Some(moves),
                counters: Default::default(),
                rates: None,
            };
            snapshot.routers.entry("url".to_owned()).or_default().record(Ok(view));
            texts(&mut watcher, &snapshot)
        };
        assert!(poll("eu", 4.0).is_empty());
        assert_eq!(poll("us", 5.0), ["the router sends traffic to us"]);
        assert_eq!(poll("us", 7.0), ["the router moved away, and again sends traffic to us"]);
    }

    #[test]
    fn a_fault_ends_only_when_its_node_says_so() {
        let mut watcher = Watcher::default();
        let mut snapshot = snapshot_with(&[]);
        let mut poll = |faults: Vec<ActiveFault>, knows_faults: bool| {
            let view = NodeView { faults, knows_faults, ..NodeView::default() };
            snapshot.nodes.get_mut(&1).unwrap().record(Ok(view));
            texts(&mut watcher, &snapshot)
        };
        let fault =
            json!({"id": "a", "kind": "blackhole", "target": {"node": 1}, "remaining_ms": 9});
        let fault: ActiveFault = serde_json::from_value(fault).unwrap();
        assert_eq!(poll(vec![fault], true), ["fault injected: blackhole on node 1"]);
        assert!(poll(Vec::new(), false).is_empty());
        assert_eq!(poll(Vec::new(), true), ["fault ended: blackhole on node 1"]);
    }

    #[test]
    fn operations_that_ended_before_the_start_are_not_logged() {
        let mut watcher = Watcher::new(SystemTime::UNIX_EPOCH + Duration::from_millis(100));
        let mut snapshot = snapshot_with(&[]);
        let mut poll = |started_ms: u64, ended_ms: Option<u64>| {
            let state = ended_ms.map_or(OperationState::Running, |_| OperationState::Completed);
            let id = "drain/4".to_owned();
            let started_ms = Some(started_ms);
            let operations =
                vec![Operation { id, state, started_ms, ended_ms, ..Default::default() }];
            let list = Operations { operations, ..Operations::default() };
            snapshot.operations.get_mut("eu").unwrap().record(Ok(list));
            texts(&mut watcher, &snapshot)
        };
        assert!(poll(10, Some(20)).is_empty());
        assert_eq!(poll(110, Some(120)), ["operation drain/4 has completed"]);
        assert_eq!(poll(130, None), ["operation drain/4 is running"]);
        assert!(poll(130, None).is_empty());
    }

    #[test]
    fn a_table_reports_its_write_region_and_its_rpo_limit() {
        let mut new = TableView { rpo_limit_ms: Some(30_000.0), ..TableView::default() };
        new.route.write_region = Some("us".to_owned());
        assert_eq!(
            table_changes("eu", Some(&TableView::default()), Some(&new)),
            ["now has the write region us", "now has an RPO limit of 30s"]
        );
        assert!(table_changes("eu", Some(&new), Some(&new)).is_empty());
    }

    #[test]
    fn a_problem_keeps_its_identity_while_its_figures_change() {
        let same = |one: &str, other: &str| problem_key(one) == problem_key(other);
        assert!(same(
            "3 of 8 have no leader, in eu-1 (a)",
            "4 of 8 have no leader, in eu-1 (a, b)"
        ));
        assert!(!same("3 of 8 have no leader, in eu-1", "3 of 8 have no leader, in eu-2"));
        assert!(!same("node 1 of eu does not answer", "node 2 of eu does not answer"));
    }
}
