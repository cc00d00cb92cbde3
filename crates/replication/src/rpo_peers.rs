//! Decides which acknowledgements count towards a table's RPO limit, and when the limit is waived.
//!
//! # Invariants
//!
//! - A waiver needs knowledge. A region that the global state does not list is expected to acknowledge.
//!
//! Tested below.

use crate::regions::Regions;
use meridian_control::feature_level::Feature;
use meridian_control::global::{GlobalState, RegionStatus};
use meridian_control::region::TableRecord;
use meridian_control::table::ReplicaStatus;
use meridian_raft::rt;
use meridian_replica::partitions::rpo_gate::RpoPeers;
use std::collections::BTreeMap;

impl Regions {
    pub(crate) fn rpo_peers(&self, table: &TableRecord) -> RpoPeers {
        let global = self.global.borrow();
        // The global state is newer than the catalog, except while a restarted node replays it.
        let snapshot = global.table_by_id(table.id).map(|known| known.snapshot());
        let snapshot = snapshot.as_ref().or(table.global.as_ref());
        snapshot.map(|known| peers(&global, self.own(), &known.replicas)).unwrap_or_default()
    }

    /// Whether acknowledgements to a region are marked so that they do not count. This stops a Lost region that still
    /// reaches the others but has not learned its status.
    pub(crate) fn withholds_renewal(&self, origin: u16) -> bool {
        let global = self.global.borrow();
        let record = global.region_numbered(origin);
        record.is_some_and(|(_, record)| record.status == RegionStatus::Lost)
            && global.feature_level().allows(Feature::RpoLimit)
    }
}

fn peers(global: &GlobalState, own: &str, replicas: &BTreeMap<String, ReplicaStatus>) -> RpoPeers {
    let serves = global.regions().get(own).is_some_and(|own| own.status.takes_traffic());
    let mut peers = RpoPeers { is_waived: serves, ..RpoPeers::default() };
    for (name, replica) in replicas.iter().filter(|(name, _)| *name != own) {
        let region = global.regions().get(name);
        let (counts, is_expected) = match (replica, region.map(|region| &region.status)) {
            (ReplicaStatus::CreationFailed | ReplicaStatus::Deleting, _)
            | (_, Some(RegionStatus::Lost)) => (false, false),
            // Waiting for a backfill or a failback would stop the only region that serves the table.
            (ReplicaStatus::Creating, _) | (_, Some(RegionStatus::Recovering)) => (true, false),
            (ReplicaStatus::Active, _) => (true, true),
        };
        peers.counted.extend(region.filter(|_| counts).map(|region| region.id.number));
        peers.is_waived &= !is_expected || rt::is_planted(rt::Planted::RpoByStatus);
    }
    peers
}

#[cfg(test)]
mod tests {
    use super::*;
    use RegionStatus::{Evacuated, Lost, Recovering};
    use ReplicaStatus::{Active, Creating, Deleting};
    use meridian_base::LogIndex;
    use meridian_control::global::Command;

    /// The peers of `a`, whose table is also in `b`. The third region has no replica.
    fn after(moves: &[(&str, RegionStatus)], replica: ReplicaStatus) -> (Vec<u16>, bool) {
        let mut global = GlobalState::new();
        let regions = ["a", "b", "c"].map(str::to_owned).to_vec();
        let init = Command::InitCluster { cluster: "c".to_owned(), regions, at_ms: 1 };
        global.apply(LogIndex(1), &init).unwrap();
        for (index, (region, to)) in (2..).zip(moves) {
            let (expected_epoch, region) = (global.regions()[*region].epoch, (*region).to_owned());
            let step = Command::SetRegionState { region, to: to.clone(), expected_epoch, at_ms: 2 };
            global.apply(LogIndex(index), &step).unwrap();
        }
        let replicas = [("a".to_owned(), Active), ("b".to_owned(), replica)].into();
        let peers = peers(&global, "a", &replicas);
        (peers.counted.into_iter().collect(), peers.is_waived)
    }

    #[test]
    fn the_limit_is_waived_only_while_no_other_replica_is_in_service() {
        let draining = RegionStatus::Draining { target: "a".to_owned() };
        assert_eq!(after(&[], Active), (vec![2], false));
        assert_eq!(after(&[("b", draining), ("b", Evacuated)], Active), (vec![2], false));
        assert_eq!(after(&[("b", Lost)], Active), (vec![], true));
        assert_eq!(after(&[("b", Lost), ("b", Recovering)], Active), (vec![2], true));
        assert_eq!(after(&[], Creating), (vec![2], true));
        assert_eq!(after(&[], Deleting), (vec![], true));
    }

    #[test]
    fn a_region_that_is_lost_or_knows_nothing_has_no_waiver() {
        assert_eq!(after(&[("b", Lost), ("a", Lost)], Active), (vec![], false));
        let replicas = [("a".to_owned(), Active), ("b".to_owned(), Active)].into();
        assert_eq!(peers(&GlobalState::new(), "a", &replicas), RpoPeers::default());
    }
}
