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
use crate::errors::{WriteFault, expression, invalid};
use crate::indexes::index_definitions;
use crate::items::capacity::{Consumed, Report, Units, read_units};
use crate::items::collections::Collections;
use crate::items::expressions::{Parameters, condition, unused};
use crate::items::writes::{check_put, old_on_failure, update_action};
use crate::tables::table_lookup;
use crate::transactions::transact::TransactWrite;
use crate::transactions::transaction::{self, Written};

const CONDITION: Parameters =
    Parameters { expressions: &["ConditionExpression"], legacy: &[], wording: Wording::Current };
const UPDATE: Parameters = Parameters {
    expressions: &["UpdateExpression", "ConditionExpression"],
    legacy: &[],
    wording: Wording::Current,
};

pub async fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let token = transaction::take_token(&mut fields, "TransactItems");
    let (report, collections) = (Report::take(&mut fields), Collections::take(&mut fields));
    let list = fields.take_list("TransactItems").unwrap_or_default();
    let stated = list.into_iter().map(|node| Stated::take(node.into_fields()));
    let stated = stated.collect::<Result<Vec<Stated>, ApiError>>()?;
    let names: Vec<String> = stated.iter().map(|one| one.table.clone()).collect();
    let writes = transaction::first_refused(stated.into_iter().map(|one| one.bind(backend)))?;
    transaction::check_items(writes.iter().map(|one| (&one.table, &one.write.key)))?;
    let told = names.into_iter().zip(&writes);
    let told = told.map(|(name, one)| (name, Arc::clone(&one.table), one.write.clone()));
    let told: Vec<(String, Arc<TableRecord>, Write)> = told.collect();
    let written = transaction::write(backend, writes, &[], token).await?;
    let (units, costs) = match written {
        Written::Now(done) => {
            let parts = told.iter().zip(&done);
            let parts = parts
                .map(|((name, table, _), done)| (name.as_str(), Consumed::of_write(table, done)));
            (Units::Write, transaction::costs(parts))
        }
        // What was done before is read again.
        Written::Before => {
            let units = || Consumed::from(read_units(0, Consistency::Strong));
            let parts = told.iter().map(|(name, ..)| (name.as_str(), units()));
            (Units::Read, transaction::costs(parts))
        }
    };
    let mut out = Vec::new();
    let mut answer = Object::open(&mut out);
    report.write_list_of(&mut answer, &costs, units);
    let mut by_table: Vec<(&str, &TableRecord, Vec<&AttributeValue>)> = Vec::new();
    for (name, table, write) in told.iter().filter(|(.., write)| write.action != Action::Check) {
        match by_table.iter_mut().find(|(known, ..)| *known == name) {
            Some((.., keys)) => keys.push(&write.key.partition),
            None => by_table.push((name, table, vec![&write.key.partition])),
        }
    }
    let by_table = by_table.into_iter().map(|(name, table, keys)| (&table.definition, name, keys));
    collections.write_map(&mut answer, by_table);
    answer.close();
    Ok(out)
}

/// An action as the request states it.
struct Stated {
    /// Its name or ARN.
    table: String,
    what: What,
    condition: Option<Condition>,
    returns: Returns,
}

enum What {
    Check(Item),
    Put(Item),
    Delete(Item),
    Update(Item, Update),
}

impl Stated {
    fn take(mut fields: Fields) -> Result<Self, ApiError> {
        let check = fields.take_fields("ConditionCheck");
        let put = fields.take_fields("Put");
        let delete = fields.take_fields("Delete");
        match (check, put, delete, fields.take_fields("Update")) {
            (Some(check), None, None, None) => Stated::keyed(check, What::Check),
            (None, None, Some(delete), None) => Stated::keyed(delete, What::Delete),
            (None, Some(put), None, None) => Stated::put(put),
            (None, None, None, Some(update)) => Stated::update(update),
            (None, None, None, None) => Err(invalid(
                "Invalid Request: TransactWriteRequest should contain Delete or Put or Update \
                 request",
            )),
            _ => Err(invalid("TransactItems can only contain one of Check, Put, Update or Delete")),
        }
    }

    fn of(mut fields: Fields, what: What, condition: Option<Condition>) -> Self {
        let old_on_failure = old_on_failure(&mut fields);
        let returns = Returns { old_on_failure, ..Returns::default() };
        Stated { table: table_lookup::take_stated(&mut fields), what, condition, returns }
    }

    fn keyed(mut fields: Fields, what: fn(Item) -> What) -> Result<Self, ApiError> {
        let mut placeholders = CONDITION.placeholders(&mut fields)?;
        let key = take_key(&mut fields)?;
        let condition = condition(&mut fields, ExpressionKind::Condition, &mut placeholders)?;
        unused(&placeholders)?;
        Ok(Stated::of(fields, what(key), condition))
    }

    fn put(mut fields: Fields) -> Result<Self, ApiError> {
        let mut placeholders = CONDITION.placeholders(&mut fields)?;
        let item = fields.take_item("Item").ok_or(ApiError::InternalServerError)?;
        let item = item.checked(CONDITION.wording)?;
        check_put(&item)?;
        let condition = condition(&mut fields, ExpressionKind::Condition, &mut placeholders)?;
        unused(&placeholders)?;
        Ok(Stated::of(fields, What::Put(item), condition))
    }

    fn update(mut fields: Fields) -> Result<Self, ApiError> {
        let mut placeholders = UPDATE.placeholders(&mut fields)?;
        let key = take_key(&mut fields)?;
        let text = fields.take_text("UpdateExpression").unwrap_or_default();
        let update = Update::parse(&text, &mut placeholders).map_err(expression)?;
        let condition = condition(&mut fields, ExpressionKind::Condition, &mut placeholders)?;
        unused(&placeholders)?;
        Ok(Stated::of(fields, What::Update(key, update), condition))
    }

    /// Checks it against its table.
    fn bind(self, backend: &dyn Backend) -> Result<TransactWrite, WriteFault> {
        let table = table_lookup::serving(backend, &self.table)?;
        let schema = &table.definition.key;
        if let Some(condition) = &self.condition {
            condition.check_keys(schema).map_err(expression)?;
        }
        let (key, action) = match self.what {
            What::Check(key) => (schema.key_exact(&key)?, Action::Check),
            What::Delete(key) => (schema.key_exact(&key)?, Action::Delete),
            What::Put(item) => {
                let key = schema.key_of_item(&item)?;
                index_definitions::check_item(&table.definition, &item)?;
                (key, Action::Put(item))
            }
            What::Update(key, update) => {
                let key = schema.key_exact(&key)?;
                update.check_keys(schema).map_err(expression)?;
                (key, update_action(update))
            }
        };
        let write = Write { key, action, condition: self.condition, returns: self.returns };
        Ok(TransactWrite { table, write })
    }
}

fn take_key(fields: &mut Fields) -> Result<Item, ApiError> {
    let key = fields.take_item("Key").ok_or(ApiError::InternalServerError)?;
    key.checked(CONDITION.wording)
}
