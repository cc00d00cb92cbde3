//! After all faults have ended, a write and a strong read of every key succeed in time.

use crate::partition::recorder::Record;
use meridian_checker::{Operation, Reply};

/// The property's name.
pub const NAME: &str = "liveness";

fn last(record: &Record, key: u32) -> Option<Operation> {
    let key = usize::try_from(key).ok()?;
    record.histories.keys.get(key)?.last().copied()
}

/// Records the result of the last strong read of a key as its final value.
pub fn note_final(record: &mut Record, key: u32) {
    match last(record, key).map(|operation| operation.reply) {
        Some(Reply::Got(state)) => {
            let slot =
                usize::try_from(key).ok().and_then(|at| record.histories.final_values.get_mut(at));
            if let Some(slot) = slot {
                *slot = Some(state);
            }
        }
        other => record.violation(NAME, format!("key {key} is not read after healing: {other:?}")),
    }
}

/// Checks that the last write of a key succeeded.
pub fn note_write(record: &mut Record, key: u32) {
    let reply = last(record, key).map(|operation| operation.reply);
    if reply != Some(Reply::Done) {
        let detail = format!("key {key} takes no write after healing: {reply:?}");
        record.violation(NAME, detail);
    }
}
