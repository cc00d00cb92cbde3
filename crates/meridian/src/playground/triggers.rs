//! `playground --trigger`: the triggers of `dev`, managed through the admin API of the nodes.

use super::supervisor::Supervisor;
use crate::node::dev_triggers::{self, Changes};
use anyhow::Context as _;
use meridian_admin::Body;
use meridian_admin::calls::{self, Call};
use meridian_admin::client::CallError;
use meridian_admin::types::{Consistency, TriggerProgress};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::Instant;

/// Longest wait for the control groups to accept the changes.
const APPLY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Creates the triggers of the command line, and deletes those of an earlier one.
pub(super) async fn apply(supervisor: &Supervisor) -> anyhow::Result<()> {
    let first = supervisor.spots().next().context("the playground has no nodes")?;
    let (admin, deadline) =
        (supervisor.admin(&first, CALL_TIMEOUT), Instant::now() + APPLY_TIMEOUT);
    loop {
        let attempt = async {
            let triggers = admin.send(&calls::triggers()).await?.triggers;
            let existing: Vec<String> = triggers.into_iter().map(|it| it.name).collect();
            let regions = of_each_region(supervisor, &calls::tables()).await;
            let tables: Vec<_> = regions.into_iter().flat_map(|it| it.tables).collect();
            let has_table = |name: &str| tables.iter().any(|it| it.name == name);
            let Changes { deletions, creations } =
                dev_triggers::changes(supervisor.destinations(), &existing, has_table);
            for request in deletions {
                admin.send(&calls::delete_trigger(&request)).await?;
            }
            for mut request in creations {
                // Delivery then follows a failover. The writes of a strong table have no origin.
                request.origin = !tables
                    .iter()
                    .any(|it| it.name == request.table && it.consistency == Consistency::Strong);
                admin.send(&calls::create_trigger(&request)).await?;
            }
            Ok::<(), CallError>(())
        };
        let Err(error) = attempt.await else { return Ok(()) };
        if matches!(error, CallError::Refused { status: 400..500, .. }) || Instant::now() > deadline
        {
            return Err(error).context("--trigger");
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

/// Says on stderr what the triggers of the command line lack.
pub(super) async fn report(supervisor: &Supervisor) -> Infallible {
    dev_triggers::report_with(supervisor.destinations(), || progress(supervisor)).await
}

async fn progress(supervisor: &Supervisor) -> Vec<TriggerProgress> {
    let statuses = of_each_region(supervisor, &calls::status()).await;
    statuses.into_iter().flat_map(|status| status.triggers).collect()
}

/// The response of one node of each region that has one that responds.
async fn of_each_region<R: Body>(supervisor: &Supervisor, call: &Call<R>) -> Vec<R> {
    let mut responses = Vec::new();
    for region in &supervisor.shape().regions {
        let spots: Vec<_> = supervisor.spots().filter(|spot| spot.region == *region).collect();
        for spot in &spots {
            if let Ok(response) = supervisor.admin(spot, CALL_TIMEOUT).send(call).await {
                responses.push(response);
                break;
            }
        }
    }
    responses
}
