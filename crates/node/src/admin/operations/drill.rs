//! A drill and its undo as operations. They have different ids, so that a repeated cancellation does not end the undo.

use super::entry::{Cancellation, Entry, Kind};
use crate::admin::drills::{cancellation, undo};
use crate::node::Node;
use meridian_admin::types::Operation;
use meridian_control::drills::lease::Lease;
use meridian_control::global::Command;

pub(super) fn lease_entry(node: &Node, lease: &Lease) -> Entry {
    let terms = &lease.terms;
    let (kind, progress, command) = if lease.undo.is_some() {
        let command = undo::abandon_command(lease, "An operator cancelled the undo");
        let progress = format!("it remains to {}", undo::remaining_steps(lease));
        (Kind::UndoDrill, progress, Command::Drill(Box::new(command)))
    } else {
        let progress = format!(
            "the {} drill {} holds the lease, and is undone if it is silent for {} s",
            if terms.is_unattended { "unattended" } else { "attended" },
            terms.scenario,
            terms.duration_ms / 1000
        );
        (Kind::Drill, progress, cancellation(&node.context, &terms.id))
    };
    let operation = Operation {
        id: format!("{}/{}", kind.verb(), terms.id),
        region: lease.claims.subject.clone().unwrap_or_default(),
        progress,
        started_ms: Some(terms.began_ms),
        ..Operation::default()
    };
    Entry { kind, operation, cancellation: Ok(Cancellation::Drill(Box::new(command))), watch: None }
}
