//! Exchanges the names of two tables.

use super::swapped_policies::{self, SwappedPolicy};
use meridian_admin::backend::AdminError;
use meridian_admin::types::{Swapped, TableName};
use meridian_base::TableId;
use meridian_control::region::{Done, Refusal};
use meridian_replica::context::NodeContext;
use meridian_replica::errors::unavailable_error;
use meridian_replication::context::Replication;
use meridian_runtime as rt;
use std::time::Duration;

/// How long a swap waits to learn of the newest triggers. It then proceeds, because it needs only its own region.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
const UNCONFIRMED: &str = "This node could not reach a quorum of the global group. If a trigger for either name was \
                           created while the node was cut off, that trigger may miss changes.";

pub(crate) async fn table_swap(
    replication: &Replication,
    first: &str,
    second: &str,
) -> Result<Swapped, AdminError> {
    let node = &replication.node;
    if !node.control.has_states() {
        return Err(unavailable_error(
            "nothing was swapped, because this node is still joining its cluster; repeat the command".to_owned(),
        ));
    }
    let confirmed = rt::timeout(CONFIRM_TIMEOUT, replication.await_global_quorum()).await;
    let global = node.control.global_state();
    if global.tables().contains_key(first) || global.tables().contains_key(second) {
        return Err(global_table_error());
    }
    let state = node.await_region_quorum().await?;
    let mut policies = Vec::new();
    // A swap that will be refused changes no policy.
    if state.check_swap(first, second).is_ok() {
        policies.extend(swapped_policies::of_table(&state, first, second)?);
        policies.extend(swapped_policies::of_table(&state, second, first)?);
    }
    let mut notes = swapped_policies::unmapped(&state, first, second);
    notes.extend(swapped_policies::unmapped(&state, second, first));
    if !matches!(confirmed, Ok(Ok(_))) {
        notes.push(UNCONFIRMED.to_owned());
    }
    let outcome = prepare_and_swap(node, first, second, &policies).await;
    // After an unknown outcome, the policies must keep both names.
    if matches!(outcome, Err(AdminError::Refused(_) | AdminError::TableNotFound(_))) {
        for policy in &policies {
            policy.revert(node).await;
        }
    }
    let done = outcome?;
    let state = node.control.region_state();
    let mut ids = [first, second].map(|name| state.tables().get(name).map(|table| table.id));
    // The result identifies the table that had the first name before the swap. A lagging replica still shows it under
    // that name.
    if ids[0].is_some_and(|id| done == Done::Table(id)) {
        ids.reverse();
    }
    let named = |(name, id): (&str, Option<TableId>)| TableName {
        table: name.to_owned(),
        id: id.map(|id| id.0),
    };
    let tables = [first, second].into_iter().zip(ids).map(named).collect();
    for policy in &policies {
        notes.extend(policy.finish(node).await);
    }
    Ok(Swapped { tables, notes })
}

async fn prepare_and_swap(
    node: &NodeContext,
    first: &str,
    second: &str,
    policies: &[SwappedPolicy],
) -> Result<Done, AdminError> {
    for policy in policies {
        policy.prepare(node).await?;
    }
    let done = meridian_delivery::swap::swap(node, first, second).await?;
    done.map_err(|refusal| match refusal {
        Refusal::TableNotFound => {
            AdminError::TableNotFound(format!("there is no table {first}, or no table {second}"))
        }
        Refusal::Replicated => global_table_error(),
        refusal => AdminError::Refused(refusal.to_string()),
    })
}

fn global_table_error() -> AdminError {
    AdminError::Refused(
        "a table with replicas in other regions cannot be renamed: remove its replicas first, and \
         add them again afterwards"
            .to_owned(),
    )
}
