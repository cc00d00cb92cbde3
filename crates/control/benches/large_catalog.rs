//! Times the work that grows with a region, for 100,000 partitions on 100 nodes: `cargo bench -p meridian-control`.

#![expect(clippy::disallowed_methods, reason = "it measures time")]

use meridian_base::{LogIndex, NodeId, RegionId};
use meridian_control::health::{Layout, Members, NodeReport};
use meridian_control::planner::{Limits, Observed, UsageHistory, View, plan};
use meridian_control::region::{Command, Done, PartitionPlacement, RegionState};
use meridian_control::{NodeAddresses, Stored};
use meridian_model::KeyRange;
use std::collections::BTreeSet;
use std::hint::black_box;
use std::time::Instant;

const NODES: u64 = 99;
const TABLES: u64 = 100;
const PARTITIONS_PER_TABLE: u32 = 1000;

fn apply(state: &mut RegionState, command: &Command) -> Done {
    state.apply(LogIndex(state.applied().0 + 1), command).expect("the command is valid")
}

fn join(state: &mut RegionState, node: u64) {
    let zone = (node % 3).to_string();
    let addresses = NodeAddresses::default();
    apply(state, &Command::JoinNode { node: NodeId(node), zone, addresses });
}

/// One voter in each zone. The nodes hold equal shares, in as many combinations as possible.
fn placement(number: u64, range: KeyRange) -> PartitionPlacement {
    let per_zone = NODES / 3;
    let round = number / per_zone;
    let cycle = number / (per_zone * per_zone);
    let offsets = [0, round, 2 * round + cycle];
    let voter = |zone: u64, offset: u64| NodeId(1 + zone + 3 * ((number + offset) % per_zone));
    let mut voters: Vec<NodeId> = (0..).zip(offsets).map(|(zone, it)| voter(zone, it)).collect();
    let first_leader = voters[usize::try_from(round % 3).expect("it is below 3")];
    voters.sort_unstable();
    PartitionPlacement { range, voters, first_leader }
}

fn region() -> RegionState {
    let mut state = RegionState::new();
    apply(&mut state, &Command::InitRegion { region: RegionId::new(1), name: "a".to_owned() });
    (1..=NODES).for_each(|node| join(&mut state, node));
    let sample =
        RegionState::decode(include_bytes!("../samples/split-state-1.bin").trim_ascii_end());
    let definition = sample.expect("the sample is valid").tables()["t"].definition.clone();
    for table in 0..TABLES {
        let ranges = KeyRange::full().split_evenly(PARTITIONS_PER_TABLE);
        let numbers = table * u64::from(PARTITIONS_PER_TABLE)..;
        let create = Command::CreateTable {
            name: format!("table-{table}"),
            definition: Box::new(definition.clone()),
            partitions: numbers
                .zip(ranges)
                .map(|(number, range)| placement(number, range))
                .collect(),
            forced: None,
            own: Vec::new(),
            global: None,
            restore: None,
            created_ms: 0,
        };
        let Done::Table(table) = apply(&mut state, &create) else { unreachable!("it is a table") };
        apply(&mut state, &Command::TableActive { table });
    }
    state
}

fn view(state: &RegionState) -> View<'_> {
    let groups = state.partitions().values().map(|record| {
        let voters: BTreeSet<NodeId> = record.replicas.voters.iter().copied().collect();
        let observed = Observed {
            leader: record.first_leader.unwrap_or_default(),
            caught_up: voters.clone(),
            configs: vec![voters],
            bytes: Some(700 << 20),
            ..Observed::default()
        };
        (record.id, observed)
    });
    let mut view = View {
        state,
        silent_ms: state.nodes().keys().map(|id| (*id, 0)).collect(),
        held_back: BTreeSet::new(),
        evicted_only: BTreeSet::new(),
        unconfirmed: BTreeSet::new(),
        groups: groups.collect(),
        stalled: BTreeSet::new(),
        usage: Default::default(),
        limits: Limits::default(),
    };
    UsageHistory::default().update(&mut view, 0);
    view
}

/// Prints the median of three runs.
fn time<T>(name: &str, mut work: impl FnMut() -> T) {
    let mut times = [(); 3].map(|()| {
        let began = Instant::now();
        black_box(work());
        began.elapsed()
    });
    times.sort_unstable();
    println!("{name}: {:.2} ms", times[1].as_secs_f64() * 1000.0);
}

fn main() {
    let state = region();
    let encoded = state.encode();
    println!("the state: {} bytes", encoded.len());
    time("encoding it", || state.encode());
    time("decoding it", || RegionState::decode(&encoded));
    let mut grown = state.clone();
    join(&mut grown, NODES + 1);
    time("publishing a change", || grown.clone().changed_since(&grown));
    time("collecting the planner's view", || view(&state));
    for (name, state) in
        [("planning for balanced nodes", &state), ("planning for a new node", &grown)]
    {
        let view = view(state);
        time(name, || plan(&view));
    }
    time("summarizing the layout", || Layout::of(&state));
    let report = NodeReport { has_spare_space: true, ..NodeReport::default() };
    let reports = state.nodes().keys().map(|id| (*id, report.clone())).collect();
    let mut members = Members { count: state.nodes().len(), reports, ..Members::default() };
    let layout = Layout::of(&state);
    time("assessing a healthy region", || layout.assess(&members));
    members.reports.remove(&NodeId(1));
    members.silent_ms.insert(NodeId(1), 10_000);
    time("assessing it while a node is down", || layout.assess(&members));
}
