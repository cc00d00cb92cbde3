//! Tests of the planner in random situations.

use super::model::{DEAD, LIVE, Model, SILENT, StepOutcome};
use super::tests::region_with;
use super::*;
use crate::region::tests::addresses;
use proptest::prelude::*;

/// Something that happens to a region.
#[derive(Debug, Clone)]
enum Event {
    Silence(u64, u64),
    Drain(u64),
    Activate(u64),
    Remove(u64, Option<u64>),
    Join(u64),
    Create(u32),
    Delete,
    Rounds(Vec<StepOutcome>),
}

fn any_event() -> impl Strategy<Value = Event> {
    let outcomes = prop_oneof![
        6 => Just(StepOutcome::Works),
        2 => Just(StepOutcome::Fails),
        1 => Just(StepOutcome::Halfway),
    ];
    prop_oneof![
        2 => (1u64..9, prop::sample::select(vec![LIVE, LIVE, SILENT, DEAD]))
            .prop_map(|(node, ms)| Event::Silence(node, ms)),
        1 => (1u64..9).prop_map(Event::Drain),
        1 => (1u64..9).prop_map(Event::Activate),
        1 => (1u64..9, prop::option::of(1u64..9)).prop_map(|(n, heir)| Event::Remove(n, heir)),
        1 => (1u64..9).prop_map(Event::Join),
        1 => (1u32..5).prop_map(Event::Create),
        1 => Just(Event::Delete),
        4 => prop::collection::vec(outcomes, 1..12).prop_map(Event::Rounds),
    ]
}

/// Lets an event happen; commands that the region refuses just do not.
fn happen(model: &mut Model, event: &Event, number: usize) {
    let command = match event.clone() {
        Event::Silence(node, ms) => {
            model.silent_ms.entry(NodeId(node)).and_modify(|silent| *silent = ms);
            None
        }
        Event::Drain(node) => Some(Command::DrainNode { node: NodeId(node) }),
        Event::Activate(node) => Some(Command::ActivateNode { node: NodeId(node) }),
        Event::Remove(node, heir) => {
            Some(Command::RemoveNode { node: NodeId(node), replaced_by: heir.map(NodeId) })
        }
        Event::Join(node) => {
            model.silent_ms.entry(NodeId(node)).or_insert(LIVE);
            let zone = ["a", "b", "c"][usize::try_from(node % 3).unwrap()].to_owned();
            Some(Command::JoinNode { node: NodeId(node), zone, addresses: addresses(node) })
        }
        Event::Create(parts) => {
            let _ = model.create(&format!("t{number}"), parts);
            None
        }
        Event::Delete => {
            let name = model.region.state.tables().keys().next().cloned();
            name.map(|name| Command::DeleteTable { name, force: true, backup: None })
        }
        Event::Rounds(outcomes) => {
            let mut outcomes = outcomes.into_iter().cycle();
            for _ in 0..4 {
                model.round(|| outcomes.next().unwrap());
            }
            None
        }
    };
    command.iter().for_each(|command| {
        let _ = model.region.answer(command);
    });
    model.settle();
}

/// What holds when the planner has run out of steps.
fn check_end(model: &Model) {
    let view = model.view();
    let fit: BTreeSet<NodeId> = view.eligible_nodes().collect();
    let all_live = fit.iter().all(|node| view.is_live(*node));
    for record in view.partitions() {
        let Some(observed) = view.groups.get(&record.id) else { continue };
        let voters = observed.voters();
        let recorded: BTreeSet<NodeId> = record.replicas.voters.iter().copied().collect();
        assert_eq!(voters, recorded);
        let strays = observed.learners.iter().filter(|node| !record.replicas.holds(**node));
        assert_eq!(strays.count(), 0, "{observed:?}");
        if fit.len() >= 3 && all_live {
            assert_eq!(voters.len(), 3, "{record:?}");
            assert!(voters.is_subset(&fit), "{voters:?} of {fit:?}");
            assert!(record.replicas.learners.is_empty());
        }
    }
}

proptest! {
    #[test]
    fn the_planner_ends_where_it_should(
        nodes in 1u64..6,
        events in prop::collection::vec(any_event(), 1..25),
    ) {
        let mut model = Model::with_nodes(nodes);
        model.create("first", 3).unwrap();
        for (number, event) in events.iter().enumerate() {
            happen(&mut model, event, number);
        }
        model.converge();
        check_end(&model);
        // Once every node answers again, everything is as it should be.
        model.silent_ms.values_mut().for_each(|silent| *silent = LIVE);
        model.converge();
        check_end(&model);
        let leaderless = model.groups.values().filter(|group| group.leader.is_none()).count();
        prop_assert_eq!(leaderless, 0);
        let drained = model.region.state.nodes().iter().filter(|(_, node)| node.state != NodeState::Active);
        for (node, _) in drained {
            let left = model.view().partitions().filter(|p| p.replicas.holds(*node)).count();
            prop_assert_eq!(left, 0, "node {} keeps replicas", node);
        }
    }

    #[test]
    fn chosen_voters_stay_chosen(
        zones in prop::collection::vec(prop::sample::select(vec!["a", "b", "c"]), 1..10),
        current in prop::collection::btree_set((1u64..10).prop_map(NodeId), 0..6),
        dead in prop::collection::btree_set((1u64..10).prop_map(NodeId), 0..4),
    ) {
        let state = region_with(&zones).state;
        let silent = dead.iter().map(|node| (*node, DEAD)).collect();
        let limits = Limits::default();
        let first = region_members(&state, &current, &silent, &limits);
        prop_assert_eq!(&region_members(&state, &first.voters, &silent, &limits), &first);
        prop_assert!(first.voters.is_disjoint(&first.learners));
        let odd = first.voters.len() % 2 == 1 || first.voters.len() == 2;
        prop_assert!(odd || first.voters.is_empty());
        let live = |node: &NodeId| !dead.contains(node);
        let stays = |node: &NodeId| live(node) || current.contains(node);
        prop_assert!(first.voters.iter().all(stays), "a dead node got a vote");
        prop_assert_eq!(place_table_total(&state), zones.len().min(3));
    }
}

fn place_table_total(state: &RegionState) -> usize {
    let silent_ms = state.nodes().keys().map(|node| (*node, LIVE)).collect();
    let limits = Limits::default();
    let held_back = BTreeSet::new();
    let groups = BTreeMap::new();
    let stalled = BTreeSet::new();
    let view = View {
        state,
        silent_ms,
        held_back,
        evicted_only: BTreeSet::new(),
        unconfirmed: BTreeSet::new(),
        groups,
        stalled,
        usage: Usage::default(),
        limits,
    };
    place_table(&view, &[KeyRange::full()]).unwrap()[0].voters.len()
}
