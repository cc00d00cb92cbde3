//! The versions that prepared transactions reserve, and the closed timestamps around them.

use super::token_records::{ALL, changes, global, send_change};
use super::*;
use crate::testing::item;
use meridian_base::Hlc;

fn log(leader: &Leader) -> Vec<ChangeRecord> {
    let engine = leader.replica.engine().as_ref();
    let partition = leader.replica.spec().partition;
    read_changes(engine, partition, Position(0), ALL).unwrap().records
}

#[test]
fn a_late_resolution_loses_against_later_writes() {
    let mut failed = global(1);
    let mut survivor = global(2);
    prepare(&mut failed, 1, vec![put(1, "interrupted"), put(2, "interrupted")]);
    survivor.now_ms = 5_000;
    survivor.done(&put(1, "later"));
    (failed.now_ms, survivor.now_ms) = (60_000, 60_000);
    failed.begin();
    resolve(&mut failed, 1, Some(1_000));
    changes(&failed).into_iter().for_each(|change| send_change(change, &mut survivor));
    changes(&survivor).into_iter().for_each(|change| send_change(change, &mut failed));
    for leader in [&failed, &survivor] {
        assert_eq!(leader.get(1), Some(item(1, "later")));
        assert_eq!(leader.get(2), Some(item(2, "interrupted")));
    }
}

#[test]
fn regional_tables_and_condition_checks_reserve_nothing() {
    let absent = check(1, condition("attribute_not_exists(v)", &[]));
    for (mut leader, write) in [(Leader::new(1), put(1, "a")), (global(1), absent)] {
        assert!(matches!(prepare(&mut leader, 1, vec![write]), TransactResponse::Prepared(..)));
        assert_eq!(leader.evaluator.close_timestamp(9_000).version, Hlc::from_ms(9_000));
    }
}

proptest! {
    #[test]
    fn no_write_follows_a_closed_timestamp_that_covers_it(
        steps in prop::collection::vec((0..9u8, 0..4u8), 1..120),
    ) {
        let mut leader = global(1);
        let mut closed = Vec::new();
        let mut in_flight = std::collections::VecDeque::new();
        for (kind, n) in steps {
            let id = u128::from(n);
            let write = put(n.into(), "v");
            let now_ms = leader.now_ms;
            let mut transact = |step| drop(leader.evaluator.transact(&step, now_ms).unwrap());
            match kind {
                0 => transact(Transact::Prepare(head(id), vec![put(i64::from(n) + 1, "v"), write])),
                1 => transact(Transact::Resolve(TransactId(id), Some(now_ms))),
                2 => transact(Transact::Resolve(TransactId(id), None)),
                3 => drop(leader.write(&write)),
                4 => in_flight.extend(leader.seal()),
                5 => in_flight.pop_front().iter().for_each(|sealed| leader.commit(sealed)),
                6 if n == 0 => {
                    in_flight.clear();
                    leader.begin();
                }
                6 => leader.now_ms += u64::from(n - 1),
                _ => closed.push(leader.evaluator.close_timestamp(now_ms)),
            }
        }
        in_flight.iter().for_each(|sealed| leader.commit(sealed));
        (0..4).for_each(|id| resolve(&mut leader, id, Some(1_000)));

        let log = log(&leader);
        let by_records = log.iter().map(|record| (record.closed_timestamp().unwrap(), record.position));
        for (version, position) in closed.iter().map(|it| (it.version, it.position)).chain(by_records) {
            for later in log.iter().filter(|record| record.position > position) {
                prop_assert!(later.version.hlc > version, "{version} at {position}: {later:?}");
            }
        }
        let mut newest = BTreeMap::new();
        for record in &log {
            prop_assert!(newest.insert(&record.key, record.version) < Some(record.version));
        }
        prop_assert_eq!(leader.evaluator.close_timestamp(9_000).version, Hlc::from_ms(9_000));
    }
}
