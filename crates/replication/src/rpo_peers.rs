//! Decides which acknowledgements count towards a table's RPO limit, and when the limit is waived.
//!
//! # Invariants
//!
//! - A waiver requires a current global state. A region that the state does not list is expected to acknowledge, and a
//!   node that may be replaying old entries of the global group grants no waiver.
//!
//! Tested below.

use crate::regions::Regions;
use meridian_base::TableId;
use meridian_control::global::{GlobalState, RegionStatus, RpoRole};
use meridian_control::table::{GlobalSnapshot, ReplicaStatus};
use meridian_replica::partitions::rpo_gate::RpoPeers;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

impl Regions {
    /// `cataloged` is the region's copy of the table's record. The result includes a waiver only once the global state
    /// has been confirmed. The flag is true if a waiver is waiting for that confirmation.
    pub(crate) fn rpo_peers(&self, table: TableId, cataloged: &GlobalSnapshot) -> (RpoPeers, bool) {
        let was_confirmed = self.was_confirmed.load(Ordering::Acquire);
        let global = self.global.borrow();
        let snapshot = global.table_by_id(table).map(|known| known.snapshot());
        let newer = snapshot.as_ref().filter(|known| known.version > cataloged.version);
        let peers = peers(&global, self.own_name(), &newer.unwrap_or(cataloged).replicas);
        let is_withheld = peers.is_waived && !was_confirmed;
        (RpoPeers { is_waived: peers.is_waived && was_confirmed, ..peers }, is_withheld)
    }

    /// Whether acknowledgements to a region are marked so that they do not count towards its RPO limit. This stops the
    /// writes of a Lost region that still reaches the others but has not learned its status.
    pub(crate) fn withholds_renewal(&self, origin: u16) -> bool {
        let global = self.global.borrow();
        let record = global.region_numbered(origin);
        record.is_some_and(|(_, record)| record.status == RegionStatus::Lost)
    }
}

fn peers(global: &GlobalState, own: &str, replicas: &BTreeMap<String, ReplicaStatus>) -> RpoPeers {
    let serves = global.regions().get(own).is_some_and(|own| own.takes_traffic());
    let mut peers = RpoPeers::default();
    let mut roles = Vec::new();
    for (name, replica) in replicas.iter().filter(|(name, _)| *name != own) {
        let region = global.regions().get(name);
        let role = RpoRole::of(*replica, region.map(|it| &it.status));
        peers.counted.extend(region.filter(|_| role.counts).map(|region| region.id.number));
        rt::planted!(RpoByStatus, continue);
        roles.push(role);
    }
    peers.is_waived = RpoRole::is_limit_waived(serves, &roles);
    peers
}

#[cfg(test)]
mod tests {
    use super::*;
    use RegionStatus::{Evacuated, Lost, Recovering};
    use ReplicaStatus::{Active, Creating, Deleting};
    use meridian_base::LogIndex;
    use meridian_control::global::Command;
    use meridian_control::table::{BillingMode, TableDefinition};
    use meridian_model::{KeyAttribute, KeyKind, KeySchema};
    use std::sync::Arc;

    const TABLE: TableId = TableId(7);

    /// Three regions after these changes of status.
    fn state_after(moves: &[(&str, RegionStatus)]) -> GlobalState {
        let mut global = GlobalState::new();
        let regions = ["a", "b", "c"].map(str::to_owned).to_vec();
        let init = Command::InitCluster { cluster: "c".to_owned(), regions, at_ms: 1 };
        global.apply(LogIndex(1), &init).unwrap();
        for (index, (region, to)) in (2..).zip(moves) {
            let expected_epoch = global.regions()[*region].epoch;
            let region = (*region).to_owned();
            let step = Command::SetRegionState { region, to: to.clone(), expected_epoch, at_ms: 2 };
            global.apply(LogIndex(index), &step).unwrap();
        }
        global
    }

    /// The table is in `a` and `b`.
    fn replicas(other: ReplicaStatus) -> BTreeMap<String, ReplicaStatus> {
        [("a".to_owned(), Active), ("b".to_owned(), other)].into()
    }

    fn after(moves: &[(&str, RegionStatus)], replica: ReplicaStatus) -> (Vec<u16>, bool) {
        let peers = peers(&state_after(moves), "a", &replicas(replica));
        (peers.counted.into_iter().collect(), peers.is_waived)
    }

    /// Region `a`, whose global state has the table at version 2, with the replica in `b` being created.
    fn region_that_saw_the_backfill() -> Regions {
        let mut global = state_after(&[]);
        let definition = TableDefinition {
            attributes: vec![KeyAttribute::new("pk", KeyKind::S)],
            key: KeySchema::simple("pk", KeyKind::S),
            local_indexes: Vec::new(),
            global_indexes: Vec::new(),
            billing: BillingMode::PayPerRequest,
            throughput: None,
            stream: None,
            class: None,
            deletion_protection: false,
            on_demand: Default::default(),
            warm: None,
            encryption: None,
            ttl: None,
            overrides: BTreeMap::new(),
            scaling: Vec::new(),
        };
        let name = || "t".to_owned();
        let at_ms = 3;
        let create = Command::CreateGlobalTable {
            name: name(),
            table: TABLE,
            definition,
            region: "a".to_owned(),
            at_ms,
        };
        global.apply(LogIndex(2), &create).unwrap();
        let add = Command::AddReplica { name: name(), region: "b".to_owned(), at_ms };
        global.apply(LogIndex(3), &add).unwrap();
        let (_, global) = tokio::sync::watch::channel(Arc::new(global));
        Regions::new("a".to_owned(), Arc::default(), global)
    }

    #[test]
    fn a_waiver_needs_the_newer_record_and_a_confirmed_global_state() {
        let regions = region_that_saw_the_backfill();
        let waiver = |version| {
            let cataloged =
                GlobalSnapshot { version, replicas: replicas(Active), ..Default::default() };
            let (peers, is_withheld) = regions.rpo_peers(TABLE, &cataloged);
            (peers.is_waived, is_withheld)
        };
        assert_eq!((waiver(1), waiver(3)), ((false, true), (false, false)));
        regions.was_confirmed.store(true, Ordering::Release);
        assert_eq!((waiver(1), waiver(3)), ((true, false), (false, false)));
    }

    #[test]
    fn the_limit_is_waived_only_while_no_other_replica_is_in_service() {
        let draining = RegionStatus::Draining { target: "a".to_owned() };
        assert_eq!(after(&[], Active), (vec![2], false));
        assert_eq!(after(&[("b", draining), ("b", Evacuated)], Active), (vec![2], false));
        assert_eq!(after(&[("b", Lost)], Active), (vec![], true));
        assert_eq!(after(&[("b", Lost), ("b", Recovering)], Active), (vec![2], true));
        assert_eq!(after(&[], Creating), (vec![], true));
        assert_eq!(after(&[], Deleting), (vec![], true));
    }

    #[test]
    fn a_region_that_is_lost_or_knows_nothing_has_no_waiver() {
        assert_eq!(after(&[("b", Lost), ("a", Lost)], Active), (vec![], false));
        assert_eq!(peers(&GlobalState::new(), "a", &replicas(Active)), RpoPeers::default());
    }
}
