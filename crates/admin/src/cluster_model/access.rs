//! Whether the callers that may use a table now could use it in the region that would receive their requests.
//!
//! Tested by `readiness/evidence_tests.rs`.

use super::evidence::Table;
use super::loss::Loss;
use crate::types::{RouterStatus, TableAccess};
use std::collections::{BTreeMap, BTreeSet};

const ACTIONS_NAMED_MAX: usize = 3;

pub(crate) struct AccessConcern {
    pub description: String,
    /// The policies could not be compared.
    pub is_unchecked: bool,
}

/// Why requests for the table may be denied after the loss, if they may. The region that receives a request authorizes
/// it, even if another commits it.
pub(crate) fn concern<'e>(
    loss: &Loss<'e>,
    router: &RouterStatus,
    table: &Table<'e>,
) -> Option<AccessConcern> {
    let before = loss.before.write(router, table).ok()?.entry;
    let after = loss.path_after(router, table)?.entry;
    // Batches and some reads go to the router's region, even if the table has a write region.
    let if_has_table = |region: Option<&'e str>| region.filter(|it| table.exists_in(it));
    let current_before = if_has_table(loss.before.target(router)).unwrap_or(before);
    let current_after = if_has_table(loss.marked.target(router)).unwrap_or(after);
    compare(table, before, after).or_else(|| compare(table, current_before, current_after))
}

fn compare(table: &Table<'_>, from: &str, to: &str) -> Option<AccessConcern> {
    if from == to {
        return None;
    }
    let access_in = |region: &str| table.copy_in(region).and_then(|copy| copy.access.as_ref());
    let unchecked = |region: &str| AccessConcern {
        description: format!(
            "access in {to} was not checked, because {region} has not evaluated its policies; it may have too many \
             users and tables"
        ),
        is_unchecked: true,
    };
    let Some(there) = access_in(to) else { return Some(unchecked(to)) };
    if there.is_open {
        return None;
    }
    let Some(here) = access_in(from) else { return Some(unchecked(from)) };
    let description = if here.is_open {
        format!(
            "{to} requires access keys and {from} does not, so clients may be denied; give all nodes the same \
             require_access_keys"
        )
    } else {
        let denied = describe_denials(here, there)?;
        format!(
            "{to} would not allow {denied} as {from} does; use * as the region in the policies' ARNs, allow {to} in \
             their conditions, and give both regions the same resource policy and credentials_file"
        )
    };
    Some(AccessConcern { description, is_unchecked: false })
}

/// Describes what `here` allows, and `there` allows not at all or under other conditions.
fn describe_denials(here: &TableAccess, there: &TableAccess) -> Option<String> {
    let mut allowed_there = BTreeMap::new();
    for grant in &there.grants {
        for caller in &grant.callers {
            allowed_there.insert(*caller, &grant.actions);
        }
    }
    let mut callers = BTreeSet::new();
    let mut actions = BTreeSet::new();
    for grant in &here.grants {
        for caller in &grant.callers {
            for (action, conditions) in &grant.actions {
                let others = allowed_there.get(caller).and_then(|all| all.get(action));
                let is_allowed = others.is_some_and(|it| it.is_none() || it == conditions);
                if !is_allowed {
                    callers.insert(*caller);
                    actions.insert(action.as_str());
                }
            }
        }
    }
    let who = match callers.len() {
        0 => return None,
        1 => "1 user or access key".to_owned(),
        count => format!("{count} users or access keys"),
    };
    let named = Vec::from_iter(actions.iter().copied().take(ACTIONS_NAMED_MAX)).join(", ");
    Some(match actions.len().saturating_sub(ACTIONS_NAMED_MAX) {
        0 => format!("{named} for {who}"),
        more => format!("{named} and {more} more for {who}"),
    })
}
