//! PutItem.

use meridian_expression::{Condition, ExpressionKind};
use meridian_model::Item;
use meridian_partition::{Action, Returns, Write};
use meridian_wire::json::Object;
use meridian_wire::{ApiError, Fields, Wording, write_item};

use crate::backend::Backend;
use crate::errors::enveloped;
use crate::items::capacity::{Consumed, Report};
use crate::items::collections::Collections;
use crate::items::expressions::{Parameters, condition, unused};
use crate::items::legacy;
use crate::items::writes::{ReturnValues, check_put, key_of_put, old_on_failure, write};
use crate::tables::table_lookup;

const PARAMETERS: Parameters = Parameters {
    expressions: &["ConditionExpression"],
    legacy: &["Expected"],
    wording: Wording::Current,
};

pub async fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let request = enveloped(Request::take(&mut fields))?;
    let name = table_lookup::take_stated(&mut fields);
    let report = Report::take(&mut fields);
    let collections = Collections::take(&mut fields);
    let table = table_lookup::serving(backend, &name)?;
    let key = key_of_put(&table.definition, &request.item, request.condition.as_ref())?;
    let partition = key.partition.clone();
    let action = Action::Put(request.item);
    let put = Write { key, action, condition: request.condition, returns: request.returns };
    let done = write(backend, &table, put).await?;
    let mut out = Vec::new();
    let mut answer = Object::open(&mut out);
    if let Some(old) = &done.old {
        write_item(answer.key("Attributes"), old);
    }
    report.write(&mut answer, &name, &Consumed::of_write(&table, &done));
    collections.write(&mut answer, &table.definition, &partition);
    answer.close();
    Ok(out)
}

struct Request {
    item: Item,
    condition: Option<Condition>,
    returns: Returns,
}

impl Request {
    fn take(fields: &mut Fields) -> Result<Self, ApiError> {
        let mut placeholders = PARAMETERS.placeholders(fields)?;
        let item = fields.take_item("Item").expect("Item is required by the constraints");
        let item = item.checked(PARAMETERS.wording)?;
        let old = ReturnValues::take_old(fields)?;
        check_put(&item)?;
        let expected = legacy::expected(fields, PARAMETERS.wording)?;
        let condition = condition(fields, ExpressionKind::Condition, &mut placeholders)?;
        let condition = condition.or(expected);
        unused(&placeholders)?;
        let returns = Returns { old, new: false, old_on_failure: old_on_failure(fields) };
        Ok(Request { item, condition, returns })
    }
}
