//! Where the writes that clients send through each router are committed now.

use crate::cluster_model::evidence::Table;
use crate::cluster_model::loss::Loss;
use crate::cluster_model::world::World;
use crate::types::RouterStatus;

#[derive(Default)]
pub(super) struct Service<'e> {
    pub regions: Vec<&'e str>,
    /// The first router through which writes fail.
    pub failure: Option<Failure<'e>>,
    /// A router that serves the table only if it has listed the tables of the regions, which it has not reported.
    pub doubtful_router: Option<&'e str>,
}

pub(super) struct Failure<'e> {
    /// The router's admin URL, or `None` in a cluster without routers.
    pub router: Option<&'e str>,
    pub reason: String,
    /// The command that ends the failure, if there is one.
    pub command: Option<String>,
}

impl<'e> Service<'e> {
    pub(super) fn of(present: &Loss<'e>, table: &Table<'e>) -> Service<'e> {
        let world = &present.before;
        let routers = &world.cluster.evidence.routers;
        let mut service = Service::default();
        for (url, router) in routers {
            service.add(present, table, Some(url.as_str()), router);
            if depends_on_unreported_listing(world, table, router) {
                service.doubtful_router = Some(url.as_str());
            }
        }
        if routers.is_empty() {
            let oldest = world.region_names().first().copied().unwrap_or_default();
            service.add(present, table, None, &world.assumed_router(oldest));
        }
        service
    }

    fn add(
        &mut self,
        present: &Loss<'e>,
        table: &Table<'e>,
        url: Option<&'e str>,
        router: &RouterStatus,
    ) {
        match present.before.write(router, table) {
            Ok(path) if !self.regions.contains(&path.region) => self.regions.push(path.region),
            Err(obstacle) if self.failure.is_none() => {
                let prediction = present.prediction(router, table);
                let reason = prediction.reason.unwrap_or_else(|| present.reason(obstacle));
                self.failure = Some(Failure { router: url, reason, command: prediction.command });
            }
            Ok(_) | Err(_) => {}
        }
    }
}

fn depends_on_unreported_listing<'e>(
    world: &World<'e>,
    table: &Table<'e>,
    router: &RouterStatus,
) -> bool {
    without_unreported_listings(router).is_some_and(|it| world.write(&it, table).is_err())
}

/// The router as if it had listed no tables where it has not said so, or `None` if it has reported every listing.
pub(super) fn without_unreported_listings(router: &RouterStatus) -> Option<RouterStatus> {
    if router.regions.iter().all(|region| region.knows_tables.is_some()) {
        return None;
    }
    let mut worst_case = router.clone();
    for region in &mut worst_case.regions {
        region.knows_tables.get_or_insert(false);
    }
    Some(worst_case)
}
