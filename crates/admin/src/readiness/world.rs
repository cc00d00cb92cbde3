//! Follows a write from a router to the region that commits it, in a cluster in which some regions are down.
//!
//! The steps are those of `server::router::forward`, `replica::items::write_region` and `replication::rpo_peers`, in the
//! same order. A change there needs its counterpart here.
//!
//! Tested by `readiness/tests.rs`, and against real clusters by `tests/operations/regions/test_readiness.py`.

use super::evidence::{Cluster, Table};
use crate::types::{GlobalTableFacts, RegionState, ReplicaState, RoutedRegion, RouterStatus};
use meridian_control::global::STANDBY_LAG_MS_MAX;
use std::collections::BTreeSet;

/// Why a write fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle<'e> {
    /// The router has no region for its traffic.
    NoRegion,
    /// Every region that has the table is down.
    NoCopy,
    /// This region has the table, but the router does not send its requests there.
    NotRouted(&'e str),
    WriteRegion(&'e str),
    /// No other region confirms the writes of this one.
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

/// The regions on which a write depends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Path<'e> {
    /// The router's current region, unless the write goes directly to the table's write region.
    pub current: Option<&'e str>,
    /// The region that receives it from the router.
    pub entry: &'e str,
    /// The region that commits it.
    pub region: &'e str,
}

#[derive(Clone)]
pub(super) struct World<'e> {
    pub cluster: &'e Cluster<'e>,
    live: BTreeSet<u64>,
    /// The regions in which most nodes live.
    up: BTreeSet<&'e str>,
    /// The regions in which no node lives.
    silent: BTreeSet<&'e str>,
    lost: BTreeSet<&'e str>,
    /// The standby that has replaced the last serving region.
    pub reactivated: Option<&'e str>,
}

fn routed<'r>(router: &'r RouterStatus, region: &str) -> Option<&'r RoutedRegion> {
    router.regions.iter().find(|routed| routed.name == region)
}

impl<'e> World<'e> {
    /// The cluster as it is, except that the nodes of `gone` have died.
    pub(super) fn without(cluster: &'e Cluster<'e>, gone: Option<&str>) -> World<'e> {
        let (live, up, silent, lost) = Default::default();
        let mut world = World { cluster, live, up, silent, lost, reactivated: None };
        for region in cluster.regions() {
            let (name, mut live) = (region.name.as_str(), region.nodes.clone());
            live.retain(|id| gone != Some(name) && cluster.live.contains(id));
            if live.is_empty() {
                world.silent.insert(name);
            } else if live.len() * 2 > region.nodes.len() {
                world.up.insert(name);
            }
            if region.state == RegionState::Lost {
                world.lost.insert(name);
            }
            world.live.extend(live);
        }
        world
    }

    /// The same after the silent regions were marked Lost, unless the global group would refuse that.
    pub(super) fn marked(&self) -> World<'e> {
        let mut marked = self.clone();
        marked.reactivated = self.standby();
        if let Some(standby) = marked.reactivated {
            marked.lost.remove(standby);
        }
        if marked.has_serving_region() {
            marked.lost.extend(self.silent.iter().copied());
        }
        marked
    }

    /// Whether `other` has a replica of one of the global tables of `region`, or there is no such table.
    fn has_tables_of(&self, other: &str, region: &str) -> bool {
        let has = |table: &GlobalTableFacts, name: &str| {
            table.replicas.iter().any(|it| it.region == name)
        };
        let tables = self.cluster.newest.global_tables.iter().filter(|table| has(table, region));
        let mut tables = tables.peekable();
        tables.peek().is_none() || tables.any(|table| has(table, other))
    }

    /// A silent region whose traffic no running region in service could take.
    fn last_serving(&self) -> Option<&'e str> {
        self.unmarked().into_iter().find(|failed| {
            let replaces =
                |other: &&str| self.takes_traffic(other) && self.has_tables_of(other, failed);
            self.takes_traffic(failed) && !self.up.iter().any(replaces)
        })
    }

    /// The region that is reactivated in its place, as `control::global::last_region` chooses it.
    fn standby(&self) -> Option<&'e str> {
        let failed = self.last_serving()?;
        let mut names = self.region_names();
        names
            .retain(|name| self.is_up(name) && !self.takes_traffic(name) && !self.is_witness(name));
        names.retain(|name| self.has_tables_of(name, failed) || !self.has_serving_region());
        names.into_iter().min_by_key(|name| (!self.has_tables_of(name, failed), self.is_lost(name)))
    }

    /// Whether there is a standby that is Lost, or is not known to be current.
    pub(super) fn has_unsafe_standby(&self) -> bool {
        let Some((failed, standby)) = self.last_serving().zip(self.standby()) else { return false };
        let is_behind = |table: &Table<'e>| {
            let is_replicated = table.global.is_some_and(|global| !global.is_strong)
                && table.is_complete_in(failed)
                && table.is_complete_in(standby);
            is_replicated && table.lag_ms(failed, standby).is_none_or(|ms| ms >= STANDBY_LAG_MS_MAX)
        };
        self.is_lost(standby) || self.cluster.tables.values().any(is_behind)
    }

    pub(super) fn is_witness(&self, region: &str) -> bool {
        self.cluster.region(region).is_some_and(|region| region.is_witness)
    }

    /// The oldest first.
    pub(super) fn region_names(&self) -> Vec<&'e str> {
        self.cluster.regions().iter().map(|region| region.name.as_str()).collect()
    }

    pub(super) fn is_up(&self, region: &str) -> bool {
        self.up.contains(region)
    }

    pub(super) fn is_silent(&self, region: &str) -> bool {
        self.silent.contains(region)
    }

    pub(super) fn is_lost(&self, region: &str) -> bool {
        self.lost.contains(region) || self.cluster.region(region).is_none()
    }

    /// Whether a region serves its own tables, even if it takes no other traffic.
    pub(super) fn is_running(&self, region: &str) -> bool {
        self.is_up(region) && !self.is_lost(region)
    }

    pub(super) fn takes_traffic(&self, region: &str) -> bool {
        let state = self.cluster.region(region).map(|region| &region.state);
        let is_in_service = matches!(state, Some(RegionState::Active | RegionState::Draining))
            || self.reactivated == Some(region);
        is_in_service && !self.is_lost(region) && !self.is_witness(region)
    }

    pub(super) fn has_serving_region(&self) -> bool {
        self.up.iter().any(|region| self.takes_traffic(region))
    }

    /// The silent regions that are not Lost.
    pub(super) fn unmarked(&self) -> Vec<&'e str> {
        self.silent.difference(&self.lost).copied().collect()
    }

    fn is_majority(&self, voters: &[u64]) -> bool {
        voters.iter().filter(|id| self.live.contains(*id)).count() * 2 > voters.len()
    }

    pub(super) fn has_global_majority(&self) -> bool {
        self.is_majority(&self.cluster.newest.global_voters)
    }

    /// Whether the `auto` policy marks the silent regions Lost, as `control::global::silence` decides it.
    pub(super) fn marks_automatically(&self) -> bool {
        let mut others = self.region_names();
        others.retain(|region| !self.is_lost(region));
        let reporters = others.iter().filter(|region| self.is_up(region)).count();
        let is_evacuated = |name: &str| {
            self.cluster.region(name).is_some_and(|it| it.state == RegionState::Evacuated)
        };
        let is_replaced = self.last_serving().is_none_or(|failed| {
            self.standby().is_some_and(|standby| self.has_tables_of(standby, failed))
                && !self.has_unsafe_standby()
                && self.cluster.newest.has_takeovers
        });
        self.cluster.nodes.iter().all(|node| node.has_auto_policy)
            && is_replaced
            && self.has_global_majority()
            && reporters * 2 > others.len().saturating_sub(1)
            && !self.unmarked().into_iter().any(is_evacuated)
    }

    /// Stands for clients that use `preferred` while they can, and otherwise the oldest region in service.
    pub(super) fn assumed_router(&self, preferred: &str) -> RouterStatus {
        let names = self.region_names();
        let order = std::iter::once(preferred).chain(names.iter().copied());
        let order = Vec::from_iter(order.filter(|it| self.takes_traffic(it)).map(str::to_owned));
        let regions = names.iter().map(|name| RoutedRegion {
            name: (*name).to_owned(),
            healthy: true,
            ..RoutedRegion::default()
        });
        RouterStatus {
            region: order.first().cloned().unwrap_or_default(),
            regions: regions.collect(),
            failover_order: Some(order),
            ..RouterStatus::default()
        }
    }

    /// The region, if it runs and the router reaches it.
    fn reached(&self, router: &RouterStatus, region: &str) -> Option<&'e str> {
        let is_reached = routed(router, region).is_some_and(|it| it.healthy);
        self.up.get(region).copied().filter(|_| is_reached && !self.is_lost(region))
    }

    /// The regions that can take a router's traffic, in the order in which it tries them.
    fn usable(&self, router: &RouterStatus) -> Vec<&'e str> {
        let mut order = vec![router.region.as_str()];
        order.extend(self.reactivated);
        match &router.failover_order {
            Some(others) => order.extend(others.iter().map(String::as_str)),
            // The router is of an earlier release, or only its metrics could be read.
            None => {
                let configured = router.regions.iter().map(|it| &it.name);
                let names = router.group.iter().flatten().chain(configured).map(String::as_str);
                order.extend(names.filter(|name| {
                    self.takes_traffic(name) && routed(router, name).is_some_and(|it| !it.abandoned)
                }));
            }
        }
        order.into_iter().filter_map(|name| self.reached(router, name)).collect()
    }

    /// The region in which a router settles.
    pub(super) fn target(&self, router: &RouterStatus) -> Option<&'e str> {
        let usable = self.usable(router);
        let is_left = |name: &str| {
            router.leave_degraded && routed(router, name).is_some_and(|it| it.degraded)
        };
        usable.iter().copied().find(|name| !is_left(name)).or(usable.first().copied())
    }

    pub(super) fn write(
        &self,
        router: &RouterStatus,
        table: &Table<'e>,
    ) -> Result<Path<'e>, Obstacle<'e>> {
        let writer = table.global.and_then(|global| self.write_region(global));
        let knows_routes = router.regions.iter().any(|it| it.knows_tables != Some(false));
        let detour = writer.filter(|_| knows_routes).and_then(|it| self.reached(router, it));
        if let Some(entry) = detour {
            return Ok(Path { current: None, entry, region: self.accept(table, entry)? });
        }
        let current = self.target(router).ok_or(Obstacle::NoRegion)?;
        let first = match table.id_in(current) {
            Some(_) => current,
            None => self.home(router, table, current)?,
        };
        let path = |entry: &'e str| {
            self.accept(table, entry).map(|region| Path { current: Some(current), entry, region })
        };
        match path(first) {
            Err(refusal @ Obstacle::RpoLimit(_)) => {
                let mut others = self.usable(router);
                others.retain(|region| table.is_complete_in(region));
                others.into_iter().find_map(|region| path(region).ok()).ok_or(refusal)
            }
            outcome => outcome,
        }
    }

    /// Where a router sends the requests for a table that its current region lacks.
    fn home(
        &self,
        router: &RouterStatus,
        table: &Table<'e>,
        current: &str,
    ) -> Result<&'e str, Obstacle<'e>> {
        let mut homes = self.region_names();
        homes.retain(|region| self.is_running(region) && table.id_in(region).is_some());
        let any = *homes.first().ok_or(Obstacle::NoCopy)?;
        homes.retain(|region| {
            routed(router, region).is_some_and(|it| it.healthy && it.knows_tables != Some(false))
        });
        let rank = |name: &str| {
            let target = self.cluster.region(name).and_then(|it| it.evacuated_to.as_deref());
            let is_abandoned = routed(router, name).is_some_and(|it| it.abandoned);
            (target != Some(current), is_abandoned || !self.takes_traffic(name))
        };
        homes.into_iter().min_by_key(|name| rank(name)).ok_or(Obstacle::NotRouted(any))
    }

    fn write_region(&self, global: &'e GlobalTableFacts) -> Option<&'e str> {
        let writer = global.write_region.as_deref()?;
        let mut successors = global.successors.iter().map(String::as_str);
        let successor = successors.find(|region| !self.is_lost(region));
        let is_complete = |name: &&str| {
            global.replicas.iter().any(|it| it.region == *name && it.state == ReplicaState::Active)
        };
        let successor = successor.or(self.reactivated.filter(is_complete));
        Some(successor.filter(|_| self.is_lost(writer)).unwrap_or(writer))
    }

    /// The region that commits a write which a node of `entry` has received.
    fn accept(&self, table: &Table<'e>, entry: &'e str) -> Result<&'e str, Obstacle<'e>> {
        if table.copy_in(entry).is_some_and(|copy| copy.lacks_policy) {
            return Err(Obstacle::Policy(entry));
        }
        let region = match table.global_in(entry) {
            Some(global) if global.is_strong => return self.accept_strong(table, global, entry),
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
        let region = match self.write_region(global) {
            Some(writer) if self.is_up(writer) => writer,
            Some(writer) => return Err(Obstacle::WriteRegion(writer)),
            None if table.is_complete_in(entry) => entry,
            None => {
                let mut sources = self.region_names();
                sources.retain(|it| self.is_running(it) && table.is_complete_in(it));
                let source = sources.into_iter().min_by_key(|it| !self.takes_traffic(it));
                let source = source.filter(|_| self.cluster.newest.has_takeovers);
                source.ok_or(Obstacle::Incomplete(entry))?
            }
        };
        let replica = global.replicas.iter().find(|replica| replica.region == region);
        match replica.and_then(|replica| replica.heir.as_deref()) {
            Some(_) if self.reactivated == Some(region) => Ok(region),
            Some(heir) if self.is_up(heir) => Ok(heir),
            Some(_) => Err(Obstacle::Frozen(region)),
            None => Ok(region),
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
        peers.retain(|peer| peer.region != region && !self.is_lost(&peer.region));
        let is_confirmed = peers.iter().any(|peer| {
            peer.confirms_writes
                && self.is_up(&peer.region)
                && table.lag_ms(region, &peer.region).is_none_or(|ms| ms < limit_ms)
        });
        let is_waived = self.takes_traffic(region) && !peers.iter().any(|peer| peer.is_awaited);
        if is_confirmed || is_waived { Ok(()) } else { Err(Obstacle::RpoLimit(region)) }
    }

    fn accept_strong(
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
