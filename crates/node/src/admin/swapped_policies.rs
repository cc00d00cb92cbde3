//! Maps the resource policies of two tables, and of their streams, to the names that a swap gives them.
//!
//! # Invariants
//!
//! - A policy names both tables from before the swap until after it, so it holds at every moment, also if the node fails.
//! - A policy that a client changes meanwhile is not overwritten.
//!
//! Tested by `cluster_tests/backup/policies.rs`.

use meridian_access::{ArnMapping, PolicyError};
use meridian_admin::backend::AdminError;
use meridian_base::TableId;
use meridian_control::region::{Command, ExpectedPolicy, LocalChange, RegionState};
use meridian_replica::context::NodeContext;
use meridian_replica::errors::admin_result;
use meridian_wire::arn::table_arn;

/// A policy that a swap changes.
pub(super) struct SwappedPolicy {
    table: TableId,
    stream: Option<String>,
    /// The table's name after the swap.
    new_name: String,
    before: String,
    during: String,
    after: String,
    changes: Vec<String>,
}

/// The policies that change when the table `name` becomes `new_name`.
pub(super) fn of_table(
    state: &RegionState,
    name: &str,
    new_name: &str,
) -> Result<Vec<SwappedPolicy>, AdminError> {
    let Some(table) = state.tables().get(name) else { return Ok(Vec::new()) };
    let from = table_arn(state.name(), name);
    let to = table_arn(state.name(), new_name);
    let mapping = ArnMapping { from: &from, to: &to };
    let refusal = |error: PolicyError| {
        AdminError::Refused(format!(
            "nothing was swapped, because a resource policy of table {name} cannot also name {new_name}: {error}; \
             shorten the policy, and repeat the command"
        ))
    };
    let mut policies = Vec::new();
    for (stream, policy) in table.own.policies() {
        let Some(after) = mapping.map(&policy.text).map_err(refusal)? else { continue };
        let Some(during) = mapping.map_to_both(&policy.text).map_err(refusal)? else { continue };
        policies.push(SwappedPolicy {
            table: table.id,
            stream: stream.map(str::to_owned),
            new_name: new_name.to_owned(),
            before: policy.text.clone(),
            during: during.text,
            after: after.text,
            changes: after.changes.iter().map(ToString::to_string).collect(),
        });
    }
    Ok(policies)
}

/// Describes what the policies of the table `name` still say about that name when the table becomes `new_name`.
pub(super) fn unmapped(state: &RegionState, name: &str, new_name: &str) -> Vec<String> {
    let Some(table) = state.tables().get(name) else { return Vec::new() };
    let from = table_arn(state.name(), name);
    let to = table_arn(state.name(), new_name);
    let mut notes = Vec::new();
    for (stream, policy) in table.own.policies() {
        let subject = note_subject(new_name, stream);
        let unmapped = ArnMapping { from: &from, to: &to }.unmapped(&policy.text);
        notes.extend(unmapped.iter().map(|note| format!("{subject}, {note}")));
    }
    notes
}

fn note_subject(table: &str, stream: Option<&str>) -> String {
    let owner = stream.map_or("its".to_owned(), |it| format!("stream {it}'s"));
    format!("table {table}: in {owner} resource policy")
}

impl SwappedPolicy {
    /// Makes the policy name both tables.
    pub async fn prepare(&self, node: &NodeContext) -> Result<(), AdminError> {
        self.replace(node, &self.before, &self.during).await
    }

    /// Undoes [`SwappedPolicy::prepare`] after a refused swap. A policy that keeps both names does no harm.
    pub async fn revert(&self, node: &NodeContext) {
        let _ = self.replace(node, &self.during, &self.before).await;
    }

    /// Removes the former name from the policy, and describes the changes.
    pub async fn finish(&self, node: &NodeContext) -> Vec<String> {
        let subject = note_subject(&self.new_name, self.stream.as_deref());
        let notes = match self.replace(node, &self.during, &self.after).await {
            Ok(()) => self.changes.iter().map(|change| format!("{subject}, {change}")).collect(),
            Err(error) => {
                vec![format!("{subject}, resources may still have the former name: {error}")]
            }
        };
        tracing::info!(?notes, "a swap changed a resource policy");
        notes
    }

    async fn replace(&self, node: &NodeContext, old: &str, new: &str) -> Result<(), AdminError> {
        let changed = || {
            AdminError::Refused(
                "a resource policy was changed during the swap; check it with GetResourcePolicy"
                    .to_owned(),
            )
        };
        let state = node.await_region_quorum().await?;
        let table = state.table_by_id(self.table).ok_or_else(changed)?;
        let policy = table.own.policy_of(self.stream.as_deref()).filter(|it| it.text == old);
        let expected = ExpectedPolicy::Revision(policy.ok_or_else(changed)?.revision);
        let text = new.to_owned();
        let change = match self.stream.clone() {
            None => LocalChange::SetPolicy { text, expected },
            Some(label) => LocalChange::SetStreamPolicy { label, text, expected },
        };
        let at_ms = node.options.clock.now_ms();
        let command = Command::ChangeOwn { name: table.name.clone(), change, at_ms };
        let command = command.only_for(table);
        admin_result(node.control.region(&command).await)?;
        Ok(())
    }
}
