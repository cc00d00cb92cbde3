//! Recognizes the retry of a committed transaction from the responses of its partitions.
//!
//! Tested below.

use meridian_api::transactions::transact::TransactWriteOutcome;
use meridian_partition::transact::TransactAnswer;

/// The outcome of a request that repeats a committed transaction; none if no partition knows its token.
///
/// `responses` has an entry for each partition: whether the request writes there, and its response if it gave one.
/// The decision at the home partition is definitive. In other regions there are only token records, and success is
/// reported when every write has arrived.
pub fn outcome_of_retry(
    responses: &[(bool, Option<&TransactAnswer>)],
) -> Option<TransactWriteOutcome> {
    let any = |wanted: TransactAnswer| responses.iter().any(|(_, one)| *one == Some(&wanted));
    let mut writing = responses.iter().filter(|(writes, _)| *writes);
    if any(TransactAnswer::DoneBefore(true)) {
        Some(TransactWriteOutcome::DoneBefore)
    } else if any(TransactAnswer::DoneBefore(false)) {
        Some(TransactWriteOutcome::InProgress)
    } else if any(TransactAnswer::OtherParameters) {
        Some(TransactWriteOutcome::OtherParameters)
    } else if !any(TransactAnswer::Recorded(true)) && !any(TransactAnswer::Recorded(false)) {
        None
    } else if writing.all(|(_, one)| *one == Some(&TransactAnswer::Recorded(true))) {
        Some(TransactWriteOutcome::DoneBefore)
    } else {
        Some(TransactWriteOutcome::InProgress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use TransactAnswer::{Blamed, DoneBefore, Held, OtherParameters, Recorded};
    use TransactWriteOutcome as Outcome;

    #[test]
    fn success_requires_the_decision_or_every_write() {
        let (held, blamed) = (Held(Vec::new(), 1), Blamed(Vec::new()));
        let with =
            |first: &TransactAnswer, second| outcome_of_retry(&[(true, Some(first)), second]);
        assert_eq!(with(&held, (true, Some(&blamed))), None);
        assert_eq!(with(&DoneBefore(true), (true, Some(&blamed))), Some(Outcome::DoneBefore));
        assert_eq!(with(&DoneBefore(false), (false, None)), Some(Outcome::InProgress));
        let arrived = Recorded(true);
        assert_eq!(with(&arrived, (true, Some(&arrived))), Some(Outcome::DoneBefore));
        assert_eq!(with(&arrived, (false, Some(&blamed))), Some(Outcome::DoneBefore));
        for missing in [None, Some(&held), Some(&blamed), Some(&Recorded(false))] {
            assert_eq!(with(&arrived, (true, missing)), Some(Outcome::InProgress));
        }
        assert_eq!(with(&arrived, (true, Some(&OtherParameters))), Some(Outcome::OtherParameters));
    }
}
