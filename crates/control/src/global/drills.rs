//! Applies the commands on the lease of a drill and on the history of runs.
//!
//! # Invariants
//!
//! - There is at most one lease, and it lasts until its drill is undone.
//! - A revoked lease is never renewed, and the history has a run for it.
//!
//! Tested below.

use super::legacy::Rules;
use super::{CommandResult, Done, GlobalState, Refusal};
use crate::collections::shared::Shared;
use crate::drills::history::{self, History, Run};
use crate::drills::lease::{Claims, Lease, Terms, Undo};
use crate::outages;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drills {
    pub lease: Option<Lease>,
    /// The id of the previous lease, so that a delayed request cannot acquire that lease again.
    pub ended: Option<String>,
    pub history: Shared<History>,
}

/// A command on a lease that is not in the expected phase is refused with [`Refusal::StaleOperation`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrillCommand {
    Acquire(Terms),
    Renew {
        id: String,
        version: u64,
        /// `None` if the claims have not changed.
        claims: Option<Claims>,
    },
    /// The drill has undone its changes.
    Release {
        id: String,
    },
    /// Begins the undo, and records the run as undone unless the drill has recorded it.
    Revoke {
        id: String,
        /// Refuses the command if the lease was renewed after this revision.
        revision: Option<u64>,
        cause: String,
        at_ms: u64,
    },
    /// Records a step of the undo, unless another was recorded after `revision`.
    Amend {
        id: String,
        revision: u64,
        claims: Claims,
        remarks: Vec<String>,
        is_deleting: bool,
    },
    /// A region has deleted the drill's tables.
    Cleaned {
        id: String,
        region: String,
    },
    /// Ends the undo and the lease.
    Finish {
        id: String,
        /// Why the undo was abandoned, and which changes remain.
        abandoned: Option<String>,
    },
    Record(Run),
}

impl Drills {
    /// The lease, if this drill holds it and it is not revoked.
    pub fn lease_held_by(&self, id: &str) -> Option<&Lease> {
        self.lease.as_ref().filter(|lease| lease.terms.id == id && lease.undo.is_none())
    }

    /// Whether the lease of a drill is known to have ended. A stale state may lack a live lease, but never reports a
    /// live lease as ended.
    pub fn has_lease_ended(&self, id: &str) -> bool {
        self.ended.as_deref() == Some(id)
            || self.lease.as_ref().is_some_and(|it| it.terms.id == id && it.undo.is_some())
    }

    fn held_lease_mut(&mut self, id: &str) -> Result<&mut Lease, Refusal> {
        let lease = self.lease.as_mut().filter(|it| it.terms.id == id && it.undo.is_none());
        lease.ok_or(Refusal::StaleOperation)
    }

    fn revoked_lease_mut(&mut self, id: &str) -> Result<&mut Lease, Refusal> {
        let lease = self.lease.as_mut().filter(|it| it.terms.id == id && it.undo.is_some());
        lease.ok_or(Refusal::StaleOperation)
    }

    fn end(&mut self) {
        self.ended = self.lease.take().map(|lease| lease.terms.id);
    }

    fn apply(
        &mut self,
        command: &DrillCommand,
        revision_now: u64,
        rules: Rules,
        outages: &outages::History,
    ) -> Result<(), Refusal> {
        match command {
            DrillCommand::Acquire(terms) if self.lease_held_by(&terms.id).is_some() => {}
            DrillCommand::Acquire(terms)
                if self.lease.is_some() || self.has_lease_ended(&terms.id) =>
            {
                return Err(Refusal::StaleOperation);
            }
            DrillCommand::Acquire(terms) => {
                self.lease = Some(Lease {
                    terms: terms.clone(),
                    revision: revision_now,
                    ..Lease::default()
                });
            }
            DrillCommand::Renew { id, version, claims } => {
                let lease = self.held_lease_mut(id)?;
                lease.revision = revision_now;
                if let Some(claims) = claims.as_ref().filter(|_| *version > lease.claims_version) {
                    lease.claims_version = *version;
                    lease.claims = Shared::new(claims.clone());
                }
            }
            DrillCommand::Release { id } => {
                self.held_lease_mut(id)?;
                self.end();
            }
            DrillCommand::Revoke { id, revision, cause, at_ms } => {
                let lease = self.held_lease_mut(id)?;
                if revision.is_some_and(|seen| seen != lease.revision) {
                    return Err(Refusal::StaleOperation);
                }
                lease.undo = Some(Undo::default());
                let run = undone_run(lease, cause, *at_ms);
                if self.history.run(id).is_none() {
                    self.history.record(&run, rules.keeps_drill_evidence, outages);
                }
            }
            DrillCommand::Amend { id, revision, claims, remarks, is_deleting } => {
                let lease = self.revoked_lease_mut(id)?;
                if lease.revision != *revision {
                    return Err(Refusal::StaleOperation);
                }
                lease.revision = revision_now;
                lease.claims = Shared::new(claims.clone());
                let undo = lease.undo.get_or_insert_default();
                undo.remarks.extend(remarks.iter().cloned());
                undo.is_deleting = *is_deleting;
            }
            DrillCommand::Cleaned { id, region } => {
                let undo = self.revoked_lease_mut(id)?.undo.get_or_insert_default();
                undo.cleaned.insert(region.clone());
            }
            DrillCommand::Finish { id, abandoned } => {
                let remarks = self.revoked_lease_mut(id)?.undo.take().unwrap_or_default().remarks;
                if let Some(run) = self.history.runs.iter_mut().find(|run| run.id == *id) {
                    let sentences = run.reason.take().into_iter().chain(remarks);
                    let reason = Vec::from_iter(sentences.chain(abandoned.clone())).join(" ");
                    run.reason = (!reason.is_empty()).then_some(reason);
                    run.is_undo_abandoned = abandoned.is_some();
                }
                self.end();
            }
            DrillCommand::Record(run) => {
                self.history.record(run, rules.keeps_drill_evidence, outages);
            }
        }
        Ok(())
    }
}

fn undone_run(Lease { terms, claims, .. }: &Lease, cause: &str, at_ms: u64) -> Run {
    Run {
        id: terms.id.clone(),
        kind: history::DRILL.to_owned(),
        scenario: terms.scenario.clone(),
        region: claims.subject.clone(),
        is_planned: claims.is_planned,
        began_ms: terms.began_ms,
        ended_ms: at_ms.max(terms.began_ms),
        verdict: history::UNDONE.to_owned(),
        reason: Some(cause.to_owned()),
        is_unattended: terms.is_unattended,
        version: Some(terms.version.clone()),
        ..Run::default()
    }
}

impl GlobalState {
    pub fn drills(&self) -> &Drills {
        &self.drills
    }

    pub(super) fn change_drills(&mut self, command: &DrillCommand) -> CommandResult {
        let revision = self.revision();
        let rules = self.rules();
        self.drills.apply(command, revision, rules, &self.outages)?;
        Ok(Done::Changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feature_level::FeatureLevel;
    use crate::global::Command;
    use crate::global::tests::Cluster;
    use serde_json::Value;

    fn command(command: DrillCommand) -> Command {
        Command::Drill(Box::new(command))
    }

    fn acquire(id: &str) -> Command {
        command(DrillCommand::Acquire(Terms { id: id.to_owned(), ..Terms::default() }))
    }

    fn renew(version: u64, subject: &str) -> Command {
        let claims = Claims { subject: Some(subject.to_owned()), ..Claims::default() };
        command(DrillCommand::Renew { id: "one".to_owned(), version, claims: Some(claims) })
    }

    fn revoke(revision: Option<u64>) -> Command {
        let id = "one".to_owned();
        let cause = "It expired.".to_owned();
        command(DrillCommand::Revoke { id, revision, cause, at_ms: 9 })
    }

    fn leased() -> Cluster {
        let mut cluster = Cluster::of(&["a", "b"], 1);
        cluster.finalize(FeatureLevel::FLOOR);
        cluster.done(acquire("one"));
        cluster
    }

    #[test]
    fn drills_never_overlap_and_a_delayed_request_acquires_nothing() {
        let mut cluster = leased();
        cluster.done(acquire("one"));
        cluster.refused(acquire("two"));
        cluster.refused(command(DrillCommand::Release { id: "two".to_owned() }));
        cluster.done(command(DrillCommand::Release { id: "one".to_owned() }));
        cluster.refused(acquire("one"));
        cluster.done(acquire("two"));
        cluster.refused(renew(1, "a"));
        assert!(cluster.state.drills().history.runs.is_empty());
    }

    #[test]
    fn a_renewal_prevents_a_pending_expiry_and_a_revocation_fences_the_drill() {
        let mut cluster = leased();
        let expiry = revoke(Some(cluster.state.revision()));
        cluster.done(renew(2, "b"));
        cluster.done(renew(1, "a"));
        cluster.refused(expiry);
        let revision = cluster.state.revision() - 1;
        cluster.done(revoke(Some(revision)));
        for late in [renew(3, "a"), acquire("one"), acquire("two"), revoke(None)] {
            assert_eq!(cluster.refused(late), Refusal::StaleOperation);
        }
        cluster.refused(command(DrillCommand::Release { id: "one".to_owned() }));
        let amend = command(DrillCommand::Amend {
            id: "one".to_owned(),
            revision,
            claims: Claims::default(),
            remarks: vec!["Note.".to_owned()],
            is_deleting: true,
        });
        cluster.done(amend.clone());
        cluster.refused(amend);
        cluster.done(command(DrillCommand::Finish { id: "one".to_owned(), abandoned: None }));
        let run = cluster.state.drills().history.run("one").unwrap();
        assert_eq!((run.verdict.as_str(), run.region.as_deref()), ("undone", Some("b")));
        assert_eq!(run.reason.as_deref(), Some("It expired. Note."));
        cluster.done(acquire("two"));
    }

    #[test]
    fn a_revocation_keeps_the_run_that_the_drill_has_recorded() {
        let mut cluster = leased();
        let run = Run { id: "one".to_owned(), verdict: "passed".to_owned(), ..Run::default() };
        cluster.done(command(DrillCommand::Record(run.clone())));
        cluster.done(revoke(None));
        assert_eq!(cluster.state.drills().history.run("one"), Some(&run));
    }

    #[test]
    fn the_state_and_the_commands_match_their_sample() {
        let text = include_str!("../../samples/drills-1.json");
        let sample: (Drills, Vec<DrillCommand>) = serde_json::from_str(text).unwrap();
        let written = serde_json::to_value(&sample).unwrap();
        assert_eq!(written, serde_json::from_str::<Value>(text).unwrap());
    }

    #[test]
    fn a_lower_bound_of_an_rto_matches_its_sample() {
        let text = include_str!("../../samples/drills-lower-bound-1.json");
        let sample: (History, DrillCommand) = serde_json::from_str(text).unwrap();
        let written = serde_json::to_value(&sample).unwrap();
        assert_eq!(written, serde_json::from_str::<Value>(text).unwrap());
    }
}
