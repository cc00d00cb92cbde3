//! ExecuteStatement.

use meridian_model::Item;
use meridian_wire::json::{Array, Object};
use meridian_wire::{Fields, write_item};

use crate::backend::Backend;
use crate::errors::RequestError;
use crate::items::capacity::ReturnCapacity;
use crate::items::projection::decode_item;
use crate::items::reads;
use crate::partiql::{self, Fingerprint, Plan, Request, SingleItem, Start};
use crate::request::long_work::{self, ResponseSize};
use meridian_routing::fencing::Tokens;

pub async fn run(
    backend: &dyn Backend,
    mut fields: Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let request = Request::take(&mut fields)?;
    let limit = reads::take_limit(&mut fields);
    let return_capacity = ReturnCapacity::take(&mut fields);
    let token = fields.take_text("NextToken");
    let statement = request.statement()?;
    let name = statement.table().to_owned();
    let plan = partiql::plan(backend, statement, request.old_on_failure, fencing_tokens)?;
    let single_item = match plan {
        Plan::Pages(pages) => {
            let fingerprint = Fingerprint::of(&request);
            let cursor = token.map(|token| fingerprint.cursor(&token, &pages)).transpose()?;
            let start = Start { cursor, limit, consistency: request.consistency, return_capacity };
            let found = partiql::run_pages(backend, &pages, start, fencing_tokens).await?;
            let next = match found.next {
                None => None,
                Some((cursor, last)) => Some((last, fingerprint.token(&cursor, &pages)?)),
            };
            let size = ResponseSize::of(&found.items, found.bytes);
            let encode = || {
                let mut items = Vec::new();
                let mut list = Array::open(&mut items);
                for item in found.items {
                    write_item(list.element(), &pages.columns.project(decode_item(item)?));
                }
                list.close();
                Ok(encode_response(
                    |object| return_capacity.write(object, &name, &found.consumed),
                    &items,
                    next,
                ))
            };
            return Ok(long_work::encode_page(backend, size, encode).await?);
        }
        // A single-item statement never returns a token.
        Plan::SingleItem(_) | Plan::Write(_) if token.is_some() => {
            return Err(partiql::token_mismatch_error().into());
        }
        Plan::SingleItem(read) => SingleItem::Read(read, request.consistency),
        Plan::Write(write) => SingleItem::Write(write),
    };
    let outcome = partiql::run_single_item(backend, single_item, fencing_tokens).await?;
    let mut items = Vec::new();
    let mut list = Array::open(&mut items);
    if let Some(item) = &outcome.item {
        list.element().extend_from_slice(item.as_ref());
    }
    list.close();
    let capacity =
        |object: &mut Object<'_>| return_capacity.write(object, &name, &outcome.consumed);
    Ok(encode_response(capacity, &items, None))
}

/// Writes the response. `items` is a JSON array, and `next` is the last key and the token.
fn encode_response(
    capacity: impl FnOnce(&mut Object<'_>),
    items: &[u8],
    next: Option<(Item, String)>,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(items.len() + 256);
    let mut object = Object::open(&mut out);
    capacity(&mut object);
    object.key("Items").extend_from_slice(items);
    if let Some((last, token)) = next {
        write_item(object.key("LastEvaluatedKey"), &last);
        object.text("NextToken", &token);
    }
    object.close();
    out
}
