//! TransactGetItems.
//!
//! Tested by `transact_get.txt`.

use std::sync::Arc;

use meridian_control::region::TableRecord;
use meridian_model::{Item, Key};
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields, Wording};

use crate::backend::{Backend, Consistency};
use crate::errors::{RequestError, WriteFault};
use crate::items::capacity::{Consumed, ReturnCapacity, Units};
use crate::items::expressions::{Parameters, reject_unused_placeholders};
use crate::items::projection::Selection;
use crate::request::long_work;
use crate::tables::table_lookup;
use crate::transactions::transact::TransactGetOutcome;
use crate::transactions::transaction;
use meridian_routing::fencing::Tokens;

const PARAMETERS: Parameters =
    Parameters { expressions: &["ProjectionExpression"], legacy: &[], wording: Wording::Current };

pub async fn run(
    backend: &dyn Backend,
    mut fields: Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let return_capacity = ReturnCapacity::take(&mut fields);
    let list = fields.take_list("TransactItems").unwrap_or_default();
    let specified =
        list.into_iter().map(|node| ParsedRead::take(node.into_fields().take_fields("Get")));
    let specified = specified.collect::<Result<Vec<ParsedRead>, ApiError>>()?;
    let reads = transaction::cancel_on_first_key_error(
        specified.into_iter().map(|entry| entry.bind(backend, fencing_tokens)),
    )?;
    transaction::check_items(reads.iter().map(|read| (&read.table, &read.key)))?;
    let requested = reads.iter().map(|read| (Arc::clone(&read.table), read.key.clone())).collect();
    let outcome = backend.transact_get(requested, fencing_tokens).await?;
    let found = match outcome {
        TransactGetOutcome::Items(found) => found,
        TransactGetOutcome::Cancelled(reasons) => {
            return Err(transaction::cancellation_error(reasons, &[]).into());
        }
    };
    transaction::check_response_size(&found)?;
    let parts = reads.iter().zip(&found).map(|(read, found)| {
        let units = return_capacity.item_units(&read.table, found, Consistency::Strong);
        (read.name.as_str(), Consumed::from(units))
    });
    let costs = transaction::costs_by_table(parts);
    let response = long_work::encode(backend, long_work::size_of(&found), || {
        let mut out = Vec::with_capacity(256);
        let mut output = Object::open(&mut out);
        return_capacity.write_transaction_list(&mut output, &costs, Units::Read);
        let mut responses = Array::open(output.key("Responses"));
        for (read, found) in reads.iter().zip(found) {
            let mut response = Object::open(responses.element());
            if let Some(item) = found.item {
                read.selection.write(response.key("Item"), item)?;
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

/// A read as the request states it.
struct ParsedRead {
    /// The table, by its name or ARN.
    name: String,
    key: Item,
    selection: Selection,
}

impl ParsedRead {
    fn take(get: Option<Fields>) -> Result<Self, ApiError> {
        let mut fields = get.ok_or(ApiError::InternalServerError)?;
        let mut placeholders = PARAMETERS.placeholders(&mut fields)?;
        let key = fields.take_item("Key").ok_or(ApiError::InternalServerError)?;
        let key = key.validate(PARAMETERS.wording)?;
        let selection = Selection::take(&mut fields, &mut placeholders)?;
        reject_unused_placeholders(&placeholders)?;
        Ok(ParsedRead { name: table_lookup::take_name_or_arn(&mut fields), key, selection })
    }

    /// Validates the read against its table.
    fn bind(
        self,
        backend: &dyn Backend,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<Read, WriteFault> {
        let table = table_lookup::serving_table(backend, &self.name, fencing_tokens)?;
        let schema = &table.definition.key;
        self.selection.check_keys(schema)?;
        let key = schema.parse_key(&self.key)?;
        Ok(Read { name: self.name, table, key, selection: self.selection })
    }
}

struct Read {
    name: String,
    table: Arc<TableRecord>,
    key: Key,
    selection: Selection,
}
