//! Evaluates changes from other regions: applies newer ones and records concurrent ones.
//!
//! # Invariants
//!
//! - Delivering a change again, or in another order, leads to the same item.
//! - A change that overwrites or loses to a concurrent one is in the conflict log; delivering it
//!   again adds nothing.
//! - A change with a future timestamp is committed before it is acknowledged, and applied when it
//!   is due.
//! - In an archived partition, a write that is delivered or named by a change is either in the change log or recorded
//!   as a [`MissedWrite`].
//!
//! Tested by `evaluator/tests/replicated.rs` and `evaluator/tests/missed.rs`.

use super::{Evaluated, Evaluator};
use crate::PartitionError;
use crate::command::{ItemMutation, Mutation};
use crate::generations::Link;
use crate::header::Consumer;
use crate::layout;
use crate::record::{
    ConflictRecord, ItemState, MissedWrite, ParkedChange, StrandedOutcome, StrandedRecord,
    decode_image,
};
use meridian_base::codec::DecodeError;
use meridian_base::limits::CLOCK_AHEAD_MS_MAX;
use meridian_base::merge::{Merge, MergeOutcome, merge, merged_causal_context};
use meridian_base::{Announcement, Cause, Change, Position, Sequence};
use meridian_model::item_bytes;

/// A partition with this many parked changes refuses further ones, which makes the sender wait.
pub const PARKED_MAX: usize = 10_000;
/// The maximum number of parked changes that one [`Evaluator::unpark`] evaluates.
const UNPARK_MAX: usize = 256;

/// The result of evaluating a replicated change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replicated {
    /// Whether the change was stored.
    pub outcome: Outcome,
    /// Whether the change conflicted with a concurrent write.
    pub conflict: bool,
    /// The outcome of a stranded write, which a lost region sends on its return.
    pub stranded: Option<StrandedOutcome>,
}

/// Whether a replicated change was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The change is the item's newest write, and was stored.
    Applied,
    /// The item has a newer write.
    Stale,
    /// The change had already been received.
    Same,
    /// Another write has or had the same version with different bytes, which requires investigation.
    Diverged,
    /// The version is too far ahead of the clock, so the change is merged later.
    Parked,
    /// The version is too far ahead of the clock and too many changes are parked, so the sender must retry.
    Refused,
}

impl Evaluator {
    /// Evaluates a change of another region. `is_stranded` marks what a lost region sends on its return. The change
    /// may be acknowledged once the returned batch is applied and accepted.
    pub fn evaluate_replicated(
        &mut self,
        change: Change,
        is_stranded: bool,
        now_ms: u64,
    ) -> Result<Evaluated<Replicated>, PartitionError> {
        self.evaluate_replicated_from(None, change, is_stranded, now_ms)
    }

    /// Like [`Evaluator::evaluate_replicated`], for a change whose sender is known. It is refused while this partition
    /// records another generation for either replica of the link.
    pub fn evaluate_replicated_from(
        &mut self,
        link: Option<Link>,
        change: Change,
        is_stranded: bool,
        now_ms: u64,
    ) -> Result<Evaluated<Replicated>, PartitionError> {
        if let Some(refusal) = self.refusal_for_key(&change.key) {
            return Ok(refusal);
        }
        if self.transactions.has_intent(&change.key) || link.is_some_and(|link| !self.admits(link))
        {
            return Ok(Evaluated::Busy);
        }
        let bytes = self.validate_change(&change)?;
        if (self.is_resent(&change, link) || crate::comparison::is_repair(&change))
            && let (None, after) = self.latest_state_or_tombstone(&change.key)?
        {
            let stranded = is_stranded.then_some(StrandedOutcome::Present);
            let outcome = Replicated { outcome: Outcome::Same, conflict: false, stranded };
            return Ok(Evaluated::ReadOnly { outcome, after });
        }
        if change.version.hlc.ms() > now_ms.saturating_add(CLOCK_AHEAD_MS_MAX) {
            return Ok(self.park(change, is_stranded));
        }
        self.merge_change(change, bytes, is_stranded, now_ms)
    }

    /// Whether a change has been delivered before. A deposed leader or a stalled node can deliver it again
    /// after the tombstone that superseded it has been dropped. The origin of a relayed or backfilled change may
    /// have left the table, so the limit of its sender applies too.
    fn is_resent(&self, change: &Change, link: Option<Link>) -> bool {
        let covers = |received: &Announcement| {
            let is_sender = link.is_some_and(|link| link.sender.0 == received.region.number);
            change.version.hlc <= received.stable
                && (received.applies_to_write(&change.key, change.version)
                    || is_sender && received.contains_key(&change.key))
        };
        self.marks.resend_limits.values().any(covers)
    }

    /// Evaluates one step of the parked changes that are due. Returns `None` if there are none.
    pub fn unpark(&mut self, now_ms: u64) -> Result<Option<Sequence>, PartitionError> {
        let due = now_ms.saturating_add(CLOCK_AHEAD_MS_MAX);
        let ready: Vec<_> = self
            .parked
            .iter()
            .take_while(|(version, _)| version.hlc.ms() <= due)
            .take(UNPARK_MAX)
            .cloned()
            .collect();
        let mut sequence = None;
        for (version, key) in ready {
            if self.is_full() {
                break;
            }
            let parked_key = layout::parked_key(self.spec.partition, version, &key);
            // The batch that parks the change is not applied yet. A later call evaluates the change.
            let Some(bytes) = self.engine.get(&parked_key)? else { continue };
            if self.transactions.has_intent(&key) {
                continue;
            }
            let parked =
                ParkedChange::decode(&bytes).map_err(PartitionError::corrupt("parked change"))?;
            let bytes = self.validate_change(&parked.change)?;
            self.merge_change(parked.change, bytes, parked.is_stranded, now_ms)?;
            self.parked.remove(&(version, key.clone()));
            sequence = Some(self.push(Mutation::Unpark { version, key }, 64));
        }
        Ok(sequence)
    }

    /// The number of parked changes.
    pub fn parked_len(&self) -> usize {
        self.parked.len()
    }

    /// The encoded keys of the parked changes.
    pub fn parked_keys(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.parked.iter().map(|(_, key)| key)
    }

    /// Returns the size of the change's item. Refuses an image that is not an item with the change's key.
    fn validate_change(&self, change: &Change) -> Result<u64, PartitionError> {
        let Some(image) = &change.image else { return Ok(0) };
        let item = decode_image(image).map_err(PartitionError::Change)?;
        let key = self.spec.schema.key_of_item(&item).map(|key| key.encode().into_bytes());
        if key.is_ok_and(|key| key == change.key) {
            Ok(item_bytes(&item) as u64)
        } else {
            Err(PartitionError::Change(DecodeError::Unknown("key")))
        }
    }

    fn park(&mut self, change: Change, is_stranded: bool) -> Evaluated<Replicated> {
        let result = |outcome| Replicated { outcome, conflict: false, stranded: None };
        if self.parked.len() >= PARKED_MAX {
            return Evaluated::ReadOnly { outcome: result(Outcome::Refused), after: None };
        }
        // A redelivered change is parked again, because its first mutation may not be applied yet. That overwrites the
        // same key with the same bytes.
        self.parked.insert((change.version, change.key.clone()));
        let sequence = self.push(Mutation::Park(ParkedChange { change, is_stranded }), 0);
        Evaluated::Write { outcome: result(Outcome::Parked), sequence }
    }

    fn merge_change(
        &mut self,
        change: Change,
        item_bytes: u64,
        is_stranded: bool,
        now_ms: u64,
    ) -> Result<Evaluated<Replicated>, PartitionError> {
        self.load_greatest_key()?;
        let (stored, after) = self.latest_state_or_tombstone(&change.key)?;
        let stored_input = stored.as_ref().map(ItemState::merge_input);
        let merge_result = merge(stored_input, change.merge_input());
        let base = merged_causal_context(stored_input, change.merge_input());
        let stranded = is_stranded.then(|| stranded_outcome(merge_result));
        let mut sequence = None;
        if self.marks.cursors.contains_key(&Consumer::Archive) {
            for record in missed_writes(&change, stored.as_ref(), now_ms) {
                let bytes = record.key.len();
                sequence = Some(self.push(Mutation::Missed(record), bytes));
            }
        }
        if let Some(stored) = &stored
            && (merge_result.conflict
                || matches!(merge_result.outcome, MergeOutcome::Diverged { .. }))
        {
            let record = conflict_record(&change, stored, merge_result, now_ms);
            sequence = Some(self.push(Mutation::Conflict(record), 64));
        }
        if let Some(outcome @ (StrandedOutcome::Merged | StrandedOutcome::Overwritten)) = stranded {
            let winner = if merge_result.outcome.applies() { None } else { stored.as_ref() };
            let record = StrandedRecord {
                key: change.key.clone(),
                version: change.version,
                origin: change.origin,
                deleted: change.image.is_none(),
                outcome,
                kept: winner.map_or(change.version, |state| state.version),
                found_ms: now_ms,
            };
            sequence = Some(self.push(Mutation::Stranded(record), 64));
        }
        if merge_result.outcome.applies() {
            let expiry = self.replicated_expiry_move(&change, stored.as_ref())?;
            self.move_expiry(&change.key, expiry);
            let item = self.replicated_mutation(change, item_bytes, stored, base);
            sequence = Some(self.push_item(item));
        } else if let Some(mut state) = stored
            && state.base != base
        {
            state.base = base;
            self.overlay.put(change.key.clone(), self.sequence, state.clone());
            sequence = Some(self.push(Mutation::Rebase { key: change.key, state }, 0));
        }
        let outcome = Replicated {
            outcome: outcome_of(merge_result),
            conflict: merge_result.conflict,
            stranded,
        };
        Ok(match sequence {
            Some(sequence) => Evaluated::Write { outcome, sequence },
            None => Evaluated::ReadOnly { outcome, after },
        })
    }

    fn replicated_mutation(
        &self,
        change: Change,
        item_bytes: u64,
        stored: Option<ItemState>,
        base: meridian_base::VersionVector,
    ) -> ItemMutation {
        let may_have_tombstone = stored.as_ref().is_some_and(ItemState::is_tombstone);
        let old = stored.filter(|state| !state.is_tombstone());
        ItemMutation {
            key: change.key,
            image: change.image,
            bytes: item_bytes,
            old_bytes: old.as_ref().map(|state| state.bytes),
            old: old.and_then(|state| state.image).filter(|_| self.keeps_old_images()),
            may_have_tombstone,
            version: change.version,
            base,
            origin: Some(change.origin),
            cause: Cause::Replicated,
            transacted_ms: None,
            older_reserved_version: None,
        }
    }
}

/// The writes in a change's causal context that have not arrived, and the change itself if it is stale.
fn missed_writes(change: &Change, stored: Option<&ItemState>, found_ms: u64) -> Vec<MissedWrite> {
    let kept = stored.map_or(change.version, |state| state.version.max(change.version));
    let record = |version, may_lack_earlier_writes| MissedWrite {
        key: change.key.clone(),
        version,
        kept,
        may_lack_earlier_writes,
        found_ms,
    };
    // A backfilled copy of an item replaces its whole history.
    let is_copy = change.origin.position == Position(0);
    let unseen = change
        .base
        .iter()
        .filter(|version| !stored.is_some_and(|state| state.merge_input().had_seen(*version)));
    let stale = (change.version < kept).then(|| record(change.version, false));
    unseen.map(|version| record(version, is_copy)).chain(stale).collect()
}

fn outcome_of(merge_result: Merge) -> Outcome {
    match merge_result.outcome {
        MergeOutcome::Apply => Outcome::Applied,
        MergeOutcome::Stale => Outcome::Stale,
        MergeOutcome::Same => Outcome::Same,
        MergeOutcome::Diverged { apply: _ } => Outcome::Diverged,
    }
}

fn stranded_outcome(merge_result: Merge) -> StrandedOutcome {
    match merge_result.outcome {
        MergeOutcome::Apply | MergeOutcome::Diverged { apply: true } => StrandedOutcome::Merged,
        MergeOutcome::Stale if merge_result.conflict => StrandedOutcome::Overwritten,
        MergeOutcome::Diverged { apply: false } => StrandedOutcome::Overwritten,
        // The stored write had seen this one, so this one had already arrived.
        MergeOutcome::Stale | MergeOutcome::Same => StrandedOutcome::Present,
    }
}

fn conflict_record(
    change: &Change,
    stored: &ItemState,
    merge_result: Merge,
    found_ms: u64,
) -> ConflictRecord {
    let incoming = (change.version, change.image.is_none());
    let local = (stored.version, stored.image.is_none());
    let (kept, lost) =
        if merge_result.outcome.applies() { (incoming, local) } else { (local, incoming) };
    ConflictRecord {
        key: change.key.clone(),
        kept: kept.0,
        lost: lost.0,
        kept_deleted: kept.1,
        lost_deleted: lost.1,
        diverged: matches!(merge_result.outcome, MergeOutcome::Diverged { .. }),
        found_ms,
    }
}
