//! Decides which keys of a period a rewind selects, and what it writes to each.
//!
//! # Invariants
//!
//! - The selected keys depend only on the history and the filter, so a count of them identifies a position.
//! - An old state whose time to live has passed is never written.
//!
//! Tested by `cluster_tests/backup/rewinds` of `meridian-node`.

use crate::jobs::JobError;
use bytes::Bytes;
use meridian_api::import_export::bulk_puts::row_to_write;
use meridian_api::import_export::filter::ExportFilter;
use meridian_archive::{KeyHistory, Undo, UndoAction, UndoDecision};
use meridian_control::region::{RewindCounts, TableRecord};
use meridian_interchange::RowCondition;
use meridian_model::{Item, KeyRange, decode_image};
use meridian_partition::{Action, Replacement, Returns, Write, is_expired};
use meridian_wire::ApiError;

/// The `Failure::code` of a request that cannot be valid.
pub const INVALID: &str = "InvalidRequest";

pub struct Selection {
    filter: ExportFilter,
    /// The keys that satisfy the key condition.
    pub range: KeyRange,
    overwrites: bool,
}

/// What becomes of a selected key.
pub enum Outcome {
    Written(UndoAction),
    Unneeded,
    ChangedLater,
    /// Why the table does not accept the old item.
    Invalid(String),
    /// Time to live would delete the old item as soon as it was written.
    Expired,
}

impl Outcome {
    pub fn count(&self, counts: &mut RewindCounts) {
        match self {
            Outcome::Written(UndoAction::Restore) => counts.restored += 1,
            Outcome::Written(UndoAction::Recreate) => counts.recreated += 1,
            Outcome::Written(UndoAction::Delete) => counts.deleted += 1,
            Outcome::Unneeded => {}
            Outcome::ChangedLater => counts.changed_later += 1,
            Outcome::Invalid(_) => counts.invalid += 1,
            Outcome::Expired => counts.expired += 1,
        }
    }
}

pub fn decode_optional_image(image: Option<&Bytes>) -> Result<Option<Item>, JobError> {
    image.map(|image| decode_image(image)).transpose().map_err(JobError::transient)
}

impl Selection {
    /// `filter` is a `FilterSpecification` in JSON.
    pub fn new(
        table: &TableRecord,
        filter: Option<&str>,
        overwrites: bool,
    ) -> Result<Self, JobError> {
        let invalid = |error: ApiError| match error {
            ApiError::InternalServerError => JobError::failed(
                INVALID,
                r#"the expression's values must be in DynamoDB's JSON, such as {":v": {"S": "text"}}"#,
            ),
            error => JobError::failed(INVALID, error.message().unwrap_or_default()),
        };
        let filter = ExportFilter::from_stored(filter).map_err(invalid)?;
        let range = filter.bind(&table.definition.key).map_err(invalid)?;
        Ok(Selection { filter, range, overwrites })
    }

    /// Keeps the keys that were written in the period and satisfy the filter, or have no item to which it could apply.
    pub fn select(&self, batch: Vec<KeyHistory>) -> Result<Vec<Undo>, JobError> {
        let mut selected = Vec::new();
        for undo in batch.into_iter().filter_map(KeyHistory::into_undo) {
            if decode_optional_image(undo.image_for_filter())?
                .is_none_or(|item| self.filter.matches(&item))
            {
                selected.push(undo);
            }
        }
        Ok(selected)
    }

    /// False if the key is left alone, whatever its old state was.
    pub fn needs_old_state(&self, undo: &Undo) -> bool {
        undo.decision(self.overwrites) != UndoDecision::ChangedLater
    }

    /// The expected outcome, and the write on which `Outcome::Written` depends.
    pub fn decide(
        &self,
        table: &TableRecord,
        undo: &Undo,
        now_ms: u64,
    ) -> Result<(Outcome, Option<Write>), JobError> {
        let step = match undo.decision(self.overwrites) {
            UndoDecision::Write(step) => step,
            UndoDecision::Unneeded => return Ok((Outcome::Unneeded, None)),
            UndoDecision::ChangedLater => return Ok((Outcome::ChangedLater, None)),
        };
        let item = decode_optional_image(undo.old.as_ref())?;
        if let Some(item) = &item {
            let ttl = table.definition.ttl.as_deref();
            if ttl.is_some_and(|attribute| is_expired(item, attribute, now_ms)) {
                return Ok((Outcome::Expired, None));
            }
            if let Err(error) =
                row_to_write(&table.definition, item.clone(), RowCondition::default())
            {
                return Ok((Outcome::Invalid(error.message().unwrap_or_default()), None));
            }
        }
        let action = if self.overwrites {
            item.map_or(Action::Delete, |item| Action::Put(item.into()))
        } else {
            let version = undo.version();
            let replaces_delete = step == UndoAction::Recreate;
            Action::Replace(Box::new(Replacement { item, version, replaces_delete }))
        };
        let key = table.definition.key.decode_key(&undo.key).map_err(JobError::transient)?;
        let returns = Returns { old_on_failure: true, ..Returns::default() };
        Ok((Outcome::Written(step), Some(Write { key, action, condition: None, returns })))
    }
}
