//! Lists the restore tests and the outages that the control groups have recorded.
//!
//! Tested by `cluster_tests/mod.rs` and `cluster_tests/tables/objectives.rs`.

use meridian_admin::types::{RecoveryHistory, RegionOutage, RestoreTest};
use meridian_control::global::operations::{Kind, Work};
use meridian_control::global::{GlobalState, RegionStatus};
use meridian_control::region::RegionState;

pub(super) fn list(global: &GlobalState, region: &RegionState) -> RecoveryHistory {
    let tests = region.restore_tests().into_iter().map(|test| RestoreTest {
        region: region.name().to_owned(),
        table: test.table,
        ended_ms: test.ended_ms,
        restore_ms: test.restore_ms,
        error: test.error,
    });
    RecoveryHistory {
        restore_tests: tests.collect(),
        tests_dropped_until_ms: region.tests_dropped_until_ms(),
        outages: global.regions().keys().filter_map(|name| last_outage(global, name)).collect(),
    }
}

fn last_outage(global: &GlobalState, region: &str) -> Option<RegionOutage> {
    let completed_ms = |kind: Kind| {
        let operation = global.operation(region, kind).filter(|it| it.is_completed())?;
        operation.ended.as_ref().map(|(at_ms, _)| *at_ms)
    };
    let Work::Failback(failback) = &global.operation(region, Kind::Failback)?.work else {
        return None;
    };
    let lost_ms = failback.away_since_ms;
    let returned_ms = completed_ms(Kind::Failback);
    let is_returning = global.regions().get(region)?.status == RegionStatus::Recovering;
    // An evacuation is not an outage. A later evacuation overwrites the record that identifies an earlier one as
    // planned.
    let evacuation = global.operation(region, Kind::Evacuate);
    let is_planned = lost_ms.is_some_and(|lost_ms| {
        completed_ms(Kind::Evacuate) == Some(lost_ms)
            || evacuation.is_some_and(|it| it.started_ms > lost_ms)
    });
    ((returned_ms.is_some() || is_returning) && !is_planned).then(|| RegionOutage {
        region: region.to_owned(),
        lost_ms,
        returned_ms,
    })
}
