//! A group of routers that choose their regions with the production `RegionSelector`, and exchange notices through
//! the nodes. A router's probes and requests reach a running node at once, unless its link to that region is cut.
//!
//! `process` is one router, and `properties` checks its decisions.

mod process;
mod properties;

pub use properties::PROPERTY;

use crate::cluster::hosts::host::Host;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::journal::Journal;
use meridian_api::fencing::Tokens;
use process::Router;
use std::sync::{Arc, Mutex, MutexGuard};

/// The number of routers. They all have the same region order.
pub const ROUTERS: usize = 2;

pub struct Routers([Mutex<Router>; ROUTERS]);

impl Routers {
    pub fn new(regions: usize) -> Routers {
        Routers(std::array::from_fn(|number| Mutex::new(Router::new(number, regions))))
    }

    fn get(&self, number: usize) -> MutexGuard<'_, Router> {
        self.0[number].lock().expect("no holder panics")
    }

    fn all(&self) -> impl Iterator<Item = MutexGuard<'_, Router>> {
        (0..ROUTERS).map(|number| self.get(number))
    }

    /// Lets each router probe the hosts, learn from them, and move its traffic if it must.
    pub fn probe(&self, hosts: &[Arc<Host>], journal: &Journal) {
        self.all().for_each(|mut router| router.probe(hosts, journal));
    }

    /// The hosts to which a router may forward a request, and the request's fencing tokens.
    pub fn targets(&self, router: usize) -> (Vec<Arc<Host>>, Tokens) {
        let router = self.get(router);
        (router.targets(), router.selector.tokens())
    }

    /// A fence has refused a request of a router.
    pub fn fenced(&self, router: usize, journal: &Journal) {
        self.get(router).fenced(journal);
    }

    /// The region that all routers use, if they also agree on the regions that they have abandoned.
    pub fn common_region(&self) -> Option<usize> {
        let view = |router: MutexGuard<'_, Router>| {
            let abandoned = router.selector.abandoned().into_iter().map(|it| it.region);
            let is_settled = router.is_settled();
            is_settled.then(|| (router.selector.current(), abandoned.collect::<Vec<_>>()))
        };
        let views: Vec<_> = self.all().map(view).collect::<Option<_>>()?;
        views.iter().all(|view| *view == views[0]).then(|| views[0].0)
    }

    /// The region that takes a router's traffic.
    pub fn current(&self, router: usize) -> usize {
        self.get(router).selector.current()
    }

    pub fn cut(&self, router: usize, region: usize) {
        self.get(router).cuts[region] += 1;
    }

    pub fn repair(&self, router: usize, region: usize) {
        self.get(router).cuts[region] -= 1;
    }

    pub fn pause(&self, router: usize) {
        self.get(router).pauses += 1;
    }

    pub fn resume(&self, router: usize) {
        self.get(router).pauses -= 1;
    }

    pub fn restart(&self, router: usize, journal: &Journal) {
        self.get(router).restart(journal);
    }

    /// Whether some router waits for the operator to return a rebuilt region.
    pub fn await_rebuild(&self) -> bool {
        self.all().any(|router| router.selector.abandoned().iter().any(|it| it.rebuilt))
    }

    /// Whether every router can forward requests.
    pub fn are_serving(&self) -> bool {
        self.all().all(|router| !router.targets().is_empty())
    }

    /// Whether some router sends a region no traffic until its failback.
    pub fn has_abandoned(&self, region: usize) -> bool {
        self.all().any(|it| it.selector.abandoned().iter().any(|it| it.region == REGIONS[region]))
    }

    /// Lets the traffic return to a region, as `meridian admin` does after a failback or rebuild.
    pub fn readmit(&self, region: usize) {
        self.all().for_each(|mut router| _ = router.selector.readmit(REGIONS[region]));
    }
}
