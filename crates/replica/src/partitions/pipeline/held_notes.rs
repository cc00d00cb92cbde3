//! Holds notes until an entry that is proposed anyway can carry them.
//!
//! A note is an internal request that only records progress: a cursor, an announcement or a trim. An entry of its own
//! would cost as much as a write.
//!
//! # Invariants
//!
//! - A held note has no effect on the marks, and its sender gets a response only once it is applied.
//! - Held notes are evaluated before any later internal request, so a split, a freeze, a new generation or the removal
//!   of tombstones follows them.
//! - Notes are refused when their incarnation ends.
//!
//! Tested by `cluster_tests/regions/housekeeping.rs` of `meridian-node`, and by every seed of the cluster simulation.

use super::{InternalRequest, Pipeline, Reply};
use crate::refused::Refused;
use meridian_runtime as rt;
use std::time::Duration;

/// The longest time for which a note waits.
const HOLD_MAX: Duration = Duration::from_secs(10);
/// Once the table has had no write for this long, no entry is expected, and cursors stop waiting. Announcements keep
/// waiting, because they also arrive for an idle table, and the leader uses them while they are held.
const QUIET_AFTER: Duration = Duration::from_secs(1);
/// For how long after a release no note waits. It spans two scans for partitions that can sleep.
const RELEASE_DURATION: Duration = Duration::from_secs(5);
const NOTES_MAX: usize = 256;

struct Note {
    request: InternalRequest,
    reply: Reply<bool>,
}

#[derive(Default)]
pub struct HeldNotes {
    notes: Vec<Note>,
    /// When the oldest note has waited for [`HOLD_MAX`].
    deadline: Option<rt::Instant>,
    /// Whether any note is something other than an announcement.
    ends_when_quiet: bool,
    released_until: Option<rt::Instant>,
}

impl Pipeline {
    pub(super) fn hold_note(&mut self, request: InternalRequest, reply: Reply<bool>) {
        match &request {
            InternalRequest::Received(it) => self.options.pacing.record_announcement(it),
            _ => self.held.ends_when_quiet = true,
        }
        self.held.notes.push(Note { request, reply });
        self.held.deadline.get_or_insert_with(|| rt::now() + HOLD_MAX);
        self.options.pacing.set_holds_notes(true);
        if self.held.notes.len() >= NOTES_MAX
            || self.held.released_until.is_some_and(|until| rt::now() < until)
            || self.options.evaluator.marks().seal.is_some()
            || self.are_notes_due()
        {
            self.evaluate_notes();
        }
    }

    pub(super) fn release_notes(&mut self) {
        self.held.released_until = Some(rt::now() + RELEASE_DURATION);
        self.evaluate_notes();
    }

    /// When the held notes get an entry of their own, unless the table is written before.
    pub(super) fn notes_due_at(&self) -> Option<rt::Instant> {
        let deadline = self.held.deadline?;
        if !self.held.ends_when_quiet {
            return Some(deadline);
        }
        let written_at = self.options.pacing.table_written_at();
        Some(written_at.map_or_else(rt::now, |at| deadline.min(at + QUIET_AFTER)))
    }

    pub(super) fn are_notes_due(&self) -> bool {
        self.notes_due_at().is_some_and(|at| rt::now() >= at)
    }

    /// Adds the held notes to the open batch.
    pub(super) fn evaluate_notes(&mut self) {
        // The newest comes first, so that the notes which it outdates add nothing to the batch.
        for Note { request, reply } in self.take_notes().into_iter().rev() {
            let evaluated = self.evaluate_internal_request(request, self.options.clock.now_ms());
            // A response that nobody awaits would cost a confirmation of the leadership.
            if !reply.is_closed() || evaluated.is_err() {
                self.settle(evaluated, reply);
            }
        }
    }

    pub(super) fn refuse_notes(&mut self) {
        self.options.pacing.forget_announcements();
        for note in self.take_notes() {
            let _ = note.reply.send(Err(Refused::NotLeader { hint: None }));
        }
    }

    fn take_notes(&mut self) -> Vec<Note> {
        self.held.deadline = None;
        self.held.ends_when_quiet = false;
        self.options.pacing.set_holds_notes(false);
        std::mem::take(&mut self.held.notes)
    }
}
