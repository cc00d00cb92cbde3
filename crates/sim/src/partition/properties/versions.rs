//! Versions increase: regardless of the clocks, the version of each write exceeds all earlier versions of the partition
//! and the floor of its incarnation.

use crate::partition::recorder::Record;
use meridian_base::Hlc;
use meridian_partition::{ApplyOutcome, Command, Mutation};

/// The property's name.
pub const NAME: &str = "versions-grow";

pub fn check(record: &mut Record) {
    let mut last = Hlc(0);
    let mut found = Vec::new();
    for (index, command, outcome) in record.commands() {
        if outcome != ApplyOutcome::Accepted {
            continue;
        }
        match command {
            Command::Begin { floor, .. } => last = last.max(floor),
            Command::Batch(batch) => {
                for mutation in batch.mutations {
                    let Mutation::Item(item) = mutation else { continue };
                    if item.version.hlc <= last {
                        let version = item.version;
                        found.push(format!("log index {index}: {version} does not exceed {last}"));
                    }
                    last = last.max(item.version.hlc);
                }
            }
        }
    }
    found.into_iter().for_each(|detail| record.violation(NAME, detail));
}
