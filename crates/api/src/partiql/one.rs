//! Runs a single-item plan.

use meridian_expression::partiql::Returning;
use meridian_model::Item;
use meridian_partition::{Action, Done};
use meridian_wire::{ApiError, write_item};

use super::plan::{ItemRead, ItemWrite};
use crate::backend::{Backend, BackendError, Consistency};
use crate::errors::RequestError;
use crate::items::capacity::{Consumed, item_read_units};
use crate::items::projection::decode_item;
use crate::items::writes::write;
use crate::memory::Reserved;
use crate::request::long_work::{self, ResponseSize};
use meridian_routing::fencing::Tokens;

/// A plan that reads or writes a single item.
#[derive(Debug)]
pub enum SingleItem {
    Read(ItemRead, Consistency),
    Write(ItemWrite),
}

/// The result of a single-item plan.
pub struct Outcome {
    /// The JSON of the item to return, if any. A decoded document would need many times the memory.
    pub item: Option<Reserved<Vec<u8>>>,
    pub consumed: Consumed,
}

/// Reads or writes one item.
pub async fn run_single_item(
    backend: &dyn Backend,
    plan: SingleItem,
    fencing_tokens: Option<&Tokens>,
) -> Result<Outcome, RequestError> {
    match plan {
        SingleItem::Read(read, consistency) => {
            run_read(backend, read, consistency, fencing_tokens).await
        }
        SingleItem::Write(write) => run_write(backend, write, fencing_tokens).await,
    }
}

async fn run_read(
    backend: &dyn Backend,
    read: ItemRead,
    consistency: Consistency,
    fencing_tokens: Option<&Tokens>,
) -> Result<Outcome, RequestError> {
    let found = backend.get(&read.table, read.key, consistency, fencing_tokens).await?;
    let consumed = item_read_units(&read.table, &found, consistency).into();
    let is_match = |item: &Item| read.filter.as_ref().is_none_or(|filter| filter.matches(item));
    let size = ResponseSize::of(found.item.as_slice(), found.bytes);
    let encode = || {
        Ok(found
            .item
            .map(decode_item)
            .transpose()?
            .filter(is_match)
            .map(|item| to_json(&read.columns.project(item))))
    };
    let Some(json) = long_work::encode(backend, size, encode).await? else {
        return Ok(Outcome { item: None, consumed });
    };
    let reservation = backend
        .request_memory()
        .reserve_result(json.len())
        .map_err(|_| BackendError::Overloaded)?;
    Ok(Outcome { item: Some(reservation.attach_to(json)), consumed })
}

fn to_json(item: &Item) -> Vec<u8> {
    let mut json = Vec::new();
    write_item(&mut json, item);
    json
}

async fn run_write(
    backend: &dyn Backend,
    plan: ItemWrite,
    fencing_tokens: Option<&Tokens>,
) -> Result<Outcome, RequestError> {
    let ItemWrite { table, write: planned, returning, inserts } = plan;
    let action = planned.action.clone();
    let done = write(backend, &table, planned, fencing_tokens).await.map_err(|failure| {
        match failure.error {
            ApiError::ConditionalCheckFailed(_) if inserts => {
                ApiError::DuplicateItem("Duplicate primary key exists in table".to_owned()).into()
            }
            _ => failure,
        }
    })?;
    let consumed = Consumed::of_write(&table, &done);
    let item = returning.and_then(|returning| returned_attributes(returning, &action, done));
    let item = item.map(|item| backend.request_memory().charge_response(to_json(&item)));
    Ok(Outcome { item, consumed })
}

/// Selects the attributes that `RETURNING` requests. An empty result yields no item.
fn returned_attributes(returning: Returning, action: &Action, done: Done) -> Option<Item> {
    let touched = |item: Item| match action {
        Action::Update(update) | Action::UpdateExisting(update) => update.touched(&item),
        Action::Put(_) | Action::Delete | Action::Check | Action::Replace(_) | Action::Probe => {
            item
        }
    };
    let item = match returning {
        Returning::AllOld => done.old,
        Returning::AllNew => done.new,
        Returning::ModifiedOld => done.old.map(touched),
        Returning::ModifiedNew => done.new.map(touched),
    };
    item.filter(|item| !item.is_empty())
}
