//! The role of a witness: a region that votes, but serves no clients.
//!
//! # Invariants
//!
//! - A witness has no replica of a global table, and is not the target of a drain. It can be the witness of a strong table.
//!
//! Tested below.

use crate::global::{CommandResult, Done, GlobalState, Refusal};

impl GlobalState {
    pub fn is_witness(&self, region: &str) -> bool {
        self.regions.get(region).is_some_and(|record| record.is_witness)
    }

    /// Whether the region is a witness that stores no strong table, so that no request depends on it.
    pub(in crate::global) fn is_empty_witness(&self, region: &str) -> bool {
        let strong = self.tables.values().filter_map(|table| table.strong.as_ref());
        let mut witnesses = strong.filter_map(|strong| strong.witness.as_ref());
        self.is_witness(region) && witnesses.all(|witness| witness.region != region)
    }

    pub fn check_not_witness(&self, region: &str) -> Result<(), Refusal> {
        if self.is_witness(region) {
            return Err(Refusal::Witness { region: region.to_owned() });
        }
        Ok(())
    }

    /// Sets or clears the role. The proposer must check that the region has no regional tables, which this state does
    /// not list.
    pub(in crate::global) fn set_witness(&mut self, name: &str, is_witness: bool) -> CommandResult {
        if is_witness {
            self.check_new_witness(name)?;
        }
        let region = self.regions.get_mut(name).ok_or(Refusal::RegionNotFound)?;
        region.is_witness = is_witness;
        Ok(Done::Changed)
    }

    fn check_new_witness(&self, name: &str) -> Result<(), Refusal> {
        if let Some(replica) = self.tables.values().find_map(|table| table.replicas.get(name)) {
            return Err(Refusal::ReplicaInUse { status: replica.status });
        }
        if self.region_draining_to(name).is_some() {
            return Err(Refusal::StaleOperation);
        }
        if !self.another_region_serves(name) {
            return Err(Refusal::LastRegion);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feature_level::FeatureLevel;
    use crate::global::tests::Cluster;
    use crate::global::{Command, RegionStatus};
    use crate::tests::check;

    fn declare(region: &str) -> Command {
        Command::SetWitness { region: region.to_owned(), is_witness: true }
    }

    /// The regions `a` and `b` have a table, and `w` is a witness.
    fn cluster() -> Cluster {
        let mut cluster = Cluster::of(&["w", "a", "b"], 1);
        cluster.add_table("t", &["a", "b"]);
        cluster.finalize(FeatureLevel::FLOOR);
        cluster.done(declare("w"));
        cluster
    }

    #[test]
    fn a_witness_does_not_count_as_a_region_that_takes_traffic() {
        let mut cluster = cluster();
        let to_witness = RegionStatus::Draining { target: "w".to_owned() };
        assert!(matches!(cluster.moved("a", to_witness), Err(Refusal::Witness { .. })));
        cluster.moved("a", RegionStatus::Lost).unwrap();
        assert_eq!(cluster.moved("b", RegionStatus::Lost), Err(Refusal::LastRegion));
        cluster.moved("w", RegionStatus::Lost).unwrap();
    }

    #[test]
    fn a_witness_has_no_replica() {
        let mut cluster = cluster();
        assert!(matches!(cluster.refused(declare("a")), Refusal::ReplicaInUse { .. }));
        let add = Command::AddReplica { name: "t".to_owned(), region: "w".to_owned(), at_ms: 1 };
        let add = cluster.state.if_table_unchanged("t", add);
        assert!(matches!(cluster.refused(add.clone()), Refusal::Witness { .. }));
        cluster.done(Command::SetWitness { region: "w".to_owned(), is_witness: false });
        cluster.done(add);
    }

    #[test]
    fn a_region_that_traffic_needs_cannot_become_a_witness() {
        let mut cluster = Cluster::of(&["a", "b"], 1);
        cluster.finalize(FeatureLevel::FLOOR);
        cluster.moved("a", RegionStatus::Draining { target: "b".to_owned() }).unwrap();
        assert_eq!(cluster.refused(declare("b")), Refusal::StaleOperation);
        cluster.moved("a", RegionStatus::Evacuated).unwrap();
        assert_eq!(cluster.refused(declare("b")), Refusal::LastRegion);
    }

    #[test]
    fn the_role_matches_its_samples() {
        let sample = include_bytes!("../../../samples/witness-command-1.bin");
        check("witness-command-1", sample, &[declare("b")]);
        let mut cluster = Cluster::of(&["a", "b"], 0);
        cluster.finalize(FeatureLevel::FLOOR);
        cluster.done(declare("b"));
        let sample = include_bytes!("../../../samples/witness-state-3.bin");
        check("witness-state-3", sample, &[cluster.state]);
    }
}
