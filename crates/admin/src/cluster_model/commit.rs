//! Whether a write that a node has received is committed, and in which region.
//!
//! The node's route comes from `meridian_routing::node_route`. The other checks compare the evidence with the nodes that
//! are alive.
//!
//! Tested by `readiness/tests.rs`.

use super::evidence::Table;
use super::world::World;
use crate::types::{GlobalTableFacts, ReplicaFacts, ReplicaState};
use meridian_control::global::{RegionStatus, RpoRole};
use meridian_control::table::ReplicaStatus;
use meridian_control::table_route::WriteRegion;
use meridian_routing::homes::{HomeRank, SourceCandidate, backfill_sources};
use meridian_routing::node_route::{LocalReplica, Route};

/// Why a write fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle<'e> {
    /// The router has no region for its traffic.
    NoRegion,
    /// Every region that has the table is down.
    NoCopy,
    /// This region has the table, but the router does not send its requests there.
    NotRouted(&'e str),
    WriteRegion(&'e str),
    /// The RPO limit stops this region's writes, because no other region acknowledges them.
    RpoLimit(&'e str),
    /// The replica in this region is incomplete, and cannot forward.
    Incomplete(&'e str),
    /// This region is evacuated, and forwards to one that is down.
    Frozen(&'e str),
    StrongQuorum,
    Quorum(&'e str),
    Policy(&'e str),
    FullDisks(&'e str),
}

impl<'e> World<'e> {
    /// The region that commits a write which a node of `entry` has received.
    pub(crate) fn accept(
        &self,
        table: &Table<'e>,
        entry: &'e str,
    ) -> Result<&'e str, Obstacle<'e>> {
        if table.copy_in(entry).is_some_and(|copy| copy.lacks_policy) {
            return Err(Obstacle::Policy(entry));
        }
        let region = match table.global_in(entry) {
            Some(global) if global.is_strong => {
                return self.strong_commit_region(table, global, entry);
            }
            Some(global) => {
                let region = self.forwarded_to(table, global, entry)?;
                self.check_rpo_limit(table, global, region)?;
                region
            }
            None => entry,
        };
        if table.copy_in(region).is_some_and(|copy| copy.lacks_quorum) {
            return Err(Obstacle::Quorum(region));
        }
        let short = self.cluster.nodes.iter().filter(|it| it.is_short_of_disk);
        let short = Vec::from_iter(short.map(|it| it.node));
        let mut nodes = self.cluster.region(region).into_iter().flat_map(|it| &it.nodes);
        match nodes.all(|id| short.contains(id) || !self.live.contains(id)) {
            true => Err(Obstacle::FullDisks(region)),
            false => Ok(region),
        }
    }

    fn forwarded_to(
        &self,
        table: &Table<'e>,
        global: &'e GlobalTableFacts,
        entry: &'e str,
    ) -> Result<&'e str, Obstacle<'e>> {
        let writer = self.write_region(global);
        let local = LocalReplica {
            table: table.name,
            region: entry,
            write_region: &WriteRegion {
                region: writer.map(str::to_owned),
                ..WriteRegion::default()
            },
            is_incomplete: !table.is_complete_in(entry),
            is_write_region_gone: writer
                .is_some_and(|name| global.replicas.iter().all(|it| it.region != name)),
        };
        let source = || self.backfill_source(table, entry).map(str::to_owned);
        let region = match local.route(None, || None, source) {
            Route::Here => entry,
            Route::WriteRegion(name, _) | Route::Source(name, _) => {
                let up = self.region_names().into_iter().find(|it| *it == name && self.is_up(it));
                up.ok_or(Obstacle::WriteRegion(writer.unwrap_or(entry)))?
            }
            Route::Incomplete | Route::Held => return Err(Obstacle::Incomplete(entry)),
        };
        let replica = global.replicas.iter().find(|replica| replica.region == region);
        match replica.and_then(|replica| replica.heir.as_deref()) {
            Some(_) if self.reactivated == Some(region) => Ok(region),
            Some(heir) if self.is_up(heir) => Ok(heir),
            Some(_) => Err(Obstacle::Frozen(region)),
            None => Ok(region),
        }
    }

    /// The region to which the incomplete replica in `entry` forwards, once the sources that are down have been replaced.
    fn backfill_source(&self, table: &Table<'e>, entry: &str) -> Option<&'e str> {
        let candidates = table.replicas().iter().filter_map(|replica| {
            Some(SourceCandidate {
                region: replica.region.as_str(),
                status: replica_status(&replica.state)?,
                is_region_lost: self.is_lost(&replica.region),
                rank: self.home_rank(&replica.region, entry),
            })
        });
        let sources = backfill_sources(candidates);
        sources.into_iter().find(|region| self.is_up(region))
    }

    /// The rank of `region` as the home of a table that `serving` lacks, according to the cluster's records.
    pub(crate) fn home_rank(&self, region: &str, serving: &str) -> HomeRank {
        let target = self.cluster.region(region).and_then(|it| it.evacuated_to.as_deref());
        let age_rank = self.cluster.regions().iter().position(|it| it.name == region);
        HomeRank {
            is_stale: false,
            was_evacuated_here: target == Some(serving),
            is_in_service: self.takes_traffic(region),
            number: age_rank.map(|rank| rank as u64),
        }
    }

    fn check_rpo_limit(
        &self,
        table: &Table<'e>,
        global: &GlobalTableFacts,
        region: &'e str,
    ) -> Result<(), Obstacle<'e>> {
        let Some(limit_ms) = global.rpo_limit_ms else { return Ok(()) };
        let mut peers = Vec::from_iter(&global.replicas);
        peers.retain(|peer| peer.region != region);
        let is_confirmed = peers.iter().any(|peer| {
            self.rpo_role(peer).counts
                && self.is_up(&peer.region)
                && table.lag_ms(region, &peer.region).is_none_or(|ms| ms < limit_ms)
        });
        let roles = Vec::from_iter(peers.iter().map(|peer| self.rpo_role(peer)));
        let is_waived = RpoRole::is_limit_waived(self.takes_traffic(region), &roles);
        if is_confirmed || is_waived { Ok(()) } else { Err(Obstacle::RpoLimit(region)) }
    }

    /// The reported role of a replica, unless its region has another status in this world.
    fn rpo_role(&self, replica: &ReplicaFacts) -> RpoRole {
        let reported = RpoRole { counts: replica.confirms_writes, is_expected: replica.is_awaited };
        let region = if self.is_lost(&replica.region) {
            RegionStatus::Lost
        } else if self.reactivated == Some(replica.region.as_str()) {
            RegionStatus::Active
        } else {
            return reported;
        };
        replica_status(&replica.state).map_or(reported, |status| RpoRole::of(status, Some(&region)))
    }

    fn strong_commit_region(
        &self,
        table: &Table<'e>,
        global: &GlobalTableFacts,
        entry: &'e str,
    ) -> Result<&'e str, Obstacle<'e>> {
        let reported = self.cluster.nodes.iter().filter_map(|it| it.strong_voters.get(table.name));
        let groups = Vec::from_iter(reported.flatten());
        let joined = table.regions_with(ReplicaState::Active);
        let serving = joined.iter().filter(|region| self.is_up(region)).count();
        let has_quorum = if groups.is_empty() {
            // No node that responded has a replica. Any two regions of a strong table have a majority.
            let witness = global.witness.as_deref();
            let up = serving + usize::from(witness.is_some_and(|it| self.is_up(it)));
            up * 2 > joined.len() + usize::from(witness.is_some())
        } else {
            groups.into_iter().all(|voters| self.is_majority(voters))
        };
        if has_quorum && serving > 0 { Ok(entry) } else { Err(Obstacle::StrongQuorum) }
    }
}

/// Returns `None` for a state that only a later release knows.
fn replica_status(state: &ReplicaState) -> Option<ReplicaStatus> {
    match state {
        ReplicaState::Creating => Some(ReplicaStatus::Creating),
        ReplicaState::CreationFailed => Some(ReplicaStatus::CreationFailed),
        ReplicaState::Active => Some(ReplicaStatus::Active),
        ReplicaState::Deleting => Some(ReplicaStatus::Deleting),
        ReplicaState::Other(_) => None,
    }
}
