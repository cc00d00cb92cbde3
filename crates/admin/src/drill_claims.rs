//! Decides which changes to regions and write regions a drill has caused. Both the drill and the cluster use these
//! rules to undo a drill.
//!
//! Each change of state raises a region's epoch by one. Before it acts, a drill records the epochs and states that its
//! action can lead to. Any other combination is someone else's change, and the region is left alone.
//!
//! # Invariants
//!
//! - An application table is moved only to its journaled write region, and only if the drill disrupted that region.
//! - A table that leaves a region in service was moved by the operator, whose choice replaces the journaled one.
//!
//! Tested below, and by `safety/routes.rs` of `meridian-drill`.

use crate::types::{RegionState, RegionSummary, TableRoute};
use meridian_control::drills::lease::{Claims, RegionClaim, SeenRoute};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegionChange {
    Evacuate,
    Fail,
    /// A failback, or the abort of an evacuation.
    Failback,
}

/// A region is in a state that the drill did not cause.
#[derive(Debug, thiserror::Error)]
#[error("{}", changed_by_others_message(.0))]
pub struct ChangedByOthers(pub RegionSummary);

fn changed_by_others_message(RegionSummary { name, state, epoch }: &RegionSummary) -> String {
    let text = format!(
        "{name} was changed by an operator or by the cluster during the drill, and is left alone: it is {state} at epoch {epoch}"
    );
    match state {
        RegionState::Active => text,
        _ => format!("{text}; `meridian failback {name}` returns it to service"),
    }
}

/// Whether the drill's claim accounts for the region's state. With `auto_fail`, the cluster itself may have marked the
/// disrupted region Lost, and failed it back.
pub fn explains(claim: &RegionClaim, region: &RegionSummary, auto_fail: bool) -> bool {
    claim.expected.iter().any(|(epoch, state)| {
        let is_automatic = auto_fail && claim.disrupted && state != "Lost";
        match (region.epoch.checked_sub(*epoch), &region.state) {
            (Some(0), present) => *state == present.as_str(),
            (Some(1), RegionState::Lost)
            | (Some(2), RegionState::Recovering)
            | (Some(3), RegionState::Active) => is_automatic,
            _ => false,
        }
    })
}

/// The epochs and states through which a change can take a region, beginning with the present one.
pub fn outcomes(region: &RegionSummary, change: RegionChange) -> Vec<(u64, String)> {
    use RegionChange::{Evacuate, Fail, Failback};
    let next: &[(u64, &str)] = match (change, region.state.as_str()) {
        // An abort advances the epoch of the Draining region first.
        (Evacuate, "Active") => {
            &[(1, "Draining"), (2, "Evacuated"), (2, "Active"), (2, "Draining"), (3, "Active")]
        }
        (Evacuate | Failback, "Draining") => {
            &[(1, "Evacuated"), (1, "Active"), (1, "Draining"), (2, "Active")]
        }
        (Evacuate, _) => &[],
        // For a Lost region, this confirms an automatic loss.
        (Fail, _) => &[(1, "Lost")],
        (Failback, "Active" | "Recovering") => &[(1, "Active")],
        (Failback, _) => &[(1, "Recovering"), (2, "Active")],
    };
    let all = std::iter::once((0, region.state.as_str())).chain(next.iter().copied());
    all.map(|(steps, state)| (region.epoch + steps, state.to_owned())).collect()
}

/// Whether a region is out of service, or the drill has requested that. An evacuation moves the region's tables before
/// its state changes.
fn displaces_tables(claims: &Claims, region: &str, regions: &[RegionSummary]) -> bool {
    let mut expected = claims.regions.get(region).into_iter().flat_map(|claim| &claim.expected);
    regions.iter().any(|it| it.name == region && it.state != RegionState::Active)
        || expected.any(|(_, state)| state != RegionState::Active.as_str())
}

/// Records the table moves that have completed since the previous call, and adopts those of the operator. Call this
/// before each change to a region, because the change hides the cause of earlier moves.
pub fn record_moves(claims: &mut Claims, regions: &[RegionSummary], routes: &[TableRoute]) {
    for route in routes.iter().filter(|route| !route.is_moving) {
        let Some(seen) = claims.seen_routes.get(&route.table) else {
            continue;
        };
        let Some(current) = &route.write_region else {
            continue;
        };
        // A node that was cut off reports an earlier route.
        if route.epoch < seen.epoch || *current == seen.write_region {
            continue;
        }
        if !displaces_tables(claims, &seen.write_region, regions) {
            claims.write_regions.insert(route.table.clone(), current.clone());
        }
        let seen = SeenRoute { write_region: current.clone(), epoch: route.epoch };
        claims.seen_routes.insert(route.table.clone(), seen);
    }
}

/// The tables that have left `region` for another write region. Only an operator removes a write region.
pub fn moved_from(claims: &Claims, region: &str, routes: &[TableRoute]) -> Vec<String> {
    let has_left = |route: &&TableRoute| {
        claims.write_regions.get(&route.table).is_some_and(|original| original == region)
            && route.write_region.as_ref().is_some_and(|current| current != region)
    };
    routes.iter().filter(has_left).map(|route| route.table.clone()).collect()
}

/// A warning about the tables of a region that is left alone.
pub fn unrestored_write_regions_warning(claims: &Claims, region: &str) -> Option<String> {
    let recorded = claims.write_regions.iter().filter(|(_, original)| *original == region);
    let tables: Vec<&str> = recorded.map(|(table, _)| table.as_str()).collect();
    (!tables.is_empty()).then(|| {
        format!(
            "tables may have left their write region {region}; when it is in service, \
             `meridian admin table move {} --to {region}` moves them back",
            tables.join(",")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(state: &str, epoch: u64) -> RegionSummary {
        RegionSummary { name: "r".into(), state: state.to_owned().into(), epoch }
    }

    #[test]
    fn only_the_outcomes_of_the_drills_own_action_are_claimed() {
        let expected = outcomes(&view("Active", 4), RegionChange::Evacuate);
        let claim = RegionClaim { expected, disrupted: true, had_outage: false };
        for (state, epoch) in [("Active", 4), ("Draining", 5), ("Evacuated", 6), ("Active", 6)] {
            assert!(explains(&claim, &view(state, epoch), false), "{state} {epoch}");
        }
        // Marked Lost by an operator; failed back and evacuated again by an operator.
        assert!(!explains(&claim, &view("Lost", 7), false));
        assert!(!explains(&claim, &view("Evacuated", 10), true));
    }

    #[test]
    fn an_operators_failover_during_the_failback_of_an_active_region_is_not_claimed() {
        let expected = outcomes(&view("Active", 4), RegionChange::Failback);
        let claim = RegionClaim { expected, disrupted: true, had_outage: true };
        assert!(!explains(&claim, &view("Lost", 5), false));
    }

    #[test]
    fn a_lost_region_is_claimed_only_if_the_cluster_marks_disrupted_regions_itself() {
        let claim = |disrupted| RegionClaim {
            expected: vec![(1, "Active".into())],
            disrupted,
            had_outage: false,
        };
        assert!(explains(&claim(true), &view("Lost", 2), true));
        assert!(!explains(&claim(true), &view("Lost", 2), false));
        assert!(!explains(&claim(false), &view("Lost", 2), true));
        for failed_back in [view("Recovering", 3), view("Active", 4)] {
            assert!(explains(&claim(true), &failed_back, true));
            assert!(!explains(&claim(true), &failed_back, false));
        }
        assert!(!explains(&claim(true), &view("Active", 5), true));
    }
}
