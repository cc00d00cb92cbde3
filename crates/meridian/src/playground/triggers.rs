//! `playground --trigger`: the triggers of `dev`, managed through the admin API of the nodes.

use super::supervisor::Supervisor;
use crate::node::dev_triggers::{self, Changes};
use anyhow::Context as _;
use meridian_admin::Body;
use meridian_admin::calls::{self, Call};
use meridian_admin::client::CallError;
use meridian_admin::types::{Consistency, TriggerProgress};
use std::time::Duration;
use tokio::time::Instant;

/// Longest wait for the control groups to accept the changes.
const APPLY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Creates the triggers of `--trigger`, and deletes those that only an earlier run named.
pub(super) async fn apply(supervisor: &Supervisor) -> anyhow::Result<()> {
    let first = supervisor.slots().next().context("the playground has no nodes")?;
    let admin = supervisor.admin(&first, CALL_TIMEOUT);
    let deadline = Instant::now() + APPLY_TIMEOUT;
    loop {
        let attempt = async {
            let triggers = admin.send(&calls::triggers()).await?.triggers;
            let existing: Vec<String> = triggers.into_iter().map(|it| it.name).collect();
            let regions = query_each_region(supervisor, &calls::tables()).await;
            let tables: Vec<_> = regions.into_iter().flat_map(|it| it.tables).collect();
            let has_table = |name: &str| tables.iter().any(|it| it.name == name);
            let Changes { deletions, creations } =
                dev_triggers::changes(supervisor.destinations(), &existing, has_table);
            for request in deletions {
                admin.send(&calls::delete_trigger(&request)).await?;
            }
            for mut request in creations {
                // With `origin`, delivery continues after a failover. The writes of a strong table have no origin.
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

/// Reports the problems of the triggers of `--trigger` on stderr.
pub(super) async fn report(supervisor: &Supervisor) -> ! {
    dev_triggers::report_with(supervisor.destinations(), || progress(supervisor)).await
}

async fn progress(supervisor: &Supervisor) -> Vec<TriggerProgress> {
    let statuses = query_each_region(supervisor, &calls::status()).await;
    statuses.into_iter().flat_map(|status| status.triggers).collect()
}

/// Returns one response from each region, and omits a region in which no node responds.
async fn query_each_region<R: Body>(supervisor: &Supervisor, call: &Call<R>) -> Vec<R> {
    let mut responses = Vec::new();
    for region in &supervisor.shape().regions {
        let slots: Vec<_> = supervisor.slots().filter(|slot| slot.region == *region).collect();
        for slot in &slots {
            if let Ok(response) = supervisor.admin(slot, CALL_TIMEOUT).send(call).await {
                responses.push(response);
                break;
            }
        }
    }
    responses
}
