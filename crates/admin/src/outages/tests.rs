//! Tests of the figures of an outage.

use super::figures::{record, records};
use crate::types::{Figure, OutageKind, TableOutage};
use meridian_control::collections::shared::Shared;
use meridian_control::outages::{
    Copies, Downtime, History, Impact, Observation, Outage, Return, Stranded, StrandedWrites,
};
use proptest::prelude::*;

const TABLE: &str = "orders";

fn downtime(ms: u64) -> Option<Downtime> {
    Some(Downtime { ms, is_open: false })
}

fn observation(impact: Impact) -> Observation {
    Observation {
        departure: Some("refused".to_owned()),
        is_settled: true,
        tables: [(TABLE.to_owned(), impact)].into(),
        ..Observation::default()
    }
}

/// A loss with a failback, in which one router saw 900 ms of downtime and 7 writes were stranded.
fn loss() -> Outage {
    let impact = Impact { downtime: downtime(900), failed: 3, ..Impact::default() };
    let writes = StrandedWrites { writes: 7, rpo_ms: 400, is_truncated: false };
    let tables = [(TABLE.to_owned(), writes)].into();
    Outage {
        lost_ms: Some(10),
        returned: Some(Return { at_ms: 20, has_caught_up: true }),
        observations: [("one".to_owned(), observation(impact))].into(),
        copies: [(TABLE.to_owned(), Copies::Replicated)].into(),
        stranded: Some(Stranded { ended_ms: 20, is_complete: true, tables }),
        ..Outage::default()
    }
}

fn first(outage: &mut Outage) -> &mut Observation {
    outage.observations.get_mut("one").unwrap()
}

fn impact(outage: &mut Outage) -> &mut Impact {
    first(outage).tables.get_mut(TABLE).unwrap()
}

fn row(outage: &Outage) -> TableOutage {
    record(outage).tables.remove(0)
}

fn is_unknown(figure: &Figure) -> bool {
    matches!(figure, Figure::Unknown { .. })
}

#[test]
fn the_worst_router_gives_the_rto_and_all_give_the_failed_requests() {
    let mut outage = loss();
    let other = Impact { downtime: downtime(1200), failed: 2, ..Impact::default() };
    outage.observations.insert("two".to_owned(), observation(other));
    let TableOutage { rto_ms, failed_requests, stranded, rpo_ms, .. } = row(&outage);
    assert_eq!(
        [rto_ms, failed_requests, stranded, rpo_ms],
        [1200, 5, 7, 400].map(Figure::measured)
    );
    assert_eq!(record(&outage).kind, OutageKind::RegionLoss);
    assert_eq!(record(&outage).incomplete_reason, None);
    impact(&mut outage).downtime = Some(Downtime { ms: 5000, is_open: true });
    assert_eq!(row(&outage).rto_ms, Figure::AtLeast { value: 5000 });
}

#[test]
fn a_router_that_died_leaves_a_bound_and_never_a_measurement() {
    let mut outage = loss();
    first(&mut outage).lost_routers = ["dead".to_owned()].into();
    *impact(&mut outage) =
        Impact { downtime: downtime(0), has_lost_router: true, ..Impact::default() };
    assert!(is_unknown(&row(&outage).rto_ms));
    impact(&mut outage).takeover_ms = Some(1500);
    assert_eq!(row(&outage).rto_ms, Figure::AtMost { value: 1500 });
    let open = Impact { downtime: Some(Downtime { ms: 300, is_open: true }), ..Impact::default() };
    let last_report = Observation { is_settled: false, ..observation(open) };
    outage.observations.insert("dead".to_owned(), last_report);
    assert_eq!(row(&outage).rto_ms, Figure::AtMost { value: 1500 });
    assert_eq!(row(&outage).failed_requests, Figure::AtLeast { value: 0 });
}

#[test]
fn a_table_is_idle_only_if_its_routers_say_so() {
    let mut outage = loss();
    assert!(is_unknown(&row(&outage).failback_interruption_ms));
    first(&mut outage).ended_ms = Some(20);
    assert_eq!(row(&outage).failback_interruption_ms, Figure::AtMost { value: 0 });
    *impact(&mut outage) = Impact::default();
    assert!(is_unknown(&row(&outage).failed_requests));
    impact(&mut outage).has_lost_router = true;
    assert_eq!(row(&outage).failed_requests, Figure::AtLeast { value: 0 });
}

#[test]
fn a_router_that_started_during_the_outage_measures_nothing() {
    let mut outage = loss();
    first(&mut outage).is_late = true;
    impact(&mut outage).downtime = downtime(0);
    assert!(is_unknown(&row(&outage).rto_ms));
    assert!(record(&outage).incomplete_reason.is_some());
}

#[test]
fn stranded_writes_are_measured_only_after_a_complete_failback() {
    assert!(is_unknown(&row(&Outage { returned: None, ..loss() }).stranded));
    assert!(is_unknown(&row(&Outage { is_discarded: true, ..loss() }).rpo_ms));
    let returned = Some(Return { at_ms: 20, has_caught_up: false });
    assert_eq!(row(&Outage { returned, ..loss() }).stranded, Figure::AtLeast { value: 7 });
    let mut truncated = loss();
    truncated.stranded.as_mut().unwrap().tables.get_mut(TABLE).unwrap().is_truncated = true;
    assert_eq!(row(&truncated).rpo_ms, Figure::AtLeast { value: 400 });
    let copies = [(TABLE.to_owned(), Copies::OnlyThere)].into();
    assert!(matches!(row(&Outage { copies, ..loss() }).rpo_ms, Figure::Unbounded { .. }));
}

#[test]
fn only_a_proved_evacuation_has_an_rpo_of_zero() {
    let mut outage =
        Outage { drain_began_ms: Some(1), lost_ms: None, returned: None, stranded: None, ..loss() };
    first(&mut outage).departure = None;
    assert!(is_unknown(&row(&outage).rpo_ms));
    outage.evacuated_ms = Some(2);
    assert_eq!(record(&outage).kind, OutageKind::Evacuation);
    assert_eq!(row(&outage).rpo_ms, Figure::measured(0));
    first(&mut outage).departure = Some("degraded".to_owned());
    assert_eq!(record(&outage).kind, OutageKind::Failover);
    assert!(is_unknown(&row(&outage).rpo_ms));
}

/// The harmless silence of a region and of the router `lost`, as the router `witness` saw it.
fn silence(region: &str, witness: &str, lost: &str) -> Outage {
    let seen = Observation {
        id: format!("{witness}-1"),
        departure: None,
        lost_routers: [lost.to_owned()].into(),
        ended_ms: Some(20),
        ..observation(Impact { downtime: downtime(0), ..Impact::default() })
    };
    Outage {
        id: region.to_owned(),
        region: region.to_owned(),
        observations: [("one".to_owned(), seen)].into(),
        stranded: Some(Stranded { ended_ms: 20, is_complete: true, ..Stranded::default() }),
        ..Outage::default()
    }
}

#[test]
fn a_partition_has_one_record_unless_both_sides_show_an_outage() {
    let listed = |changes: [fn(&mut Outage); 2]| {
        let mut outages = [silence("a", "in b", "in a"), silence("b", "in a", "in b")];
        outages.iter_mut().zip(changes).for_each(|(outage, change)| change(outage));
        let history = History { outages: outages.map(Shared::new).into(), ..History::default() };
        String::from_iter(records(&history).records.into_iter().map(|it| it.region))
    };
    assert_eq!(listed([|_| (), |_| ()]), "a");
    let harms: [fn(&mut Outage); 8] = [
        |outage| outage.lost_ms = Some(1),
        |outage| outage.stranded = loss().stranded,
        |outage| outage.stranded = None,
        |outage| outage.stranded.iter_mut().for_each(|it| it.is_complete = false),
        |outage| outage.stranded.iter_mut().for_each(|it| it.ended_ms = 10),
        |outage| first(outage).departure = Some("silent".to_owned()),
        |outage| impact(outage).failed = 1,
        |outage| impact(outage).takeover_ms = Some(900),
    ];
    for harm in harms {
        assert_eq!(listed([|_| (), harm]), "b");
        assert_eq!(listed([harm, harm]), "ab");
    }
    let loses_router = |outage: &mut Outage| first(outage).lost_routers.extend(["dead".to_owned()]);
    assert_eq!(listed([harms[0], loses_router]), "ab");
}

const REMOVALS: [fn(&mut Outage); 10] = [
    |outage| outage.returned = None,
    |outage| outage.returned.iter_mut().for_each(|it| it.has_caught_up = false),
    |outage| outage.stranded = None,
    |outage| outage.stranded.iter_mut().for_each(|it| it.is_complete = false),
    |outage| outage.has_omitted_observations = true,
    |outage| impact(outage).downtime = None,
    |outage| impact(outage).takeover_ms = None,
    |outage| first(outage).is_settled = false,
    |outage| first(outage).is_late = true,
    |outage| outage.observations.clear(),
];

proptest! {
    #[test]
    fn removing_evidence_never_makes_a_figure_meet_a_limit(
        absent in any::<[bool; 5]>(),
        removed in any::<[bool; 10]>(),
        takeover_ms in proptest::option::of(0..2000u64),
        has_lost_router: bool,
        is_open: bool,
        limit in 0..2000u64,
    ) {
        let mut outage = loss();
        let downtime = Some(Downtime { ms: 900, is_open });
        *impact(&mut outage) = Impact { downtime, takeover_ms, has_lost_router, ..Impact::default() };
        let remove = |outage: &mut Outage, mask: &[bool]| {
            REMOVALS.iter().zip(mask).filter(|(_, it)| **it).for_each(|(remove, _)| remove(outage));
        };
        let verdicts = |outage: &Outage| {
            let row = record(outage).tables.pop();
            let figures = row.map(|it| [it.rto_ms, it.rpo_ms, it.stranded, it.failed_requests]);
            figures.map_or([false; 4], |all| all.map(|it| it.meets(limit) == Some(true)))
        };
        remove(&mut outage, &absent);
        let before = verdicts(&outage);
        remove(&mut outage, &removed);
        for (was_met, is_met) in before.into_iter().zip(verdicts(&outage)) {
            prop_assert!(was_met || !is_met);
        }
    }
}

#[test]
fn the_outage_of_an_empty_witness_is_complete_without_a_router() {
    let outage = Outage { lost_ms: Some(10), ..Outage::default() };
    assert!(record(&outage).is_partial());
    assert!(!record(&Outage { is_empty_witness: true, ..outage }).is_partial());
}
