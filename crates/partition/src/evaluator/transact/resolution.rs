//! The steps that follow the decision of a transaction: resolving its intents, finishing it and forgetting it.

use crate::PartitionError;
use crate::command::{ItemMutation, Mutation};
use crate::evaluator::{Evaluated, Evaluator};
use crate::record::{Image, ItemState, decode_image};
use crate::transact::{Decision, IntendedWrite, Intent, Token, TransactId, TransactResponse};
use meridian_base::{Cause, Hlc, Sequence, Version};

impl Evaluator {
    pub(super) fn resolve(
        &mut self,
        id: TransactId,
        committed_ms: Option<u64>,
        now_ms: u64,
    ) -> Result<Evaluated<TransactResponse>, PartitionError> {
        let prepared =
            self.transactions.intents.iter().filter(|(_, intent)| intent.transaction.id == id);
        let prepared: Vec<(Vec<u8>, Intent)> =
            prepared.map(|(key, intent)| (key.clone(), intent.clone())).collect();
        if prepared.is_empty() {
            return Ok(self.read_only_response(TransactResponse::Acknowledged));
        }
        for (key, intent) in prepared {
            self.transactions.intents.remove(&key);
            if let Some(version) = intent.version {
                self.transactions.reservations.release(version, self.sequence);
            }
            if let IntendedWrite::NewState(new_item) = intent.intended
                && let Some(committed_ms) = committed_ms
            {
                self.assign_commit_ms(committed_ms);
                let token = intent.token.filter(|_| self.marks.is_global());
                self.write_intent(
                    &key,
                    new_item,
                    intent.version,
                    token.as_ref(),
                    committed_ms,
                    now_ms,
                )?;
            }
            self.push(Mutation::Intent { key, intent: None }, 0);
            if self.is_full() {
                break;
            }
        }
        let sequence = self.sequence;
        Ok(Evaluated::Write { outcome: TransactResponse::Acknowledged, sequence })
    }

    /// Writes the state in an intent. The intent guarantees that the item has not changed since the prepare.
    fn write_intent(
        &mut self,
        key: &[u8],
        new_item: Option<(Image, u64)>,
        reserved: Option<Hlc>,
        token: Option<&Token>,
        committed_ms: u64,
        now_ms: u64,
    ) -> Result<(), PartitionError> {
        let (state, _) = self.latest_state(key)?;
        let live = state.as_ref().filter(|state| state.image.is_some());
        let old = live.and_then(|state| state.image.clone());
        let (image, bytes) = new_item.map_or((None, 0), |(image, bytes)| (Some(image), bytes));
        if token.is_none() && old == image && (image.is_none() || !self.marks.is_global()) {
            return Ok(());
        }
        if self.needs_items() {
            let read = |image: &Option<Image>| {
                let item = image.as_deref().map(decode_image).transpose();
                item.map_err(PartitionError::corrupt("item"))
            };
            let before = read(&old)?;
            let after = read(&image)?;
            let expiry = self.expiry_move(before.as_ref(), after.as_ref());
            self.move_expiry(key, expiry);
        }
        let version = match reserved {
            Some(hlc) => Version { hlc, region: self.spec.region },
            None => self.next_version(state.as_ref(), now_ms),
        };
        debug_assert!(
            state.as_ref().is_none_or(|state| state.version < version),
            "a transaction's write is not newer than the item"
        );
        self.push_local_write(ItemMutation {
            key: key.to_vec(),
            image,
            bytes,
            old_bytes: live.map(|state| state.bytes),
            old: old.filter(|_| self.keeps_old_images()),
            may_have_tombstone: state.as_ref().is_some_and(ItemState::is_tombstone),
            version,
            base: state.as_ref().map(ItemState::successor_context).unwrap_or_default(),
            origin: None,
            cause: Cause::Write,
            transacted_ms: Some(committed_ms),
            older_reserved_version: None,
        });
        if let Some(token) = token {
            self.record_token(token, key.to_vec(), now_ms);
        }
        Ok(())
    }

    pub(super) fn finish(
        &mut self,
        id: TransactId,
    ) -> Result<Evaluated<TransactResponse>, PartitionError> {
        match self.decision(id)? {
            Some(decision) if !decision.participants.is_empty() => {
                let decision = Decision { participants: Vec::new(), ..decision };
                let sequence = self.push_decision(id, decision);
                Ok(Evaluated::Write { outcome: TransactResponse::Acknowledged, sequence })
            }
            Some(_) | None => Ok(self.read_only_response(TransactResponse::Acknowledged)),
        }
    }

    pub(in crate::evaluator) fn forget_decision(
        &mut self,
        id: TransactId,
        decision: Decision,
    ) -> Sequence {
        let token = decision.token.map(|token| token.token);
        let sequence = self.push(Mutation::Forget { id, token }, 64);
        self.transactions.recent.insert(id, (sequence, None));
        self.transactions.order.push_back((sequence, id));
        sequence
    }

    pub(super) fn forget(
        &mut self,
        ids: &[TransactId],
        now_ms: u64,
    ) -> Result<Evaluated<TransactResponse>, PartitionError> {
        let mut sequence = None;
        for id in ids {
            let Some(decision) = self.decision(*id)?.filter(|known| known.is_removable(now_ms))
            else {
                continue;
            };
            sequence = Some(self.forget_decision(*id, decision));
        }
        let outcome = TransactResponse::Acknowledged;
        Ok(match sequence {
            Some(sequence) => Evaluated::Write { outcome, sequence },
            None => self.read_only_response(outcome),
        })
    }
}
