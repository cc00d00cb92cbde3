//! Responses that wait for a command to be accepted or for leadership to be confirmed.

use crate::partitions::barrier::{Barrier, Urgency};
use crate::partitions::pipeline::work::Reply;
use crate::refused::Refused;
use meridian_base::{Incarnation, Sequence};
use tokio::sync::watch;

/// The last decision that was applied and accepted; incarnation 0 while none counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Settled {
    pub incarnation: Incarnation,
    pub sequence: Sequence,
}

type Answer = Box<dyn FnOnce(Option<Refused>) + Send>;

/// The answers that a command carries.
#[derive(Default)]
pub struct Answers(Vec<Answer>);

impl Answers {
    pub fn add<T: Send + 'static>(&mut self, reply: Reply<T>, outcome: T) {
        self.0.push(Box::new(move |refused| {
            let _ = reply.send(refused.map_or(Ok(outcome), Err));
        }));
    }

    /// Answers all: with their outcomes, or with the reason why the command was not accepted.
    pub fn send(self, refused: Option<Refused>) {
        for answer in self.0 {
            answer(refused.clone());
        }
    }
}

/// Responds once the leadership in `term` is confirmed and the decision depended on, if any, is applied.
pub async fn settle_later<T>(
    barrier: Barrier,
    term: u64,
    urgency: Urgency,
    mut settled: watch::Receiver<Settled>,
    after: Option<Settled>,
    outcome: T,
    reply: Reply<T>,
) {
    if let Err(refused) = barrier.pass_in(term, urgency).await {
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
