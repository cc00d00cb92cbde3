use super::*;

fn plans() -> impl Iterator<Item = Plan> {
    (0..1_000).map(Plan::of)
}

#[test]
fn seeds_have_one_to_three_tables_and_a_tenth_has_nine_nodes() {
    let counts = BTreeSet::from_iter(plans().map(|plan| plan.workloads().count()));
    assert_eq!(Vec::from_iter(counts), [1, 2, 3]);
    assert_eq!(plans().filter(|plan| plan.nodes == [3, 3, 3]).count(), 100);
}

#[test]
fn some_plan_enables_each_event() {
    let events = |plan: Plan| {
        Vec::from_iter(plan.enabled_events().chain(plan.steps.iter().map(|it| it.event)))
    };
    let enabled = BTreeSet::from_iter(plans().flat_map(events));
    let planned = Event::ALL.iter().filter(|it| !matches!(it.kind(), Kind::State | Kind::LostAt));
    let never = planned.filter(|it| !enabled.contains(it));
    assert_eq!(Vec::from_iter(never), Vec::<&Event>::new());
}

#[test]
fn removing_steps_leaves_the_others_unchanged() {
    let mut plan = Plan::of(7);
    let all = plan.steps.clone();
    let last = plan.steps.len() - 1;
    plan.keep_steps(&[1, last].into());
    assert_eq!(plan.steps, [all[1], all[last]]);
}

#[test]
fn half_of_the_seeds_have_steps_from_one_byte_to_16_kib() {
    let steps = Vec::from_iter(plans().filter_map(|plan| plan.step_bytes));
    assert!((400..600).contains(&steps.len()));
    assert_eq!(steps.iter().min(), Some(&1));
    assert!((8_192..16_384).contains(steps.iter().max().unwrap()));
}

#[test]
fn most_items_are_small_and_a_few_have_kilobytes() {
    let plan = plans().find(|plan| plan.splits == SplitLimits::default()).unwrap();
    let size = |value| plan.sized_item("k", value).to_string().len();
    let mut sizes = Vec::from_iter((0..1_000).map(size));
    sizes.sort_unstable();
    assert!(sizes[750] < 100);
    assert!((2_000..8_400).contains(&sizes[990]));
}
