//! ExecuteTransaction.
//!
//! Tested by `partiql_transactions.txt`.

use std::sync::Arc;

use meridian_expression::partiql::Statement;
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields, write_item};

use crate::backend::{Backend, Consistency};
use crate::errors::{RequestError, validation_error};
use crate::items::capacity::{Consumed, ReturnCapacity, Units, read_units};
use crate::items::projection::decode_item;
use crate::partiql::{self, ItemRead, ItemWrite, Plan, Request};
use crate::request::long_work;
use crate::transactions::transact::{TransactGetOutcome, TransactToken, TransactWrite};
use crate::transactions::transaction::{self, Written};
use meridian_routing::fencing::Tokens;

pub async fn run(
    backend: &dyn Backend,
    mut fields: Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let token = transaction::take_token(&mut fields, "TransactStatements");
    let return_capacity = ReturnCapacity::take(&mut fields);
    let list = fields.take_list("TransactStatements").unwrap_or_default();
    let mut members = Vec::with_capacity(list.len());
    for node in list {
        let request = Request::take(&mut node.into_fields())?;
        members.push((request.parse_in_transaction()?, request.old_on_failure));
    }
    check_kinds(&members)?;
    let names = members.iter().map(|(statement, _)| statement.table().to_owned()).collect();
    let plans = members.into_iter().map(|(statement, old_on_failure)| {
        partiql::plan(backend, statement, old_on_failure, fencing_tokens)
    });
    let mut reads = Vec::new();
    let mut writes = Vec::new();
    for plan in transaction::cancel_on_key_errors(plans)? {
        match plan {
            Plan::SingleItem(read) => reads.push(read),
            Plan::Write(write) => writes.push(write),
            Plan::Pages(_) => {
                return Err(validation_error(
                    "Select statements within ExecuteTransaction must specify the primary key in \
                     the where clause.",
                )
                .into());
            }
        }
    }
    if writes.is_empty() {
        read(backend, reads, names, return_capacity, fencing_tokens).await
    } else {
        write(backend, writes, names, return_capacity, token, fencing_tokens).await
    }
}

fn check_kinds(members: &[(Statement, bool)]) -> Result<(), ApiError> {
    let first = members.first().map(|(statement, _)| statement.reads());
    if members.iter().all(|(statement, _)| Some(statement.reads()) == first) {
        return Ok(());
    }
    Err(validation_error(
        "The entire transaction must consist of either read statements or write statements. You \
         cannot mix both in one transaction.",
    ))
}

async fn read(
    backend: &dyn Backend,
    reads: Vec<ItemRead>,
    names: Vec<String>,
    return_capacity: ReturnCapacity,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    transaction::check_items(reads.iter().map(|entry| (&entry.table, &entry.key)))?;
    let requested =
        reads.iter().map(|entry| (Arc::clone(&entry.table), entry.key.clone())).collect();
    let outcome = backend.transact_get(requested, fencing_tokens).await?;
    let found = match outcome {
        TransactGetOutcome::Items(found) => found,
        TransactGetOutcome::Cancelled(reasons) => {
            return Err(transaction::cancellation_error(reasons, &[]).into());
        }
    };
    transaction::check_response_size(&found)?;
    let parts = names.iter().zip(reads.iter().zip(&found)).map(|(name, (entry, found))| {
        (
            name.as_str(),
            Consumed::from(return_capacity.item_units(&entry.table, found, Consistency::Strong)),
        )
    });
    let costs = transaction::costs_by_table(parts);
    let response = long_work::encode(backend, long_work::size_of(&found), || {
        let mut out = Vec::new();
        let mut output = Object::open(&mut out);
        return_capacity.write_transaction_list(&mut output, &costs, Units::Read);
        let mut responses = Array::open(output.key("Responses"));
        for (entry, found) in reads.into_iter().zip(found) {
            let mut response = Object::open(responses.element());
            let item = found.item.map(decode_item).transpose()?;
            let matching =
                item.filter(|item| entry.filter.as_ref().is_none_or(|f| f.matches(item)));
            if let Some(item) = matching {
                write_item(response.key("Item"), &entry.columns.project(item));
            }
            response.close();
        }
        responses.close();
        output.close();
        Ok(out)
    })
    .await?;
    Ok(response)
}

async fn write(
    backend: &dyn Backend,
    writes: Vec<ItemWrite>,
    names: Vec<String>,
    return_capacity: ReturnCapacity,
    token: Option<TransactToken>,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    if writes.iter().any(|entry| entry.returning.is_some()) {
        return Err(validation_error("RETURNING is not supported in ExecuteTransaction").into());
    }
    transaction::check_items(writes.iter().map(|entry| (&entry.table, &entry.write.key)))?;
    let inserts: Vec<bool> = writes.iter().map(|entry| entry.inserts).collect();
    let tables: Vec<_> = writes.iter().map(|entry| Arc::clone(&entry.table)).collect();
    let requested =
        writes.into_iter().map(|entry| TransactWrite { table: entry.table, write: entry.write });
    let written =
        transaction::write(backend, requested.collect(), &inserts, token, fencing_tokens).await?;
    let (units, costs) = match written {
        Written::Applied(done) => {
            let parts = names.iter().zip(tables.iter().zip(&done));
            let parts =
                parts.map(|(name, (table, done))| (name.as_str(), Consumed::of_write(table, done)));
            (Units::Write, transaction::costs_by_table(parts))
        }
        Written::AlreadyApplied => {
            let units = || Consumed::from(read_units(0, Consistency::Strong));
            let parts = names.iter().map(|name| (name.as_str(), units()));
            (Units::Read, transaction::costs_by_table(parts))
        }
    };
    let mut out = Vec::new();
    let mut output = Object::open(&mut out);
    return_capacity.write_transaction_list(&mut output, &costs, units);
    Array::open(output.key("Responses")).close();
    output.close();
    Ok(out)
}
