//! Evaluates changes from other regions: applies newer ones and records concurrent ones.
//!
//! # Invariants
//!
//! - Delivering a change again, or in another order, leads to the same item.
//! - A change that overwrites or loses to a concurrent one is in the conflict log; delivering it
//!   again adds nothing.
//! - A change with a future timestamp is committed before it is acknowledged, and applied when it
//!   is due.
//! - In an archived partition, a write that is delivered or named by a change is in the change log, or a
//!   [`MissedWrite`] stands for it.
//!
//! Tested by `evaluator/tests/replicated.rs` and `evaluator/tests/missed.rs`.

use super::{Evaluated, Evaluator};
use crate::PartitionError;
use crate::command::{ItemMutation, Mutation};
use crate::generations::Link;
use crate::header::Consumer;
use crate::layout;
use crate::record::{
    ConflictRecord, Image, ItemState, MissedWrite, ParkedChange, StrandedOutcome, StrandedRecord,
    item_of,
};
use meridian_base::codec::DecodeError;
use meridian_base::limits::CLOCK_AHEAD_MS_MAX;
use meridian_base::merge::{Merge, MergeOutcome, joined_base, merge};
use meridian_base::{Cause, Change, Position, Received, Sequence};
use meridian_model::item_bytes;

/// Parked changes of a partition above which more are not taken, so that the sender waits.
pub const PARKED_MAX: usize = 10_000;
/// Parked changes that one [`Evaluator::unpark`] evaluates.
const UNPARK_MAX: usize = 256;

/// What became of a replicated change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replicated {
    /// Whether it was stored.
    pub outcome: Outcome,
    /// True when it met a concurrent write.
    pub conflict: bool,
    /// For a change that was sent late: what became of it.
    pub stranded: Option<StrandedOutcome>,
}

/// Whether a replicated change was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It is the item's newest write.
    Applied,
    /// A newer write is here.
    Stale,
    /// It was here already.
    Same,
    /// Another write with its version and other bytes is, or was, here: an alarm.
    Diverged,
    /// Its version is too far in the future: it waits.
    Parked,
    /// Its version is too far in the future and too many wait: it must be sent again later.
    Refused,
}

impl Evaluator {
    /// Evaluates a change of another region. `late` marks changes that a lost region sends on its
    /// return. It may be acknowledged when the sequence given is applied and accepted.
    pub fn replicated(
        &mut self,
        change: Change,
        late: bool,
        now_ms: u64,
    ) -> Result<Evaluated<Replicated>, PartitionError> {
        self.replicated_over(None, change, late, now_ms)
    }

    /// The same for a change whose sender is known. It is refused while either replica has another generation here.
    pub fn replicated_over(
        &mut self,
        link: Option<Link>,
        change: Change,
        late: bool,
        now_ms: u64,
    ) -> Result<Evaluated<Replicated>, PartitionError> {
        if let Some(refusal) = self.foreign(&change.key) {
            return Ok(refusal);
        }
        if self.transactions.holds(&change.key) || link.is_some_and(|link| !self.admits(link)) {
            return Ok(Evaluated::Busy);
        }
        let bytes = self.check(&change)?;
        if (self.is_resent(&change, link) || crate::comparison::is_repair(&change))
            && let (None, after) = self.current_or_tombstone(&change.key)?
        {
            let stranded = late.then_some(StrandedOutcome::Present);
            let outcome = Replicated { outcome: Outcome::Same, conflict: false, stranded };
            return Ok(Evaluated::Answer { outcome, after });
        }
        if change.version.hlc.ms() > now_ms.saturating_add(CLOCK_AHEAD_MS_MAX) {
            return Ok(self.park(change, late));
        }
        self.merge_in(change, bytes, late, now_ms)
    }

    /// Whether a change has been delivered before. A deposed leader or a stalled node can deliver it again
    /// after the tombstone that superseded it has been dropped. The origin of a relayed or backfilled change may
    /// have left the table, so the limit of its sender applies too.
    fn is_resent(&self, change: &Change, link: Option<Link>) -> bool {
        let covers = |received: &Received| {
            let is_sender = link.is_some_and(|link| link.sender.0 == received.region.number);
            change.version.hlc <= received.stable
                && (received.concerns(&change.key, change.version)
                    || is_sender && received.holds(&change.key))
        };
        self.marks.resend_limits.values().any(covers)
    }

    /// Evaluates parked changes that are due; gives the sequence when there were any.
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
            let at = layout::parked_key(self.spec.partition, version, &key);
            // Not in the engine: its parking is still in flight, and it comes up again.
            let Some(bytes) = self.engine.get(&at)? else { continue };
            if self.transactions.holds(&key) {
                continue;
            }
            let parked =
                ParkedChange::decode(&bytes).map_err(PartitionError::corrupt("parked change"))?;
            let bytes = self.check(&parked.change)?;
            self.merge_in(parked.change, bytes, parked.late, now_ms)?;
            self.parked.remove(&(version, key.clone()));
            sequence = Some(self.push(Mutation::Unpark { version, key }, 64));
        }
        Ok(sequence)
    }

    /// How many changes wait for their time.
    pub fn parked_len(&self) -> usize {
        self.parked.len()
    }

    /// The encoded keys of the parked changes.
    pub fn parked_keys(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.parked.iter().map(|(_, key)| key)
    }

    /// The size of the change's item, bytes; refuses an image that is not an item with the change's
    /// key.
    fn check(&self, change: &Change) -> Result<u64, PartitionError> {
        let Some(image) = &change.image else { return Ok(0) };
        let item = item_of(image).map_err(PartitionError::Change)?;
        let key = self.spec.schema.key_of_item(&item).map(|key| key.encode().into_bytes());
        if key.is_ok_and(|key| key == change.key) {
            Ok(item_bytes(&item) as u64)
        } else {
            Err(PartitionError::Change(DecodeError::Unknown("key")))
        }
    }

    fn park(&mut self, change: Change, late: bool) -> Evaluated<Replicated> {
        let told = |outcome| Replicated { outcome, conflict: false, stranded: None };
        if self.parked.len() >= PARKED_MAX {
            return Evaluated::Answer { outcome: told(Outcome::Refused), after: None };
        }
        // A change that is delivered again is written again: that its first parking is applied is
        // not known here, and the same key is overwritten with the same bytes.
        self.parked.insert((change.version, change.key.clone()));
        let bytes = change.image.as_ref().map_or(0, Image::len);
        let sequence = self.push(Mutation::Park(ParkedChange { change, late }), bytes);
        Evaluated::Write { outcome: told(Outcome::Parked), sequence }
    }

    fn merge_in(
        &mut self,
        change: Change,
        item_bytes: u64,
        late: bool,
        now_ms: u64,
    ) -> Result<Evaluated<Replicated>, PartitionError> {
        self.find_ceiling()?;
        let (stored, after) = self.current_or_tombstone(&change.key)?;
        let side = stored.as_ref().map(ItemState::side);
        let verdict = merge(side, change.side());
        let base = joined_base(side, change.side());
        let stranded = late.then(|| stranded_outcome(verdict));
        let mut sequence = None;
        if self.records_missed_writes && self.marks.cursors.contains_key(&Consumer::Archive) {
            for record in missed_writes(&change, stored.as_ref(), now_ms) {
                let bytes = record.key.len();
                sequence = Some(self.push(Mutation::Missed(record), bytes));
            }
        }
        if let Some(stored) = &stored
            && (verdict.conflict || matches!(verdict.outcome, MergeOutcome::Diverged { .. }))
        {
            let record = conflict_record(&change, stored, verdict, now_ms);
            sequence = Some(self.push(Mutation::Conflict(record), 64));
        }
        if let Some(outcome @ (StrandedOutcome::Merged | StrandedOutcome::Overwritten)) = stranded {
            let stays = if verdict.outcome.applies() { None } else { stored.as_ref() };
            let record = StrandedRecord {
                key: change.key.clone(),
                version: change.version,
                origin: change.origin,
                deleted: change.image.is_none(),
                outcome,
                kept: stays.map_or(change.version, |state| state.version),
                found_ms: now_ms,
            };
            sequence = Some(self.push(Mutation::Stranded(record), 64));
        }
        if verdict.outcome.applies() {
            let expiry = self.replicated_expiry(&change, stored.as_ref())?;
            self.move_expiry(&change.key, expiry);
            let item = self.replicated_mutation(change, item_bytes, stored, base);
            sequence = Some(self.decide(item));
        } else if let Some(mut state) = stored
            && state.base != base
        {
            state.base = base;
            let bytes = state.image.as_ref().map_or(0, Image::len);
            self.overlay.put(change.key.clone(), self.sequence, state.clone());
            sequence = Some(self.push(Mutation::Rebase { key: change.key, state }, bytes));
        }
        let outcome =
            Replicated { outcome: outcome_of(verdict), conflict: verdict.conflict, stranded };
        Ok(match sequence {
            Some(sequence) => Evaluated::Write { outcome, sequence },
            None => Evaluated::Answer { outcome, after },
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
            old: old.and_then(|state| state.image).filter(|_| self.keeps_old()),
            may_have_tombstone,
            version: change.version,
            base,
            origin: Some(change.origin),
            cause: Cause::Replicated,
            transacted_ms: None,
            overtakes: None,
        }
    }
}

/// The writes in a change's causal context that have not arrived, and the change itself if it is stale.
fn missed_writes(change: &Change, stored: Option<&ItemState>, found_ms: u64) -> Vec<MissedWrite> {
    let kept = stored.map_or(change.version, |state| state.version.max(change.version));
    let record = |version, ends_gap| MissedWrite {
        key: change.key.clone(),
        version,
        kept,
        ends_gap,
        found_ms,
    };
    // A copy of an item stands for its whole history.
    let is_copy = change.origin.position == Position(0);
    let unseen = change.base.iter().filter(|it| !stored.is_some_and(|state| state.side().saw(*it)));
    let stale = (change.version < kept).then(|| record(change.version, false));
    unseen.map(|version| record(version, is_copy)).chain(stale).collect()
}

fn outcome_of(verdict: Merge) -> Outcome {
    match verdict.outcome {
        MergeOutcome::Apply => Outcome::Applied,
        MergeOutcome::Stale => Outcome::Stale,
        MergeOutcome::Same => Outcome::Same,
        MergeOutcome::Diverged { apply: _ } => Outcome::Diverged,
    }
}

fn stranded_outcome(verdict: Merge) -> StrandedOutcome {
    match verdict.outcome {
        MergeOutcome::Apply | MergeOutcome::Diverged { apply: true } => StrandedOutcome::Merged,
        MergeOutcome::Stale if verdict.conflict => StrandedOutcome::Overwritten,
        MergeOutcome::Diverged { apply: false } => StrandedOutcome::Overwritten,
        // The stored write was made over this one: this one had arrived before.
        MergeOutcome::Stale | MergeOutcome::Same => StrandedOutcome::Present,
    }
}

fn conflict_record(
    change: &Change,
    stored: &ItemState,
    verdict: Merge,
    found_ms: u64,
) -> ConflictRecord {
    let incoming = (change.version, change.image.is_none());
    let here = (stored.version, stored.image.is_none());
    let (kept, lost) = if verdict.outcome.applies() { (incoming, here) } else { (here, incoming) };
    ConflictRecord {
        key: change.key.clone(),
        kept: kept.0,
        lost: lost.0,
        kept_deleted: kept.1,
        lost_deleted: lost.1,
        diverged: matches!(verdict.outcome, MergeOutcome::Diverged { .. }),
        found_ms,
    }
}
