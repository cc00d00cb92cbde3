//! Exchanges the names of two tables.

use meridian_admin::backend::AdminError;
use meridian_admin::types::{Swapped, TableName};
use meridian_base::TableId;
use meridian_control::region::{Done, Refusal};
use meridian_replica::context::NodeContext;

/// Two tables change their names.
pub(crate) async fn table_swap(
    node: &NodeContext,
    first: &str,
    second: &str,
) -> Result<Swapped, AdminError> {
    let global = node.control.global_state();
    if global.tables().contains_key(first) || global.tables().contains_key(second) {
        return Err(replicated());
    }
    let done = meridian_delivery::swap::swap(node, first, second).await?;
    let why = |refusal: Refusal| match refusal {
        Refusal::TableNotFound => {
            AdminError::TableNotFound(format!("there is no table {first}, or no table {second}"))
        }
        Refusal::Replicated => replicated(),
        refusal => AdminError::Refused(refusal.to_string()),
    };
    let done = done.map_err(why)?;
    let state = node.control.region_state();
    let mut ids = [first, second].map(|name| state.tables().get(name).map(|table| table.id));
    // The result names the table that has lost the first name. A stalled replica still shows it there.
    if ids[0].is_some_and(|id| done == Done::Table(id)) {
        ids.reverse();
    }
    let named = |(name, id): (&str, Option<TableId>)| TableName {
        table: name.to_owned(),
        id: id.map(|id| id.0),
    };
    Ok(Swapped { tables: [first, second].into_iter().zip(ids).map(named).collect() })
}

fn replicated() -> AdminError {
    AdminError::Refused(
        "a table with replicas in other regions cannot be renamed: remove its replicas first, and \
         add them again afterwards"
            .to_owned(),
    )
}
