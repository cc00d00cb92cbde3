//! Holds back the changes of a batch until the token records of all earlier batches of its chain are committed.
//! Batches are committed concurrently, and a later change may have been written on top of an earlier transaction.
//!
//! Tested below.

use crate::errors::ChainError;
use tokio::sync::watch;

/// The state of one chain: whether the token records of all batches so far are committed.
#[derive(Debug, Default)]
pub struct TokenOrder(Option<watch::Receiver<bool>>);

/// The position of one batch in that order. If the batch has token records and this is dropped before
/// [`TokenTurn::pass`], all later batches fail.
#[derive(Debug, Default)]
pub struct TokenTurn {
    earlier: Option<watch::Receiver<bool>>,
    own: Option<watch::Sender<bool>>,
}

impl TokenOrder {
    /// Adds the next batch of the chain.
    pub fn next_turn(&mut self, has_records: bool) -> TokenTurn {
        let earlier = self.0.clone();
        let own = has_records.then(|| watch::Sender::new(false));
        if let Some(own) = &own {
            self.0 = Some(own.subscribe());
        }
        TokenTurn { earlier, own }
    }
}

impl TokenTurn {
    /// Whether the batch has no token records to commit or to wait for.
    pub fn has_passed(&self) -> bool {
        self.earlier.is_none() && self.own.is_none()
    }

    /// Call when the batch's own records are committed. Returns when its changes may be committed.
    pub async fn pass(self) -> Result<(), ChainError> {
        if let Some(mut earlier) = self.earlier
            && earlier.wait_for(|is_committed| *is_committed).await.is_err()
        {
            return Err(ChainError::UncommittedTokens);
        }
        if let Some(own) = self.own {
            own.send_replace(true);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn a_batch_waits_for_the_token_records_of_all_earlier_batches_only() {
        let mut order = TokenOrder::default();
        let [_plain, first, second, last] =
            [false, true, true, false].map(|it| order.next_turn(it));
        let mut second = Box::pin(second.pass());
        let mut last = Box::pin(last.pass());
        assert_eq!((&mut second).now_or_never(), None);
        assert_eq!((&mut last).now_or_never(), None);
        assert_eq!(first.pass().now_or_never(), Some(Ok(())));
        assert_eq!(second.now_or_never(), Some(Ok(())));
        assert_eq!(last.now_or_never(), Some(Ok(())));
        assert_eq!(order.next_turn(false).pass().now_or_never(), Some(Ok(())));
    }

    #[test]
    fn failed_token_records_fail_the_rest_of_the_chain() {
        let mut order = TokenOrder::default();
        let [failed, second, last] = [true, true, false].map(|it| order.next_turn(it));
        drop(failed);
        assert!(matches!(second.pass().now_or_never(), Some(Err(_))));
        assert!(matches!(last.pass().now_or_never(), Some(Err(_))));
    }
}
