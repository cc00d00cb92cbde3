//! The idempotency tokens that are in use, as remembered by the leader of each token's partition.
//!
//! The transaction protocol itself ensures that a token commits only once. This module only
//! records, in memory, the parameters with which a token was used and whether a request with it is
//! in progress. The partition also stores the parameters as a claim.
//!
//! # Invariants
//!
//! - These records can be lost at any time without harm.

use meridian_base::PartitionId;
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint};
use meridian_control::region::{PartitionRecord, RegionState};
use meridian_partition::transact::{DECISION_RETENTION_MS, Token};
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// How long a request counts as in progress if its end is never reported, in a partition that is not strong.
pub(crate) const IN_PROGRESS_MAX: Duration = Duration::from_secs(10);
/// The maximum number of tokens. When it is reached, all tokens that are not in progress are forgotten.
const TOKENS_MAX: usize = 100_000;
/// Added to the lifetime of tokens, for the difference between clocks.
const MARGIN_MS: u64 = 60_000;

mod phase_tag {
    pub const BEGINS: u8 = 0;
    pub const DONE: u8 = 1;
    pub const FAILED: u8 = 2;
}

mod answer_tag {
    pub const FREE: u8 = 0;
    pub const IN_PROGRESS: u8 = 1;
    pub const OTHER_PARAMETERS: u8 = 2;
}

/// The ancestors of a partition whose decisions and token records may not have expired yet.
pub fn recent_ancestors(
    state: &RegionState,
    partition: &PartitionRecord,
    now_ms: u64,
) -> Vec<PartitionId> {
    let is_recent = |ancestor: &&PartitionRecord| {
        let sealed = state.split_of(ancestor).and_then(|split| split.sealed);
        sealed.is_none_or(|sealed| {
            now_ms < sealed.at_ms.saturating_add(DECISION_RETENTION_MS + MARGIN_MS)
        })
    };
    state.ancestors(partition).take_while(is_recent).map(|ancestor| ancestor.id).collect()
}

/// The progress of a request that uses a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenPhase {
    Begins,
    /// The request was applied, or may have been.
    Done,
    /// The request was not applied.
    Failed,
}

/// Reports that a request with a token begins or ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenUse {
    pub token: Token,
    pub phase: TokenPhase,
}

/// Whether a request may use a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenResponse {
    Free,
    /// Another request with the token is in progress.
    InProgress,
    /// The token was used with other parameters.
    ParameterMismatch,
}

impl TokenUse {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.token.token.as_bytes());
        put_varint(out, self.token.fingerprint);
        out.push(match self.phase {
            TokenPhase::Begins => phase_tag::BEGINS,
            TokenPhase::Done => phase_tag::DONE,
            TokenPhase::Failed => phase_tag::FAILED,
        });
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let token = Token { token: reader.str()?.to_owned(), fingerprint: reader.varint()? };
        let phase = match reader.u8()? {
            phase_tag::BEGINS => TokenPhase::Begins,
            phase_tag::DONE => TokenPhase::Done,
            phase_tag::FAILED => TokenPhase::Failed,
            _ => return Err(DecodeError::Unknown("token phase")),
        };
        Ok(TokenUse { token, phase })
    }
}

impl TokenResponse {
    pub fn to_u8(self) -> u8 {
        match self {
            TokenResponse::Free => answer_tag::FREE,
            TokenResponse::InProgress => answer_tag::IN_PROGRESS,
            TokenResponse::ParameterMismatch => answer_tag::OTHER_PARAMETERS,
        }
    }

    pub fn from_u8(raw: u8) -> Result<Self, DecodeError> {
        match raw {
            answer_tag::FREE => Ok(TokenResponse::Free),
            answer_tag::IN_PROGRESS => Ok(TokenResponse::InProgress),
            answer_tag::OTHER_PARAMETERS => Ok(TokenResponse::ParameterMismatch),
            _ => Err(DecodeError::Unknown("token answer")),
        }
    }
}

struct TokenState {
    fingerprint: u64,
    is_in_progress: bool,
    at: rt::Instant,
}

/// The tokens of the partitions that this node leads.
#[derive(Default)]
pub struct TokensInUse {
    known: Mutex<BTreeMap<(PartitionId, String), TokenState>>,
}

impl TokensInUse {
    /// Records that a request begins or ends. For one that begins, returns whether it may use the token.
    pub fn note(
        &self,
        partition: PartitionId,
        used: &TokenUse,
        in_progress_max: Duration,
    ) -> TokenResponse {
        let mut known = self.known.lock().expect("the lock is not poisoned");
        let now = rt::now();
        if known.len() >= TOKENS_MAX {
            known.retain(|_, state| state.is_in_progress && state.at + IN_PROGRESS_MAX > now);
        }
        let key = (partition, used.token.token.clone());
        let fingerprint = used.token.fingerprint;
        let has_same_parameters =
            known.get(&key).is_some_and(|state| state.fingerprint == fingerprint);
        match used.phase {
            TokenPhase::Begins => {}
            TokenPhase::Done => {
                if let Some(state) = known.get_mut(&key).filter(|_| has_same_parameters) {
                    state.is_in_progress = false;
                }
                return TokenResponse::Free;
            }
            TokenPhase::Failed => {
                if has_same_parameters {
                    known.remove(&key);
                }
                return TokenResponse::Free;
            }
        }
        if let Some(state) = known.get(&key) {
            let is_unexpired = state.at + Duration::from_millis(DECISION_RETENTION_MS) > now;
            if is_unexpired && state.fingerprint != fingerprint {
                return TokenResponse::ParameterMismatch;
            }
            if state.is_in_progress && state.at + in_progress_max > now {
                return TokenResponse::InProgress;
            }
        }
        known.insert(key, TokenState { fingerprint, is_in_progress: true, at: now });
        TokenResponse::Free
    }
}

#[cfg(test)]
mod tests {
    use super::TokenPhase::{Begins, Done, Failed};
    use super::*;

    fn used(fingerprint: u64, phase: TokenPhase) -> TokenUse {
        TokenUse { token: Token { token: "t".to_owned(), fingerprint }, phase }
    }

    #[test]
    fn a_token_is_under_way_until_its_request_ends() {
        let tokens = TokensInUse::default();
        let note =
            |partition, used: &TokenUse| tokens.note(PartitionId(partition), used, IN_PROGRESS_MAX);
        assert_eq!(note(1, &used(7, Begins)), TokenResponse::Free);
        assert_eq!(note(1, &used(7, Begins)), TokenResponse::InProgress);
        assert_eq!(note(1, &used(8, Begins)), TokenResponse::ParameterMismatch);
        assert_eq!(note(2, &used(8, Begins)), TokenResponse::Free);
        note(1, &used(7, Done));
        assert_eq!(note(1, &used(7, Begins)), TokenResponse::Free);
        assert_eq!(note(1, &used(8, Begins)), TokenResponse::ParameterMismatch);
        note(1, &used(7, Failed));
        assert_eq!(note(1, &used(8, Begins)), TokenResponse::Free);
    }

    #[test]
    fn what_is_sent_is_read() {
        let mut out = Vec::new();
        used(u64::MAX, Failed).encode(&mut out);
        assert_eq!(TokenUse::decode(&mut Reader::new(&out)), Ok(used(u64::MAX, Failed)));
        for answer in
            [TokenResponse::Free, TokenResponse::InProgress, TokenResponse::ParameterMismatch]
        {
            assert_eq!(TokenResponse::from_u8(answer.to_u8()), Ok(answer));
        }
    }
}
