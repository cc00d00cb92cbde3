//! Follows a write through a router. `meridian_routing` makes the decisions, as it does in the router; this module
//! supplies their inputs from the router's status, and predicts the outcome of each attempt.
//!
//! Tested by `readiness/tests.rs`, and against real clusters by `tests/operations/regions/test_readiness.py`.

use super::commit::Obstacle;
use super::evidence::Table;
use super::world::World;
use crate::types::{Currency, ReplicaState, RoutedRegion, RouterStatus};
use meridian_routing::forwarding::{
    Access, Destination, Detour, Forwarding, Next, Outcome, Refusal, Resend, Route,
};
use meridian_routing::homes::HomeRank;
use meridian_routing::region_selector::{Candidate, replacement_for_degraded};
use meridian_routing::region_view::RegionView;
use meridian_routing::resending::Resending;
use meridian_routing::table_routes::{self, Consistency, TableRoute};

/// The regions on which a write depends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Path<'e> {
    /// The router's current region, unless the write goes directly to the table's write region.
    pub current: Option<&'e str>,
    /// The region that receives it from the router.
    pub entry: &'e str,
    /// The region that commits it.
    pub region: &'e str,
}

impl<'e> World<'e> {
    /// The region that takes a router's traffic once any failover has completed.
    pub(crate) fn target(&self, router: &RouterStatus) -> Option<&'e str> {
        ModeledRouter { world: self, status: router }.current().map(|region| region.name)
    }

    pub(crate) fn write(
        &self,
        router: &RouterStatus,
        table: &Table<'e>,
    ) -> Result<Path<'e>, Obstacle<'e>> {
        ModeledRouter { world: self, status: router }.write(table)
    }
}

/// A router in a [`World`].
struct ModeledRouter<'r, 'e> {
    world: &'r World<'e>,
    status: &'r RouterStatus,
}

/// A running region that the router reaches.
#[derive(Clone, Copy)]
struct ReachableRegion<'r, 'e> {
    name: &'e str,
    reported: &'r RoutedRegion,
    view: RegionView,
}

impl<'r, 'e> ModeledRouter<'r, 'e> {
    fn reachable_region(&self, name: &str) -> Option<ReachableRegion<'r, 'e>> {
        self.reachable_region_at(self.status.regions.iter().position(|it| it.name == name)?)
    }

    fn reachable_region_at(&self, region: usize) -> Option<ReachableRegion<'r, 'e>> {
        let reported = self.status.regions.get(region)?;
        let name = self.world.cluster.region(&reported.name)?.name.as_str();
        if !reported.healthy || !self.world.is_running(name) {
            return None;
        }
        let view = RegionView {
            region,
            serves_own_tables: true,
            is_usable: self.world.takes_traffic(name) && !reported.abandoned,
            is_behind: reported.currency == Some(Currency::CatchingUp),
            ..RegionView::default()
        };
        Some(ReachableRegion { name, reported, view })
    }

    /// The router's region, followed by the regions to which its selector has said that it would fail over.
    fn failover_order(&self) -> Vec<ReachableRegion<'r, 'e>> {
        let first = [Some(self.status.region.as_str()), self.world.reactivated];
        let mut order =
            Vec::from_iter(first.into_iter().filter_map(|name| self.reachable_region(name?)));
        match &self.status.failover_order {
            Some(names) => {
                order.extend(names.iter().filter_map(|name| self.reachable_region(name)))
            }
            // Only the router's metrics could be read.
            None => {
                let configured = self.status.regions.iter().map(|it| &it.name);
                let names = self.status.group.iter().chain(configured);
                let regions = names.filter_map(|name| self.reachable_region(name));
                order.extend(regions.filter(|region| region.view.is_usable));
            }
        }
        order
    }

    fn current(&self) -> Option<ReachableRegion<'r, 'e>> {
        let order = self.failover_order();
        let first = *order.first()?;
        if !self.status.leave_degraded || !first.reported.degraded {
            return Some(first);
        }
        let candidates = order.iter().map(|it| Candidate {
            region: it.view.region,
            is_behind: it.view.is_behind,
            is_fit: !it.reported.degraded,
        });
        replacement_for_degraded(candidates)
            .map_or(Some(first), |region| self.reachable_region_at(region))
    }

    fn write(&self, table: &Table<'e>) -> Result<Path<'e>, Obstacle<'e>> {
        let reads_records = self.status.regions.iter().any(|it| it.knows_tables != Some(false));
        let mut forwarding = Forwarding::new(Route::Current, Access::Write, reads_records);
        let current = self.current();
        loop {
            let destination =
                forwarding.destination(|| self.detour(table).filter(|_| reads_records));
            let entry = match destination.route() {
                Route::Current => current,
                Route::Pinned(region) | Route::Owner(region) => self.reachable_region_at(region),
            };
            let entry = entry.ok_or(Obstacle::NoRegion)?;
            let result = self.attempt(table, entry.name);
            let path = match forwarding.after(&destination, entry.view.region, outcome_of(result)) {
                Next::Reroute => continue,
                Next::ResendElsewhere => self.resend(table, entry).or(result)?,
                _ if result == Err(Obstacle::NoCopy) => {
                    forwarding.go_to_home(self.home(table, entry.name)?);
                    continue;
                }
                _ => result?,
            };
            return Ok(match destination {
                Destination::Detour(_) => path,
                _ => Path { current: current.map(|region| region.name), ..path },
            });
        }
    }

    /// The result of sending the write to a node of `entry`.
    fn attempt(&self, table: &Table<'e>, entry: &'e str) -> Result<Path<'e>, Obstacle<'e>> {
        if table.id_in(entry).is_none() {
            return Err(Obstacle::NoCopy);
        }
        Ok(Path { current: None, entry, region: self.world.accept(table, entry)? })
    }

    fn detour(&self, table: &Table<'e>) -> Option<Detour> {
        let route = TableRoute {
            table: table.name,
            write_region: self.world.write_region(table.global?),
            is_moving: false,
            epoch: 0,
            read_share: None,
        };
        let view = |name: &str| self.reachable_region(name).map(|region| region.view);
        table_routes::detour(&[route], Consistency::Strong, || 0, view)
    }

    /// The path through another replica of a write that `first` has refused.
    fn resend(
        &self,
        table: &Table<'e>,
        first: ReachableRegion<'r, 'e>,
    ) -> Result<Path<'e>, Obstacle<'e>> {
        let mut resending = Resending::after_refusal_by(first.view.region);
        loop {
            let listed = table.regions_with(ReplicaState::Active).into_iter();
            let views = listed.filter_map(|name| Some(self.reachable_region(name)?.view));
            let next =
                resending.candidates(views).first().and_then(|it| self.reachable_region_at(*it));
            let next = next.ok_or(Obstacle::NoRegion)?;
            resending.record_response(next.view.region);
            let result = self.attempt(table, next.name);
            if !matches!(outcome_of(result), Outcome::Refused(_)) {
                return result;
            }
        }
    }

    /// The region to which the router sends the requests for a table that `serving` lacks.
    fn home(&self, table: &Table<'e>, serving: &str) -> Result<usize, Obstacle<'e>> {
        let mut holders = self.world.region_names();
        holders.retain(|region| self.world.is_running(region) && table.id_in(region).is_some());
        let oldest = *holders.first().ok_or(Obstacle::NoCopy)?;
        let reached = holders.into_iter().filter_map(|name| self.reachable_region(name));
        let listed = reached.filter(|region| region.reported.knows_tables != Some(false));
        let best = listed.min_by_key(|region| HomeRank {
            is_stale: region.view.is_behind,
            is_in_service: region.view.is_usable,
            ..self.world.home_rank(region.name, serving)
        });
        best.map(|region| region.view.region).ok_or(Obstacle::NotRouted(oldest))
    }
}

/// How a node's response would appear to the router.
fn outcome_of(result: Result<Path<'_>, Obstacle<'_>>) -> Outcome {
    match result {
        Err(Obstacle::NoCopy) => Outcome::TableNotFound,
        Err(Obstacle::RpoLimit(_) | Obstacle::StrongQuorum) => {
            Outcome::Refused(Refusal { resend: Some(Resend::ToOtherReplica), hold: None })
        }
        Ok(_) | Err(_) => Outcome::Responded,
    }
}
