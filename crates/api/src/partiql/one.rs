//! Runs a single-item plan.

use meridian_expression::partiql::Returning;
use meridian_model::Item;
use meridian_partition::{Action, Done};
use meridian_wire::ApiError;

use super::plan::{ItemRead, ItemWrite};
use crate::backend::{Backend, Consistency};
use crate::errors::RequestError;
use crate::items::capacity::{Consumed, item_read_units};
use crate::items::projection::decode_item;
use crate::items::writes::write;
use crate::request::long_work::{self, ResponseSize};
use meridian_routing::fencing::Tokens;

/// A plan that reads or writes a single item.
#[derive(Debug)]
pub enum SingleItem {
    Read(ItemRead, Consistency),
    Write(ItemWrite),
}

/// The result of a single-item plan.
#[derive(Debug)]
pub struct Outcome {
    /// The item to return, if any.
    pub item: Option<Item>,
    /// The size of the item that a read found; 0 for a write.
    pub read_bytes: usize,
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
    let decode = || {
        Ok(found
            .item
            .map(decode_item)
            .transpose()?
            .filter(is_match)
            .map(|item| read.columns.project(item)))
    };
    let size = ResponseSize { items: 1, bytes: found.bytes };
    let item = long_work::encode(backend, size, decode).await?;
    Ok(Outcome { item, read_bytes: found.bytes, consumed })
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
    Ok(Outcome { item, read_bytes: 0, consumed })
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
