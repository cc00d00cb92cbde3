//! A cluster in which some regions are down, and the state that its control groups would then record. The
//! decisions come from `meridian_control::global::failover`; this module supplies their inputs.
//!
//! Tested by `readiness/tests.rs`, and against real clusters by `tests/operations/regions/test_readiness.py`.

use super::evidence::{Cluster, Table};
use crate::types::{GlobalTableFacts, RegionState, ReplicaState, RoutedRegion, RouterStatus};
use meridian_control::global::failover::{self, RegionSummary, StandbyCondition};
use std::collections::BTreeSet;

#[derive(Clone)]
pub(crate) struct World<'e> {
    pub cluster: &'e Cluster<'e>,
    /// The nodes that are alive.
    pub live: BTreeSet<u64>,
    /// The regions in which a majority of the nodes is alive.
    up: BTreeSet<&'e str>,
    /// The regions in which no node is alive.
    silent: BTreeSet<&'e str>,
    lost: BTreeSet<&'e str>,
    /// The standby that has replaced the last serving region.
    pub reactivated: Option<&'e str>,
}

impl<'e> World<'e> {
    /// The cluster as it is, except that the nodes of `failed_region` have died.
    pub(crate) fn without(cluster: &'e Cluster<'e>, failed_region: Option<&str>) -> World<'e> {
        let mut world = World {
            cluster,
            live: BTreeSet::new(),
            up: BTreeSet::new(),
            silent: BTreeSet::new(),
            lost: BTreeSet::new(),
            reactivated: None,
        };
        for region in cluster.regions() {
            let name = region.name.as_str();
            let mut live = region.nodes.clone();
            live.retain(|id| failed_region != Some(name) && cluster.live.contains(id));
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

    /// This world after the silent regions were marked Lost, unless the global group would refuse that.
    pub(crate) fn with_silent_regions_lost(&self) -> World<'e> {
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

    /// The regions as the global group would record them in this world.
    pub(crate) fn summaries(&self) -> Vec<RegionSummary<'e>> {
        let regions = self.cluster.regions().iter().zip(0..).map(|(region, number)| {
            let name = region.name.as_str();
            let is_lost = self.is_lost(name);
            let is_unchanged = !is_lost && self.reactivated != Some(name);
            let is_away = matches!(region.state, RegionState::Evacuated | RegionState::Recovering);
            RegionSummary {
                name,
                number,
                takes_traffic: self.takes_traffic(name),
                is_witness: region.is_witness,
                is_draining: is_unchanged && region.state == RegionState::Draining,
                is_evacuated: is_unchanged && region.state == RegionState::Evacuated,
                is_lost,
                evacuated_to: region.evacuated_to.as_deref().filter(|_| is_unchanged && is_away),
            }
        });
        regions.collect()
    }

    /// The summaries once all regions that are down, except `failed`, have left service.
    fn summaries_at_failure_of(&self, failed: &str) -> Vec<RegionSummary<'e>> {
        let mut regions = self.summaries();
        for region in &mut regions {
            region.takes_traffic &= region.name == failed || self.is_up(region.name);
        }
        regions
    }

    fn has_tables_of(&self, other: &str, region: &str) -> bool {
        let has = |table: &GlobalTableFacts, name: &str| {
            table.replicas.iter().any(|it| it.region == name)
        };
        let tables = self.cluster.newest.global_tables.iter().filter(|table| has(table, region));
        failover::shares_tables(tables.map(|table| has(table, other)))
    }

    /// A silent region whose traffic no running region in service could take.
    fn last_serving_region(&self) -> Option<&'e str> {
        self.unmarked_silent_regions().into_iter().find(|failed| {
            let has_tables = |other: &str| self.has_tables_of(other, failed);
            failover::is_last_serving(&self.summaries_at_failure_of(failed), failed, has_tables)
        })
    }

    /// The region that is reactivated in place of the last serving one.
    fn standby(&self) -> Option<&'e str> {
        let failed = self.last_serving_region()?;
        let regions = self.summaries_at_failure_of(failed);
        let has_tables = |other: &str| self.has_tables_of(other, failed);
        let mut standbys = failover::standbys(&regions, failed, has_tables);
        standbys.retain(|name| self.is_up(name));
        failover::choose_standby(standbys, |name| self.is_safe_standby(name, failed))
    }

    fn is_safe_standby(&self, standby: &str, failed: &str) -> bool {
        let mut shared = self.cluster.tables.values().filter(|table| {
            table.global.is_some_and(|global| !global.is_strong)
                && table.is_complete_in(failed)
                && table.is_complete_in(standby)
        });
        let is_current = shared.all(|table| failover::is_current(table.lag_ms(failed, standby)));
        let is_current = is_current && !self.may_have_missed_evacuation(standby);
        StandbyCondition { is_current, is_lost: self.is_lost(standby) }.is_safe()
    }

    /// Whether the standby has not received a table from an Evacuated region that is now silent.
    fn may_have_missed_evacuation(&self, standby: &str) -> bool {
        let evacuated =
            self.cluster.regions().iter().filter(|it| it.state == RegionState::Evacuated);
        evacuated.filter(|it| self.is_silent(&it.name)).any(|other| {
            self.cluster.tables.values().any(|table| {
                table.global.is_some_and(|global| !global.is_strong)
                    && table.is_complete_in(&other.name)
                    && table.is_complete_in(standby)
                    && table.lag_ms(&other.name, standby).is_none()
            })
        })
    }

    /// Whether there is a standby that is Lost, or is not known to be current.
    pub(crate) fn has_unsafe_standby(&self) -> bool {
        let Some((failed, standby)) = self.last_serving_region().zip(self.standby()) else {
            return false;
        };
        !self.is_safe_standby(standby, failed)
    }

    pub(crate) fn is_witness(&self, region: &str) -> bool {
        self.cluster.region(region).is_some_and(|region| region.is_witness)
    }

    /// The names of the regions, oldest first.
    pub(crate) fn region_names(&self) -> Vec<&'e str> {
        self.cluster.regions().iter().map(|region| region.name.as_str()).collect()
    }

    pub(crate) fn is_up(&self, region: &str) -> bool {
        self.up.contains(region)
    }

    pub(crate) fn is_silent(&self, region: &str) -> bool {
        self.silent.contains(region)
    }

    pub(crate) fn is_lost(&self, region: &str) -> bool {
        self.lost.contains(region) || self.cluster.region(region).is_none()
    }

    /// Whether a region serves its own tables, even if it takes no other traffic.
    pub(crate) fn is_running(&self, region: &str) -> bool {
        self.is_up(region) && !self.is_lost(region)
    }

    /// Whether `region` has all items of its table, and no other running region has.
    pub(crate) fn has_only_copy(&self, table: &Table<'e>, region: &str) -> bool {
        let complete = table.complete_copies(region);
        complete.contains(&region)
            && complete.iter().all(|it| *it == region || !self.is_running(it))
    }

    pub(crate) fn takes_traffic(&self, region: &str) -> bool {
        let state = self.cluster.region(region).map(|region| &region.state);
        let is_in_service = matches!(state, Some(RegionState::Active | RegionState::Draining))
            || self.reactivated == Some(region);
        is_in_service && !self.is_lost(region) && !self.is_witness(region)
    }

    pub(crate) fn has_serving_region(&self) -> bool {
        self.up.iter().any(|region| self.takes_traffic(region))
    }

    /// The silent regions that are not Lost.
    pub(crate) fn unmarked_silent_regions(&self) -> Vec<&'e str> {
        self.silent.difference(&self.lost).copied().collect()
    }

    pub(crate) fn is_majority(&self, voters: &[u64]) -> bool {
        voters.iter().filter(|id| self.live.contains(*id)).count() * 2 > voters.len()
    }

    pub(crate) fn has_global_majority(&self) -> bool {
        self.is_majority(&self.cluster.newest.global_voters)
    }

    /// Whether the `auto` policy marks the silent regions Lost.
    pub(crate) fn marks_automatically(&self) -> bool {
        let regions = self.summaries();
        let is_failed =
            |silent: &str| failover::is_failed_by_silence(&regions, silent, |by| self.is_up(by));
        let is_replaced = self.last_serving_region().is_none_or(|failed| {
            self.standby().is_some_and(|standby| self.has_tables_of(standby, failed))
                && !self.has_unsafe_standby()
                && self.cluster.nodes.iter().all(|node| node.reactivates_standbys)
        });
        self.cluster.nodes.iter().all(|node| node.has_auto_policy)
            && is_replaced
            && self.has_global_majority()
            && self.unmarked_silent_regions().into_iter().all(is_failed)
    }

    /// A router that models clients which use `preferred` while they can, and otherwise the oldest region in service.
    pub(crate) fn assumed_router(&self, preferred: &str) -> RouterStatus {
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

    /// The table's write region, after a successor has replaced a Lost one.
    pub(crate) fn write_region(&self, global: &'e GlobalTableFacts) -> Option<&'e str> {
        let writer = global.write_region.as_deref()?;
        let has_replica = |name: &str| {
            global.replicas.iter().any(|it| it.region == name && it.state == ReplicaState::Active)
        };
        // The global group records a write region without a complete replica only while the table awaits a promotion.
        let awaits_promotion = !has_replica(writer);
        failover::next_write_region(&self.summaries(), writer, has_replica, awaits_promotion)
    }
}
