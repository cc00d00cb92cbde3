//! The permissions that PartiQL statements require: one for each statement, with what its plan
//! reads or writes.
//!
//! # Invariants
//!
//! - The leading keys are those of the plan that the operation builds from the same statement.

use std::collections::BTreeSet;

use meridian_access::{Context, Key};
use meridian_expression::Path;
use meridian_expression::partiql::{Returning, Statement};
use meridian_wire::{ApiError, Fields, Node, Operation, table_name};

use super::items::key_value_text;
use super::rights::{RequestContext, RequiredPermissions, Resource, common_item_context};
use crate::backend::Backend;
use crate::partiql::{Plan, Request, plan};

/// Adds the permission that each statement of a request requires.
pub fn add_permissions(needs: &mut RequiredPermissions<'_>, operation: Operation, fields: &Fields) {
    let list = match operation {
        Operation::ExecuteTransaction => fields.get("TransactStatements"),
        Operation::BatchExecuteStatement => fields.get("Statements"),
        _ => return add_statement(needs, fields, &common_item_context(fields, None)),
    };
    let enclosing = Some(operation).filter(|it| *it == Operation::ExecuteTransaction);
    let shared = common_item_context(fields, enclosing);
    let Some(Node::List(list)) = list else { return };
    for node in list {
        if let Node::Fields(specified) = node {
            add_statement(needs, specified, &shared);
        }
    }
}

fn add_statement(needs: &mut RequiredPermissions<'_>, specified: &Fields, shared: &Context) {
    let request = Request::take(&mut specified.clone());
    let read =
        request.and_then(|request| Ok((request.parse_in_transaction()?, request.old_on_failure)));
    // An invalid statement needs no permission, because the operation rejects it.
    let Ok((statement, old_on_failure)) = read else { return };
    let name = table_name(statement.table()).to_owned();
    let (action, index) = match &statement {
        Statement::Select(select) => ("PartiQLSelect", select.index.clone()),
        Statement::Exists(_) => ("PartiQLSelect", None),
        Statement::Insert(_) => ("PartiQLInsert", None),
        Statement::Update(_) => ("PartiQLUpdate", None),
        Statement::Delete(_) => ("PartiQLDelete", None),
    };
    let resource = match index {
        None => Resource::Table(name),
        Some(index) => Resource::Index(name, index),
    };
    let backend = needs.backend;
    needs.add_with_context(action, resource, |request_context| {
        request_context.context = shared.clone();
        add_context(request_context, backend, statement, old_on_failure)
    });
}

fn add_context(
    request_context: &mut RequestContext<'_>,
    backend: &dyn Backend,
    statement: Statement,
    old_on_failure: bool,
) -> Result<(), ApiError> {
    let is_select = if let Statement::Select(select) = &statement {
        let all = select.columns.is_empty();
        let columns = if all { "ALL_ATTRIBUTES" } else { "SPECIFIC_ATTRIBUTES" };
        request_context.context.set(Key::Select, vec![columns.to_owned()]);
        true
    } else {
        request_context.context.set(Key::ReturnValues, return_values(&statement, old_on_failure));
        false
    };
    if request_context.with_attributes {
        request_context
            .context
            .set(Key::Attributes, named_attributes(&statement).into_iter().collect());
    }
    let plan = plan(backend, statement, old_on_failure, request_context.fencing_tokens)?;
    let keys: Option<Vec<String>> = match plan {
        Plan::SingleItem(read) => Some(vec![key_value_text(&read.key.partition)]),
        Plan::Write(write) => Some(vec![key_value_text(&write.write.key.partition)]),
        Plan::Pages(pages) => {
            pages.leading_keys.map(|keys| keys.iter().map(key_value_text).collect())
        }
    };
    if is_select {
        request_context.context.set(Key::FullTableScan, vec![keys.is_none().to_string()]);
    }
    request_context.context.set(Key::LeadingKeys, keys.unwrap_or_default());
    Ok(())
}

fn return_values(statement: &Statement, old_on_failure: bool) -> Vec<String> {
    let returning = match statement {
        Statement::Update(update) => update.returning,
        Statement::Delete(delete) => delete.returning_old.then_some(Returning::AllOld),
        Statement::Select(_) | Statement::Insert(_) | Statement::Exists(_) => None,
    };
    let specified = match returning {
        None => "NONE",
        Some(Returning::AllOld) => "ALL_OLD",
        Some(Returning::ModifiedOld) => "UPDATED_OLD",
        Some(Returning::AllNew) => "ALL_NEW",
        Some(Returning::ModifiedNew) => "UPDATED_NEW",
    };
    let on_failure = old_on_failure.then_some("ALL_OLD");
    std::iter::once(specified).chain(on_failure).map(str::to_owned).collect()
}

/// The top-level attributes that a statement names.
fn named_attributes(statement: &Statement) -> BTreeSet<String> {
    let of = |path: &Path| path.attribute.to_string();
    let (mut named, condition): (BTreeSet<String>, _) = match statement {
        Statement::Select(select) => {
            let order = select.order.iter().map(|order| order.attribute.clone());
            (select.columns.iter().map(of).chain(order).collect(), select.condition.as_ref())
        }
        Statement::Insert(insert) => (insert.item.keys().cloned().collect(), None),
        Statement::Update(update) => {
            let named = update.update.attributes().into_iter().map(str::to_owned);
            (named.collect(), Some(&update.condition))
        }
        Statement::Delete(delete) => (BTreeSet::new(), Some(&delete.condition)),
        Statement::Exists(exists) => (BTreeSet::new(), Some(&exists.condition)),
    };
    named.extend(condition.into_iter().flat_map(|condition| condition.attributes()));
    named
}
