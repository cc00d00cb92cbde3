//! The fence holds: a decision that depends on a dropped decision never takes effect. Each accepted batch directly
//! follows the last accepted batch of the latest incarnation.

use crate::partition::recorder::Record;
use meridian_base::{Incarnation, Sequence};
use meridian_partition::{ApplyOutcome, Command};

/// The property's name.
pub const NAME: &str = "fence";

pub fn check(record: &mut Record) {
    let mut incarnation = Incarnation(0);
    let mut sequence = Sequence(0);
    let mut found = Vec::new();
    for (index, command, outcome) in record.commands() {
        let accepted = outcome == ApplyOutcome::Accepted;
        match command {
            Command::Begin { incarnation: begins, .. } if accepted => {
                if begins <= incarnation {
                    found.push(format!("log index {index} begins {begins} after {incarnation}"));
                }
                (incarnation, sequence) = (begins, Sequence(0));
            }
            Command::Batch(batch) => {
                let follows =
                    batch.incarnation == incarnation && batch.sequence.0 == sequence.0 + 1;
                if accepted {
                    (incarnation, sequence) = (batch.incarnation, batch.sequence);
                }
                if accepted != follows {
                    found.push(format!(
                        "log index {index}, decision {} of incarnation {}, is {outcome:?}",
                        batch.sequence, batch.incarnation
                    ));
                }
            }
            Command::Begin { .. } => {}
        }
    }
    found.into_iter().for_each(|detail| record.violation(NAME, detail));
}
