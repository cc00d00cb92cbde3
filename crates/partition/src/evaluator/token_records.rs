//! Token records: the evidence, in every region, that a transaction with a client's token wrote an item.
//!
//! # Invariants
//!
//! - The record of a local write is in the same batch as the write, at its position.
//! - A record of another region is logged at the position of the next change, so it is forwarded before
//!   anything that is written here on top of the transaction.
//! - No record expires later than [`DECISION_RETENTION_MS`] after it was stored.
//!
//! Tested by `transact/tests/token_records.rs`.

use super::{Evaluated, Evaluator};
use crate::command::Mutation;
use crate::request::{Action, Write};
use crate::transact::{DECISION_RETENTION_MS, Token, TokenRecord, TransactResponse};
use crate::{PartitionError, layout};
use meridian_base::{Announcement, Position};
use meridian_storage::Control;
use std::ops::Bound;

/// The approximate size of the records in one response.
const PAGE_BYTES: usize = 256 * 1024;

impl Evaluator {
    /// Returns what the token records show about an earlier attempt of these actions, or `None` if there is no record.
    pub(super) fn recorded_attempt(
        &self,
        token: &Token,
        writes: &[Write],
        now_ms: u64,
    ) -> Result<Option<TransactResponse>, PartitionError> {
        let mut is_recorded = false;
        let mut is_complete = true;
        for write in writes.iter().filter(|write| !matches!(write.action, Action::Check)) {
            match self.token_record(&token.token, write.key.encode().as_bytes(), now_ms)? {
                Some(record) if record.token != *token => {
                    return Ok(Some(TransactResponse::ParameterMismatch));
                }
                Some(record) => {
                    is_recorded = true;
                    is_complete &= self.has_arrived(&record)?;
                }
                None => is_complete = false,
            }
        }
        Ok(is_recorded.then_some(TransactResponse::EarlierAttempt { has_all_writes: is_complete }))
    }

    /// The unexpired records of a token for some keys.
    pub(super) fn token_records_of(
        &self,
        token: &Token,
        keys: &[Vec<u8>],
        now_ms: u64,
    ) -> Result<Vec<TokenRecord>, PartitionError> {
        keys.iter()
            .filter_map(|key| self.token_record(&token.token, key, now_ms).transpose())
            .collect()
    }

    /// The stored records that follow `after`, including expired ones.
    pub(super) fn list_token_records(
        &self,
        after: Option<&TokenRecord>,
    ) -> Result<Evaluated<TransactResponse>, PartitionError> {
        // The engine has every record only once the seal is applied.
        if !matches!(
            self.refusal_for_key::<()>(&self.spec.range.start),
            Some(Evaluated::WrongPartition)
        ) {
            return Ok(Evaluated::Busy);
        }
        let mut range = layout::token_records(self.spec.partition);
        if let Some(TokenRecord { token, key, .. }) = after {
            range.start =
                Bound::Excluded(layout::token_record_key(self.spec.partition, &token.token, key));
        }
        let mut records = Vec::new();
        let mut bytes = 0;
        self.engine.scan(range, &mut |_, value| {
            records.push(TokenRecord::decode(value));
            bytes += value.len();
            if bytes < PAGE_BYTES { Control::Continue(()) } else { Control::Break(()) }
        })?;
        let records: Result<_, _> = records.into_iter().collect();
        let records = records.map_err(PartitionError::corrupt("token record"))?;
        Ok(self.read_only_response(TransactResponse::Records(records)))
    }

    /// Adds a token record for the write of `key` that was just added to the open batch.
    pub(super) fn record_token(&mut self, token: &Token, key: Vec<u8>, now_ms: u64) {
        let (_, state) =
            self.overlay.get(&key).expect("a write in the open batch is in the overlay");
        let version = state.version;
        let expires_ms = now_ms.saturating_add(DECISION_RETENTION_MS);
        let record = TokenRecord { token: token.clone(), key, version, expires_ms };
        self.log_token(self.position, record);
    }

    /// Stores the records of another region that are new here. Neither intents nor a freeze delay them.
    pub(super) fn store_token_records(
        &mut self,
        records: Vec<TokenRecord>,
        now_ms: u64,
    ) -> Result<Evaluated<TransactResponse>, PartitionError> {
        if let Some(refusal) = records.iter().find_map(|record| self.refusal_for_key(&record.key)) {
            return Ok(refusal);
        }
        for record in records.into_iter().filter(|record| !record.is_expired(now_ms)) {
            let known = self.token_record(&record.token.token, &record.key, now_ms)?;
            if known.is_none_or(|known| known.version < record.version) {
                let expires_ms =
                    record.expires_ms.min(now_ms.saturating_add(DECISION_RETENTION_MS));
                self.log_token(self.position.next(), TokenRecord { expires_ms, ..record });
            }
        }
        Ok(self.read_only_response(TransactResponse::Acknowledged))
    }

    /// Removes the given entries of the token log if they have expired.
    pub(super) fn drop_token_records(
        &mut self,
        entries: Vec<(Position, TokenRecord)>,
        now_ms: u64,
    ) -> Result<Evaluated<TransactResponse>, PartitionError> {
        for (position, record) in
            entries.into_iter().filter(|(_, record)| record.is_expired(now_ms))
        {
            let token = record.token.token;
            let key = record.key;
            let bytes = token.len() + key.len();
            let successor = self.token_record(&token, &key, now_ms)?;
            self.push(Mutation::DropTokenRecord { position, token, key }, bytes);
            // A later use of the token has replaced the record, and the mutation above removes that too.
            if let Some(successor) = successor {
                self.log_token(self.position.next(), successor);
            }
        }
        Ok(self.read_only_response(TransactResponse::Acknowledged))
    }

    fn log_token(&mut self, position: Position, record: TokenRecord) {
        let record_key =
            layout::token_record_key(self.spec.partition, &record.token.token, &record.key);
        let bytes = record_key.len();
        self.token_records.put(record_key, self.sequence, record.clone());
        self.push(Mutation::TokenRecord { position, record }, bytes);
    }

    /// Returns the unexpired record of a token and an item, including unapplied mutations.
    fn token_record(
        &self,
        token: &str,
        key: &[u8],
        now_ms: u64,
    ) -> Result<Option<TokenRecord>, PartitionError> {
        let record_key = layout::token_record_key(self.spec.partition, token, key);
        let record = match self.token_records.get(&record_key) {
            Some((_, record)) => Some(record.clone()),
            None => {
                let stored = self.engine.get(&record_key)?.map(|bytes| TokenRecord::decode(&bytes));
                stored.transpose().map_err(PartitionError::corrupt("token record"))?
            }
        };
        Ok(record.filter(|record| !record.is_expired(now_ms)))
    }

    /// Whether the recorded write, or one that supersedes it, has reached this partition. A record can precede its
    /// write.
    fn has_arrived(&self, record: &TokenRecord) -> Result<bool, PartitionError> {
        let TokenRecord { key, version, .. } = record;
        if let (Some(state), _) = self.latest_state_or_tombstone(key)? {
            return Ok(state.version >= *version);
        }
        // The item may have been deleted, and its tombstone dropped.
        let covers = |received: &Announcement| {
            received.applies_to_write(key, *version) && received.closed >= version.hlc
        };
        Ok(version.region == self.spec.region || self.marks.received.values().any(covers))
    }
}
