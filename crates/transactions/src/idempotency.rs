//! Recognizes the retry of a committed transaction from the responses of its partitions.
//!
//! Tested below.

use meridian_api::transactions::transact::TransactWriteOutcome;
use meridian_partition::transact::TransactResponse;

/// The outcome of a request that repeats a committed transaction; none if no partition knows its token.
///
/// `responses` has an entry for each partition: whether the request writes there, and the partition's response, if any.
/// The decision at the home partition is definitive. Other regions have only token records, and report success when
/// every write has arrived.
pub fn outcome_of_retry(
    responses: &[(bool, Option<&TransactResponse>)],
) -> Option<TransactWriteOutcome> {
    let any = |wanted: TransactResponse| responses.iter().any(|(_, one)| *one == Some(&wanted));
    let mut writing = responses.iter().filter(|(writes, _)| *writes);
    if any(TransactResponse::AlreadyCommitted { is_resolved: true }) {
        Some(TransactWriteOutcome::AlreadyApplied)
    } else if any(TransactResponse::AlreadyCommitted { is_resolved: false }) {
        Some(TransactWriteOutcome::InProgress)
    } else if any(TransactResponse::ParameterMismatch) {
        Some(TransactWriteOutcome::ParameterMismatch)
    } else if !any(TransactResponse::EarlierAttempt { has_all_writes: true })
        && !any(TransactResponse::EarlierAttempt { has_all_writes: false })
    {
        None
    } else if writing
        .all(|(_, one)| *one == Some(&TransactResponse::EarlierAttempt { has_all_writes: true }))
    {
        Some(TransactWriteOutcome::AlreadyApplied)
    } else {
        Some(TransactWriteOutcome::InProgress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use TransactResponse::{
        AlreadyCommitted, Cancelled, EarlierAttempt, ParameterMismatch, Prepared,
    };
    use TransactWriteOutcome as Outcome;

    #[test]
    fn success_requires_the_decision_or_every_write() {
        let held = Prepared(Vec::new(), 1);
        let blamed = Cancelled(Vec::new());
        let with =
            |first: &TransactResponse, second| outcome_of_retry(&[(true, Some(first)), second]);
        assert_eq!(with(&held, (true, Some(&blamed))), None);
        assert_eq!(
            with(&AlreadyCommitted { is_resolved: true }, (true, Some(&blamed))),
            Some(Outcome::AlreadyApplied)
        );
        assert_eq!(
            with(&AlreadyCommitted { is_resolved: false }, (false, None)),
            Some(Outcome::InProgress)
        );
        let arrived = EarlierAttempt { has_all_writes: true };
        assert_eq!(with(&arrived, (true, Some(&arrived))), Some(Outcome::AlreadyApplied));
        assert_eq!(with(&arrived, (false, Some(&blamed))), Some(Outcome::AlreadyApplied));
        for missing in
            [None, Some(&held), Some(&blamed), Some(&EarlierAttempt { has_all_writes: false })]
        {
            assert_eq!(with(&arrived, (true, missing)), Some(Outcome::InProgress));
        }
        assert_eq!(
            with(&arrived, (true, Some(&ParameterMismatch))),
            Some(Outcome::ParameterMismatch)
        );
    }
}
