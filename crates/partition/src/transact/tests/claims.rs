//! The claims of tokens.

use super::*;
use crate::testing::spec_in;
use TransactResponse::{Acknowledged, ParameterMismatch};
use meridian_storage::{Engine, MemoryEngine};
use std::sync::Arc;

fn claim(leader: &mut Leader, id: u128, fingerprint: u64) -> TransactResponse {
    step(leader, Transact::Claim(TransactId(id), token("t", fingerprint).unwrap()))
}

#[test]
fn a_claim_outlives_its_leader_until_it_expires() {
    let mut leader = Leader::new(1);
    assert_eq!(claim(&mut leader, 1, 7), Acknowledged);
    let single = Transact::Single(head(2), token("t", 7), vec![put(1, "a")]);
    assert!(matches!(step(&mut leader, single), TransactResponse::Done(_)));
    leader.begin();
    assert_eq!(claim(&mut leader, 3, 8), ParameterMismatch);
    leader.now_ms += DECISION_RETENTION_MS + 1;
    assert_eq!(claim(&mut leader, 4, 8), Acknowledged);
    step(&mut leader, Transact::Forget(vec![TransactId(1)]));
    assert_eq!(claim(&mut leader, 5, 7), ParameterMismatch);
}

#[test]
fn only_the_claim_of_a_sole_attempt_is_released() {
    let mut leader = Leader::new(1);
    for _resent in 0..2 {
        assert_eq!(claim(&mut leader, 1, 7), Acknowledged);
    }
    step(&mut leader, Transact::Release(TransactId(1)));
    for id in [2, 3] {
        assert_eq!(claim(&mut leader, id, 8), Acknowledged);
    }
    for id in [2, 3] {
        step(&mut leader, Transact::Release(TransactId(id)));
        assert_eq!(claim(&mut leader, 4, 7), ParameterMismatch);
    }
}

#[test]
fn the_applied_state_shows_the_reuse_of_a_claimed_or_decided_token() {
    let claim = Transact::Claim(TransactId(1), token("t", 7).unwrap());
    for first in [claim, Transact::Single(head(1), token("t", 7), vec![put(1, "a")])] {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let mut leader = Leader::on(Arc::clone(&engine), spec_in(1));
        step(&mut leader, first);
        let is_reused = |name: &str, fingerprint: u64, later_ms: u64| {
            let used = token(name, fingerprint).unwrap();
            let now_ms = leader.now_ms + later_ms;
            used.is_reused(engine.as_ref(), PartitionId(16), now_ms).unwrap()
        };
        assert!(is_reused("t", 8, 0));
        assert!(!is_reused("t", 7, 0));
        assert!(!is_reused("u", 8, 0));
        assert!(!is_reused("t", 8, DECISION_RETENTION_MS + 1));
    }
}
