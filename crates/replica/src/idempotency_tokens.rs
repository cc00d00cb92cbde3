//! The idempotency tokens that are in use, as remembered by the leader of each token's partition.
//!
//! The transaction protocol itself ensures that a token commits only once. This module only
//! records, in memory, the parameters with which a token was used and whether a request with it is
//! in progress. From feature level 4, the partition also stores the parameters as a claim.
//!
//! # Invariants
//!
//! - These records can be lost at any time without harm.

use meridian_base::PartitionId;
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_var};
use meridian_control::region::{PartitionRecord, RegionState};
use meridian_partition::transact::{KEPT_MS, Token};
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// How long a request that was not heard of again counts as under way.
const UNDER_WAY_MAX: Duration = Duration::from_secs(10);
/// Tokens that are remembered; with more, all that are not under way are forgotten.
const KEPT_MAX: usize = 100_000;
/// Added to the lifetime of tokens, for the difference between clocks.
const MARGIN_MS: u64 = 60_000;

/// The ancestors of a partition whose decisions and token records may not have expired yet.
pub fn recent_ancestors(
    state: &RegionState,
    of: &PartitionRecord,
    now_ms: u64,
) -> Vec<PartitionId> {
    let is_recent = |ancestor: &&PartitionRecord| {
        let sealed = state.split_of(ancestor).and_then(|split| split.sealed);
        sealed.is_none_or(|sealed| now_ms < sealed.at_ms.saturating_add(KEPT_MS + MARGIN_MS))
    };
    state.ancestors(of).take_while(is_recent).map(|ancestor| ancestor.id).collect()
}

/// How far a request is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenPhase {
    Begins,
    /// It is done, or perhaps done.
    Done,
    /// It was not done.
    Failed,
}

/// A request begins or ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenUse {
    pub token: Token,
    /// How far its request is.
    pub phase: TokenPhase,
}

/// What is known of the token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenAnswer {
    Free,
    /// A request with it is under way.
    UnderWay,
    /// It was used with other parameters.
    OtherParameters,
}

impl TokenUse {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.token.token.as_bytes());
        put_var(out, self.token.fingerprint);
        out.push(match self.phase {
            TokenPhase::Begins => 0,
            TokenPhase::Done => 1,
            TokenPhase::Failed => 2,
        });
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let token = Token { token: reader.str()?.to_owned(), fingerprint: reader.var()? };
        let phase = match reader.u8()? {
            0 => TokenPhase::Begins,
            1 => TokenPhase::Done,
            2 => TokenPhase::Failed,
            _ => return Err(DecodeError::Unknown("token phase")),
        };
        Ok(TokenUse { token, phase })
    }
}

impl TokenAnswer {
    pub fn to_u8(self) -> u8 {
        match self {
            TokenAnswer::Free => 0,
            TokenAnswer::UnderWay => 1,
            TokenAnswer::OtherParameters => 2,
        }
    }

    /// Reads the sent form.
    pub fn from_u8(raw: u8) -> Result<Self, DecodeError> {
        match raw {
            0 => Ok(TokenAnswer::Free),
            1 => Ok(TokenAnswer::UnderWay),
            2 => Ok(TokenAnswer::OtherParameters),
            _ => Err(DecodeError::Unknown("token answer")),
        }
    }
}

struct Known {
    fingerprint: u64,
    under_way: bool,
    at: rt::Instant,
}

/// The tokens of the partitions that this node leads.
#[derive(Default)]
pub struct Tokens {
    known: Mutex<BTreeMap<(PartitionId, String), Known>>,
}

impl Tokens {
    /// Notes that a token is used, or no longer; tells what was known of it.
    pub fn note(&self, partition: PartitionId, used: &TokenUse) -> TokenAnswer {
        let mut known = self.known.lock().expect("no holder panics");
        let now = rt::now();
        if known.len() >= KEPT_MAX {
            known.retain(|_, one| one.under_way && one.at + UNDER_WAY_MAX > now);
        }
        let at = (partition, used.token.token.clone());
        let fingerprint = used.token.fingerprint;
        let is_mine = known.get(&at).is_some_and(|one| one.fingerprint == fingerprint);
        match used.phase {
            TokenPhase::Begins => {}
            TokenPhase::Done => {
                if let Some(one) = known.get_mut(&at).filter(|_| is_mine) {
                    one.under_way = false;
                }
                return TokenAnswer::Free;
            }
            TokenPhase::Failed => {
                if is_mine {
                    known.remove(&at);
                }
                return TokenAnswer::Free;
            }
        }
        if let Some(one) = known.get(&at) {
            let is_new = one.at + Duration::from_millis(KEPT_MS) > now;
            if is_new && one.fingerprint != fingerprint {
                return TokenAnswer::OtherParameters;
            }
            if one.under_way && one.at + UNDER_WAY_MAX > now {
                return TokenAnswer::UnderWay;
            }
        }
        known.insert(at, Known { fingerprint, under_way: true, at: now });
        TokenAnswer::Free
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
        let tokens = Tokens::default();
        let note = |partition, used: &TokenUse| tokens.note(PartitionId(partition), used);
        assert_eq!(note(1, &used(7, Begins)), TokenAnswer::Free);
        assert_eq!(note(1, &used(7, Begins)), TokenAnswer::UnderWay);
        assert_eq!(note(1, &used(8, Begins)), TokenAnswer::OtherParameters);
        assert_eq!(note(2, &used(8, Begins)), TokenAnswer::Free);
        note(1, &used(7, Done));
        assert_eq!(note(1, &used(7, Begins)), TokenAnswer::Free);
        assert_eq!(note(1, &used(8, Begins)), TokenAnswer::OtherParameters);
        note(1, &used(7, Failed));
        assert_eq!(note(1, &used(8, Begins)), TokenAnswer::Free);
    }

    #[test]
    fn what_is_sent_is_read() {
        let mut out = Vec::new();
        used(u64::MAX, Failed).encode(&mut out);
        assert_eq!(TokenUse::decode(&mut Reader::new(&out)), Ok(used(u64::MAX, Failed)));
        for answer in [TokenAnswer::Free, TokenAnswer::UnderWay, TokenAnswer::OtherParameters] {
            assert_eq!(TokenAnswer::from_u8(answer.to_u8()), Ok(answer));
        }
    }
}
