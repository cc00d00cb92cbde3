use super::*;
use crate::ApplyOutcome;
use crate::testing::{Leader, item, key, put, spec_in};

fn filled(region: u16, items: i64) -> Leader {
    let mut leader = Leader::new(region);
    for n in 0..items {
        leader.done(&put(n, "old"));
    }
    leader
}

#[test]
fn the_state_hash_does_not_depend_on_the_steps() {
    let leader = filled(1, 20);
    let view = leader.replica.engine().view().unwrap();
    let mut hasher = StateHasher::new(view.as_ref(), &spec_in(1)).unwrap();
    for _ in 0..20 {
        assert_eq!(hasher.step(view.as_ref(), 1).unwrap().1, None);
    }
    assert_eq!(
        hasher.step(view.as_ref(), 1).unwrap().1,
        Some(leader.replica.state_hash().unwrap())
    );
}

#[test]
fn a_marker_changes_only_the_log_index() {
    let mut leader = filled(1, 1);
    let before = *leader.replica.header();
    assert_eq!(leader.apply(&marker(u64::MAX)), ApplyOutcome::Fenced);
    assert_eq!(Header { applied: before.applied, ..*leader.replica.header() }, before);
}

#[test]
fn pages_cover_every_item_once_and_an_equal_copy_fits_one_page() {
    let view = filled(1, 600).replica.engine().view().unwrap();
    let read = |start, end| {
        DigestPage::read(view.as_ref(), &spec_in(1), &KeyRange { start, end }).unwrap()
    };
    let first = read(Vec::new(), None);
    let second = read(first.end.clone().unwrap(), None);
    assert_eq!((first.digests.len(), second.digests.len(), second.end), (512, 88, None));
    let again = read(Vec::new(), first.end.clone());
    assert_eq!((again.digests, again.end), (first.digests, first.end));
}

#[test]
fn a_repair_replaces_an_older_item_but_creates_none() {
    let mut source = Leader::new(2);
    let mut target = filled(1, 1);
    source.now_ms += 10_000;
    for n in 0..2 {
        source.done(&put(n, "new"));
        let view = source.replica.engine().view().unwrap();
        let repair = repair_change(view.as_ref(), &spec_in(2), &key(n).encode().into_bytes());
        target
            .evaluator
            .evaluate_replicated(repair.unwrap().unwrap(), false, source.now_ms)
            .unwrap();
        target.flush();
    }
    assert_eq!((target.get(0), target.get(1)), (Some(item(0, "new")), None));
}
