//! The local evidence from which a node predicts the effect of a region's loss, and the gauges derived from it.
//!
//! # Invariants
//!
//! - Nothing here sends a message or wakes a partition.
//! - The gauges are computed again only after their inputs have changed.
//!
//! Tested by `cluster_tests/regions/readiness.rs` of `meridian-node`, and by `tests/operations/regions/test_readiness.py`.

use meridian_admin::readiness::{Evidence, predict};
use meridian_admin::types::{
    GlobalTableFacts, LocalTableFacts, NodeEvidence, Outlook, RegionEvidence, RegionFacts,
    RegionState, ReplicaFacts, ReplicaState,
};
use meridian_base::NodeId;
use meridian_control::global::{GlobalState, GlobalTable, RpoRole};
use meridian_control::health::Condition;
use meridian_control::strong::{Strong, WITNESS_SUFFIX};
use meridian_control::table::ReplicaStatus;
use meridian_replica::context::NodeContext;
use meridian_replica::options::DataDir;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The shortest time between two updates of the gauges, each of which visits every table.
const GAUGES_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// The period over which the CPU time is averaged, and the shortest time between its samples.
const CPU_WINDOW: Duration = Duration::from_secs(60);
const CPU_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The evidence of this node, with default values for its readiness, its load and its view of the region.
pub fn node_evidence(node: &NodeContext) -> NodeEvidence {
    let global = node.control.global_state();
    NodeEvidence {
        node: node.id().0,
        region: node.options.region.clone(),
        has_auto_policy: node.options.auto_fail_ms.is_some(),
        reactivates_standbys: true,
        live_nodes: global.members().filter(|id| node.is_alive(*id)).map(|id| id.0).collect(),
        strong_voters: strong_voters(node),
        is_short_of_disk: node.disk_space.is_short(),
        ..NodeEvidence::default()
    }
}

fn strong_voters(node: &NodeContext) -> BTreeMap<String, Vec<Vec<u64>>> {
    let mut tables: BTreeMap<String, BTreeSet<Vec<u64>>> = BTreeMap::new();
    for hosted in node.hosting.partitions().iter().filter(|it| it.strong.is_some()) {
        let status = hosted.group.status();
        let name = node.table_name(hosted.spec.table);
        if status.voters.contains(&node.id()) {
            let name = name.strip_suffix(WITNESS_SUFFIX).unwrap_or(&name);
            let configs = status.configs.iter().map(|it| Vec::from_iter(it.iter().map(|id| id.0)));
            tables.entry(name.to_owned()).or_default().extend(configs);
        }
    }
    tables.into_iter().map(|(name, groups)| (name, Vec::from_iter(groups))).collect()
}

fn global_voters(node: &NodeContext) -> Vec<u64> {
    let voters = node.hosting.global().map(|group| group.status().voters).unwrap_or_default();
    voters.into_iter().map(|id| id.0).collect()
}

/// The part of this node's view of its region that determines where the tables are served.
pub fn view(node: &NodeContext) -> RegionEvidence {
    let global = node.control.global_state();
    let catalog = node.catalog();
    let mut records = Vec::from_iter(global.regions());
    records.sort_by_key(|(_, record)| record.id.number);
    let regions = records.into_iter().map(|(name, record)| RegionFacts {
        name: name.clone(),
        state: RegionState::from(&record.status),
        evacuated_to: record.handover.evacuated_to.clone(),
        is_witness: record.is_witness,
        nodes: global.nodes_of(name).map(|(id, _)| id.0).collect(),
    });
    let live: BTreeSet<NodeId> =
        catalog.nodes().keys().copied().filter(|id| node.is_alive(*id)).collect();
    let lacks_quorum = |voters: &[NodeId]| {
        voters.iter().filter(|id| live.contains(*id)).count() * 2 <= voters.len()
    };
    let served = catalog.tables_after(None).filter(|table| table.serves() && !table.is_scratch());
    let tables = served.map(|table| LocalTableFacts {
        name: table.name.clone(),
        id: table.id.0,
        created_ms: Some(table.created_ms),
        lacks_quorum: table.strong().is_none()
            && catalog.partitions_of(table.id).any(|it| lacks_quorum(&it.replicas.voters)),
        lacks_policy: table.own.lacks_policy(),
        ..LocalTableFacts::default()
    });
    let global_tables = global.tables().iter();
    let health = node.performance.own_region();
    RegionEvidence {
        revision: global.revision(),
        has_takeovers: true,
        global_voters: global_voters(node),
        regions: regions.filter(|region| !region.nodes.is_empty()).collect(),
        global_tables: global_tables
            .filter_map(|(name, it)| global_table_facts(&global, name, it))
            .collect(),
        tables: tables.collect(),
        is_degraded: health.is_some_and(|it| it.condition == Condition::Degraded),
        ..RegionEvidence::default()
    }
}

/// Returns `None` for a table that has become regional again.
fn global_table_facts(
    global: &GlobalState,
    name: &str,
    table: &GlobalTable,
) -> Option<GlobalTableFacts> {
    let strong = table.strong.as_ref();
    if strong.is_some_and(|strong| strong.phase.is_ended()) {
        return None;
    }
    let replicas = table.replicas.iter().map(|(region, replica)| {
        let status = strong.map_or(replica.status, |it| serving_status(it, region, replica.status));
        let role = RpoRole::of(status, global.regions().get(region).map(|it| &it.status));
        let heir = global.evacuation_successor(table, region).filter(|_| strong.is_none());
        ReplicaFacts {
            region: region.clone(),
            state: ReplicaState::from(status),
            confirms_writes: role.counts,
            is_awaited: role.is_expected,
            heir: heir.map(|(heir, _)| heir.clone()),
        }
    });
    let witness = strong.and_then(|strong| strong.witness.as_ref());
    let write_region = table.write_region.region.clone();
    Some(GlobalTableFacts {
        name: name.to_owned(),
        id: table.table.0,
        replicas: replicas.collect(),
        is_strong: strong.is_some(),
        witness: witness
            .filter(|it| it.status == ReplicaStatus::Active)
            .filter(|_| strong.is_some_and(|it| !it.is_converting))
            .map(|it| it.region.clone()),
        rpo_limit_ms: table.rpo_limit.map(|limit| limit.ms()),
        successors: if write_region.is_some() { global.successors(table) } else { Vec::new() },
        write_region,
    })
}

/// The effective status of a strong table's replica. The home region serves throughout a conversion. During a reversal,
/// only the region that keeps the table serves.
fn serving_status(strong: &Strong, region: &str, recorded: ReplicaStatus) -> ReplicaStatus {
    let is_converting = strong.is_converting || strong.partitions.is_empty();
    match strong.phase.keeper() {
        Some(keeper) if keeper == region => ReplicaStatus::Active,
        Some(_) => ReplicaStatus::Deleting,
        None if is_converting && strong.home == region => ReplicaStatus::Active,
        // Until the third region has joined, the home region can have the majority of the voters.
        None if is_converting && recorded == ReplicaStatus::Active => ReplicaStatus::Creating,
        None => recorded,
    }
}

/// The evidence that this node has without querying other nodes.
pub fn own_evidence(node: &NodeContext) -> Evidence {
    let own = NodeEvidence { view: Some(view(node)), ..node_evidence(node) };
    Evidence { nodes: vec![own], ..Evidence::default() }
}

/// The inputs of the gauges.
#[derive(PartialEq)]
struct GaugeInputs {
    global_revision: u64,
    region_applied: u64,
    global_voters: Vec<u64>,
    own: NodeEvidence,
}

/// Keeps the gauges and the average CPU time current. It has no timer of its own.
#[derive(Default)]
pub(crate) struct ReadinessMonitor {
    published: Option<(rt::Instant, GaugeInputs)>,
    cpu_times: VecDeque<(rt::Instant, Duration)>,
}

impl ReadinessMonitor {
    pub(crate) async fn update(&mut self, node: &NodeContext) {
        self.sample_cpu(node);
        if self.published.as_ref().is_some_and(|(at, _)| at.elapsed() < GAUGES_INTERVAL_MIN) {
            return;
        }
        let inputs = GaugeInputs {
            global_revision: node.control.global_state().revision(),
            region_applied: node.control.region_state().applied().0,
            global_voters: global_voters(node),
            own: node_evidence(node),
        };
        if self.published.as_ref().is_none_or(|(_, published)| *published != inputs) {
            let evidence = own_evidence(node);
            rt::blocking(move || update_gauges(&evidence)).await;
            self.published = Some((rt::now(), inputs));
        }
    }

    fn sample_cpu(&mut self, node: &NodeContext) {
        let is_due = self.cpu_times.back().is_none_or(|(at, _)| at.elapsed() >= CPU_INTERVAL_MIN);
        if !is_due || !matches!(node.options.data, DataDir::Path(_)) {
            return;
        }
        let cpu_time = rt::os::cpu_time();
        if let Some((at, earlier)) = self.cpu_times.front() {
            let used = cpu_time.saturating_sub(*earlier);
            node.performance.record_cores_used(used.div_duration_f64(at.elapsed()));
        }
        self.cpu_times.retain(|(at, _)| at.elapsed() < CPU_WINDOW);
        self.cpu_times.push_back((rt::now(), cpu_time));
    }
}

/// Exports the predicted readiness. It depends only on the outlooks of tables, because a node knows neither the routers
/// nor the load and tables of other regions.
fn update_gauges(evidence: &Evidence) {
    let views = evidence.nodes.iter().flat_map(|node| &node.view);
    let regions = Vec::from_iter(views.flat_map(|view| &view.regions));
    for row in predict(evidence).regions {
        let has_survivor = regions.iter().any(|other| {
            other.name != row.region
                && matches!(other.state, RegionState::Active | RegionState::Draining)
        });
        let is_ready = has_survivor && !row.tables.iter().any(|table| table.prevents_readiness);
        metrics::gauge!("meridian_readiness_ready", "lost_region" => row.region.clone())
            .set(f64::from(u8::from(is_ready)));
        for outlook in Outlook::PREDICTED {
            let count = row.tables.iter().filter(|table| table.outlook == outlook).count();
            let labels = [("lost_region", row.region.clone()), ("outlook", outlook.to_string())];
            metrics::gauge!("meridian_readiness_tables", &labels).set(count as f64);
        }
    }
}
