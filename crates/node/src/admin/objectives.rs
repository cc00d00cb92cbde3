//! Sets, removes and lists the recovery objectives.
//!
//! Tested by `cluster_tests/tables/objectives.rs`.

use crate::node::Node;
use meridian_admin::Empty;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{Objective, Objectives, TableObjective, UnmatchedSelector};
use meridian_control::global::{Command, GlobalState, OBJECTIVES_MAX, RecoveryObjective, Refusal};
use meridian_control::region::RegionState;
use meridian_control::table::TableStatus;
use meridian_control::table_selector::{SELECTOR_BYTES_MAX, consists_of};
use meridian_replica::errors::admin_result;
use meridian_runtime as rt;
use std::time::Duration;

const NAME_BYTES_MAX: usize = 64;
/// The longest wait for the current global state. During an outage, the node responds with the state that it has.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) async fn list(node: &Node) -> Result<Objectives, AdminError> {
    let _ = rt::timeout(CONFIRM_TIMEOUT, node.replication.confirm_global()).await;
    let global = node.context.control.global_state();
    let region = node.context.control.region_state();
    // An empty list would let a drill pass without its objectives.
    if global.cluster().is_none() || region.region().is_none() {
        return Err(AdminError::Unavailable("this node has not joined its region yet".to_owned()));
    }
    Ok(evaluate(&global, &region))
}

fn evaluate(global: &GlobalState, region: &RegionState) -> Objectives {
    let mut result = Objectives {
        objectives: Objective::all_of(global),
        revision: global.revision(),
        ..Objectives::default()
    };
    for (name, objective) in global.objectives() {
        let selector = objective.selector();
        let mut tables: Vec<(&str, bool)> = Vec::new();
        for table in region.tables().values() {
            if table.is_visible() && !table.is_scratch() && table.status != TableStatus::Deleting {
                tables
                    .push((table.name.as_str(), global.is_tagged(selector, region.name(), table)));
            }
        }
        let limits =
            TableObjective { rto_ms_max: objective.rto_ms_max, rpo_ms_max: objective.rpo_ms_max };
        for &(table, is_tagged) in &tables {
            if selector.selects(table, is_tagged) {
                let known = result.tables.entry(table.to_owned()).or_default();
                *known = known.strictest(limits);
            }
        }
        let patterns = selector.unmatched_patterns(&tables);
        for text in patterns.into_iter().chain(selector.unmatched_tags(&tables)) {
            result.unmatched.push(UnmatchedSelector { objective: name.clone(), selector: text });
        }
    }
    result
}

pub(super) async fn set(node: &Node, request: Objective) -> Result<Empty, AdminError> {
    let name = request.name.clone();
    let objective = admit(node, request).await?;
    let command = Command::Objective { name: name.clone(), objective: Some(objective) };
    admin_result(node.context.control.global(&command).await)?;
    tracing::info!(objective = name, "a recovery objective was set");
    Ok(Empty {})
}

pub(super) async fn extend(node: &Node, request: Objective) -> Result<Empty, AdminError> {
    let name = request.name.clone();
    let objective = admit(node, request).await?;
    let command = Command::ExtendObjective { name: name.clone(), objective };
    let outcome = node.context.control.global(&command).await;
    if matches!(outcome, Ok(Err(Refusal::StaleVersion { .. }))) {
        return Err(AdminError::Refused(format!(
            "objective {name} has other limits, tags or exclusions; see `meridian admin objective list`"
        )));
    }
    if matches!(outcome, Ok(Err(Refusal::LimitExceeded))) {
        return Err(AdminError::Refused(format!(
            "objective {name} has no room for these tables; use patterns with `*`, or remove unused objectives"
        )));
    }
    admin_result(outcome)?;
    tracing::info!(objective = name, "tables were added to a recovery objective");
    Ok(Empty {})
}

/// Validates an objective, and checks that the cluster can store it.
async fn admit(node: &Node, request: Objective) -> Result<Box<RecoveryObjective>, AdminError> {
    let Objective { name, tables, tags, exclude, rto_ms_max, rpo_ms_max } = request;
    let objective = RecoveryObjective { tables, tags, exclude, rto_ms_max, rpo_ms_max };
    check(&name, &objective).map_err(AdminError::Invalid)?;
    let global = node.replication.confirmed_state().await?;
    if !global.objectives().contains_key(&name) && global.objectives().len() >= OBJECTIVES_MAX {
        return Err(AdminError::Refused(format!(
            "the cluster has the maximum of {OBJECTIVES_MAX} objectives; remove one, or let one select more tables"
        )));
    }
    Ok(Box::new(objective))
}

fn check(name: &str, objective: &RecoveryObjective) -> Result<(), String> {
    if !consists_of(name, NAME_BYTES_MAX, "_-") {
        return Err(format!(
            "`name`: must have 1 to {NAME_BYTES_MAX} letters, digits, `_` and `-`"
        ));
    }
    objective.selector().check()?;
    if objective.selector_bytes() > SELECTOR_BYTES_MAX {
        return Err(format!(
            "`tables`, `tags` and `exclude` exceed {SELECTOR_BYTES_MAX} bytes; use patterns with `*`"
        ));
    }
    if objective.rto_ms_max.is_none() && objective.rpo_ms_max.is_none() {
        return Err("an objective needs `rto_ms_max`, `rpo_ms_max` or both".to_owned());
    }
    Ok(())
}

pub(super) async fn remove(node: &Node, name: String) -> Result<Empty, AdminError> {
    let global = node.replication.confirmed_state().await?;
    if !global.objectives().contains_key(&name) {
        return Err(AdminError::NotFound(format!(
            "there is no objective {name}; see `meridian admin objective list`"
        )));
    }
    let command = Command::Objective { name: name.clone(), objective: None };
    admin_result(node.context.control.global(&command).await)?;
    tracing::info!(objective = name, "a recovery objective was removed");
    Ok(Empty {})
}
