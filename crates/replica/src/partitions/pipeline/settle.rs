//! Responses that wait for a command to be accepted or for leadership to be confirmed.

use crate::partitions::barrier::{Barrier, Urgency};
use crate::partitions::pipeline::work::Reply;
use crate::refused::Refused;
use meridian_base::{Incarnation, Sequence};
use meridian_partition::ApplyOutcome;
use meridian_raft::{ProposeError, Proposed};
use tokio::sync::watch;

/// The last batch that was applied and accepted. The incarnation is 0 while the pipeline is not leading.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Settled {
    pub incarnation: Incarnation,
    pub sequence: Sequence,
}

type Responder = Box<dyn FnOnce(Option<Refused>) + Send>;

/// The responses that wait for one command.
#[derive(Default)]
pub struct Responses(Vec<Responder>);

impl Responses {
    pub fn add<T: Send + 'static>(&mut self, reply: Reply<T>, outcome: T) {
        self.0.push(Box::new(move |refused| {
            let _ = reply.send(refused.map_or(Ok(outcome), Err));
        }));
    }

    /// Sends every response: its outcome, or the reason why the command was not accepted.
    pub fn send(self, refused: Option<Refused>) {
        for respond in self.0 {
            respond(refused.clone());
        }
    }
}

/// Responds once the leadership in `term` is confirmed, and the batch `after`, if any, has been applied.
pub async fn settle_later<T>(
    barrier: Barrier,
    term: u64,
    urgency: Urgency,
    mut settled: watch::Receiver<Settled>,
    after: Option<Settled>,
    outcome: T,
    reply: Reply<T>,
) {
    if let Err(refused) = barrier.pass_in_term(term, urgency).await {
        let _ = reply.send(Err(refused));
        return;
    }
    let Some(after) = after else {
        let _ = reply.send(Ok(outcome));
        return;
    };
    let reached = settled
        .wait_for(|now| now.incarnation != after.incarnation || now.sequence >= after.sequence);
    let applied = reached.await.is_ok_and(|now| now.incarnation == after.incarnation);
    let _ = reply.send(if applied { Ok(outcome) } else { Err(Refused::Retry) });
}

/// Why a proposal was not accepted; `None` if it was.
pub fn refusal_of(result: &Result<Proposed, ProposeError>) -> Option<Refused> {
    match result {
        Ok(proposed) => match proposed.response.first().copied().and_then(ApplyOutcome::from_u8) {
            Some(ApplyOutcome::Accepted) => None,
            Some(ApplyOutcome::Fenced | ApplyOutcome::Blank) => Some(Refused::Retry),
            None => Some(Refused::Unknown),
        },
        Err(ProposeError::NotLeader { hint }) => Some(Refused::NotLeader { hint: *hint }),
        Err(ProposeError::Unknown | ProposeError::Members(_)) => Some(Refused::Unknown),
    }
}
