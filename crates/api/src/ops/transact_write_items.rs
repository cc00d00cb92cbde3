//! TransactWriteItems.
//!
//! Tested by `transact_write.txt`.

use std::sync::Arc;

use meridian_control::region::TableRecord;
use meridian_expression::{Condition, ExpressionKind, Update};
use meridian_model::{AttributeValue, Item};
use meridian_partition::{Action, Returns, Write};
use meridian_wire::json::Object;
use meridian_wire::{ApiError, Fields, Wording};

use crate::backend::{Backend, Consistency};
use crate::errors::{RequestError, WriteFault, expression_error, validation_error};
use crate::indexes::index_definitions;
use crate::items::capacity::{Consumed, ReturnCapacity, Units, read_units};
use crate::items::collections::ReturnCollectionMetrics;
use crate::items::expressions::{Parameters, reject_unused_placeholders, take_condition};
use crate::items::writes::{check_put, take_old_on_failure, update_action};
use crate::tables::table_lookup;
use crate::transactions::transact::TransactWrite;
use crate::transactions::transaction::{self, Written};
use meridian_routing::fencing::Tokens;

const CONDITION: Parameters =
    Parameters { expressions: &["ConditionExpression"], legacy: &[], wording: Wording::Current };
const UPDATE: Parameters = Parameters {
    expressions: &["UpdateExpression", "ConditionExpression"],
    legacy: &[],
    wording: Wording::Current,
};

pub async fn run(
    backend: &dyn Backend,
    mut fields: Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let token = transaction::take_token(&mut fields, "TransactItems");
    let return_capacity = ReturnCapacity::take(&mut fields);
    let collections = ReturnCollectionMetrics::take(&mut fields);
    let list = fields.take_list("TransactItems").unwrap_or_default();
    let specified = list.into_iter().map(|node| ParsedAction::take(node.into_fields()));
    let specified = specified.collect::<Result<Vec<ParsedAction>, ApiError>>()?;
    let names: Vec<String> = specified.iter().map(|entry| entry.table.clone()).collect();
    let writes = transaction::cancel_on_first_key_error(
        specified.into_iter().map(|entry| entry.bind(backend, fencing_tokens)),
    )?;
    transaction::check_items(writes.iter().map(|entry| (&entry.table, &entry.write.key)))?;
    let summaries = names.into_iter().zip(&writes);
    let summaries =
        summaries.map(|(name, entry)| (name, Arc::clone(&entry.table), entry.write.clone()));
    let summaries: Vec<(String, Arc<TableRecord>, Write)> = summaries.collect();
    let written = transaction::write(backend, writes, &[], token, fencing_tokens).await?;
    let (units, costs) = match written {
        Written::Applied(done) => {
            let parts = summaries.iter().zip(&done);
            let parts = parts
                .map(|((name, table, _), done)| (name.as_str(), Consumed::of_write(table, done)));
            (Units::Write, transaction::costs_by_table(parts))
        }
        // An idempotent retry is charged as a read of each item.
        Written::AlreadyApplied => {
            let units = || Consumed::from(read_units(0, Consistency::Strong));
            let parts = summaries.iter().map(|(name, ..)| (name.as_str(), units()));
            (Units::Read, transaction::costs_by_table(parts))
        }
    };
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    return_capacity.write_transaction_list(&mut response, &costs, units);
    let mut by_table: Vec<(&str, &TableRecord, Vec<&AttributeValue>)> = Vec::new();
    for (name, table, write) in summaries.iter().filter(|(.., write)| write.action != Action::Check)
    {
        match by_table.iter_mut().find(|(known, ..)| *known == name) {
            Some((.., keys)) => keys.push(&write.key.partition),
            None => by_table.push((name, table, vec![&write.key.partition])),
        }
    }
    let by_table = by_table.into_iter().map(|(name, table, keys)| (&table.definition, name, keys));
    collections.write_map(&mut response, by_table);
    response.close();
    Ok(out)
}

/// An action as the request states it.
struct ParsedAction {
    /// The table name or ARN.
    table: String,
    kind: ActionKind,
    condition: Option<Condition>,
    returns: Returns,
}

enum ActionKind {
    Check(Item),
    Put(Item),
    Delete(Item),
    Update(Item, Update),
}

impl ParsedAction {
    fn take(mut fields: Fields) -> Result<Self, ApiError> {
        let check = fields.take_fields("ConditionCheck");
        let put = fields.take_fields("Put");
        let delete = fields.take_fields("Delete");
        match (check, put, delete, fields.take_fields("Update")) {
            (Some(check), None, None, None) => ParsedAction::keyed(check, ActionKind::Check),
            (None, None, Some(delete), None) => ParsedAction::keyed(delete, ActionKind::Delete),
            (None, Some(put), None, None) => ParsedAction::put(put),
            (None, None, None, Some(update)) => ParsedAction::update(update),
            (None, None, None, None) => Err(validation_error(
                "Invalid Request: TransactWriteRequest should contain Delete or Put or Update \
                 request",
            )),
            _ => Err(validation_error(
                "TransactItems can only contain one of Check, Put, Update or Delete",
            )),
        }
    }

    fn of(mut fields: Fields, kind: ActionKind, condition: Option<Condition>) -> Self {
        let old_on_failure = take_old_on_failure(&mut fields);
        let returns = Returns { old_on_failure, ..Returns::default() };
        ParsedAction {
            table: table_lookup::take_name_or_arn(&mut fields),
            kind,
            condition,
            returns,
        }
    }

    fn keyed(mut fields: Fields, kind: fn(Item) -> ActionKind) -> Result<Self, ApiError> {
        let mut placeholders = CONDITION.placeholders(&mut fields)?;
        let key = take_key(&mut fields)?;
        let condition = take_condition(&mut fields, ExpressionKind::Condition, &mut placeholders)?;
        reject_unused_placeholders(&placeholders)?;
        Ok(ParsedAction::of(fields, kind(key), condition))
    }

    fn put(mut fields: Fields) -> Result<Self, ApiError> {
        let mut placeholders = CONDITION.placeholders(&mut fields)?;
        let item = fields.take_item("Item").ok_or(ApiError::InternalServerError)?;
        let item = item.validate(CONDITION.wording)?;
        check_put(&item)?;
        let condition = take_condition(&mut fields, ExpressionKind::Condition, &mut placeholders)?;
        reject_unused_placeholders(&placeholders)?;
        Ok(ParsedAction::of(fields, ActionKind::Put(item), condition))
    }

    fn update(mut fields: Fields) -> Result<Self, ApiError> {
        let mut placeholders = UPDATE.placeholders(&mut fields)?;
        let key = take_key(&mut fields)?;
        let text = fields.take_text("UpdateExpression").unwrap_or_default();
        let update = Update::parse(&text, &mut placeholders).map_err(expression_error)?;
        let condition = take_condition(&mut fields, ExpressionKind::Condition, &mut placeholders)?;
        reject_unused_placeholders(&placeholders)?;
        Ok(ParsedAction::of(fields, ActionKind::Update(key, update), condition))
    }

    /// Validates the action against its table.
    fn bind(
        self,
        backend: &dyn Backend,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<TransactWrite, WriteFault> {
        let table = table_lookup::serving_table(backend, &self.table, fencing_tokens)?;
        let schema = &table.definition.key;
        if let Some(condition) = &self.condition {
            condition.check_keys(schema).map_err(expression_error)?;
        }
        let (key, action) = match self.kind {
            ActionKind::Check(key) => (schema.parse_key(&key)?, Action::Check),
            ActionKind::Delete(key) => (schema.parse_key(&key)?, Action::Delete),
            ActionKind::Put(item) => {
                let key = schema.key_of_item(&item)?;
                index_definitions::check_item(&table.definition, &item)?;
                (key, Action::Put(item.into()))
            }
            ActionKind::Update(key, update) => {
                let key = schema.parse_key(&key)?;
                update.check_keys(schema).map_err(expression_error)?;
                (key, update_action(update))
            }
        };
        let write = Write { key, action, condition: self.condition, returns: self.returns };
        Ok(TransactWrite { table, write })
    }
}

fn take_key(fields: &mut Fields) -> Result<Item, ApiError> {
    let key = fields.take_item("Key").ok_or(ApiError::InternalServerError)?;
    key.validate(CONDITION.wording)
}
