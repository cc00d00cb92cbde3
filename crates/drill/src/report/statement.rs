//! The sentences that open a report. They describe what clients experienced and what happened to their writes.
//!
//! # Invariants
//!
//! - "Not served" is said only where the throughput was zero for about as long as the RTO.
//! - "No write was stranded" is said only if no figure and no failback of the report shows one.
//! - "Recovered" is said only of writes that were found again.
//!
//! Tested by `report/tests`.

use std::collections::BTreeSet;

use meridian_admin::types::TableOutcome;

use super::figures::{count_of, duration};
use super::{Ending, Kind, Report, Trial, TrialReport};
use crate::measure::rpo_rto::percentile;

/// An RTO up to this is the ordinary wait for the next response, not an outage.
const OUTAGE_MS_MIN: f64 = 100.0;

impl Report {
    /// What happened, in a few plain sentences.
    pub fn statement(&self) -> String {
        let trials = self.trials.len() as u64;
        let ended = match self.ending {
            Ending::Completed => None,
            Ending::Error(_) => Some("ended with an error"),
            Ending::Aborted(_) => Some("was aborted by its stop condition"),
            Ending::Interrupted => Some("was interrupted"),
            Ending::Skipped(_) => return "The drill was skipped, and changed nothing.".to_owned(),
        };
        let mut sentences = Vec::new();
        if trials == 0 {
            let ended = ended.unwrap_or("ended");
            return format!("The drill {ended} before it completed a trial; there are no results.");
        }
        match (ended, self.kind()) {
            (Some(ended), Kind::Monitor) => sentences.push(format!("The monitor {ended}.")),
            (Some(ended), _) => {
                sentences.push(format!("The drill {ended} after {}.", count_of(trials, "trial")));
            }
            (None, _) => {}
        }
        let mut tables = self.trials.iter().flat_map(|trial| &trial.tables);
        if tables.any(|table| table.result.outcome == TableOutcome::NotRecovered)
            && self.kind() != Kind::Monitor
        {
            sentences.push(
                "Not every application table recovered. The drill's own table fared as follows."
                    .to_owned(),
            );
        }
        sentences.extend([self.service_sentence(), self.data_sentence()]);
        let (stranded, conflicts) = self
            .user_tables()
            .values()
            .fold((0, 0), |sum, counts| (sum.0 + counts.0, sum.1 + counts.1));
        if stranded + conflicts > 0 {
            let stranded = count_of(stranded, "stranded write");
            let conflicts = count_of(conflicts, "conflict");
            sentences.push(format!(
                "Application tables had {stranded} and {conflicts}. They count towards the RPO, with the age of their versions."
            ));
        }
        sentences.extend(self.updates_sentence());
        sentences.extend(self.table_summary());
        if !self.unmeasured().is_empty() {
            sentences.push("The evidence is incomplete.".to_owned());
        }
        sentences.join(" ")
    }

    /// The sum of a measure over the trials.
    pub(super) fn total(&self, name: &str) -> u64 {
        self.values(name).iter().sum::<f64>() as u64
    }

    /// The sentence about lost counter updates, if the drill updated counters.
    fn updates_sentence(&self) -> Option<String> {
        self.values("lost_updates").first()?;
        let mut parts = Vec::new();
        for name in ["failover", "evacuation", "failback", "return"] {
            let lost = self.total(&format!("lost_updates_{name}"));
            let plural = if self.trials.len() > 1 { "s" } else { "" };
            parts.extend((lost > 0).then(|| format!("{lost} in the {name}{plural}")));
        }
        if parts.is_empty() {
            let has_evidence = !self.values("updates_acknowledged").contains(&0.0);
            let sentence = match has_evidence {
                true => "No update was lost.",
                false => "A trial had no acknowledged update, so it could not show lost updates.",
            };
            return Some(sentence.to_owned());
        }
        let mut text =
            format!("Updates of the drill's own counters were lost: {}.", parts.join(" and "));
        if self.total("lost_updates_failover") > 0 {
            text += " A failover can lose updates of any table that is not strong, so those do not fail the drill.";
        }
        if self.total("lost_updates_return") > 0 {
            text += " Without a router, no handover protects the clients' return to a region.";
        }
        Some(text)
    }

    /// The sentence for a report in which no write was missing.
    fn nothing_missing_sentence(&self) -> String {
        let stranded = self.total("updates_stranded");
        let subject = match (self.kind(), &self.ending) {
            (Kind::Monitor, _) => "None of the monitor's writes",
            _ if stranded + self.total("lost_updates") > 0 => "None of the drill's ordinary writes",
            (_, Ending::Completed) => "No acknowledged write",
            // The failback that undoes an unfinished trial can list stranded writes.
            _ => "In the completed trials, no acknowledged write",
        };
        let counters = match stranded {
            0 => String::new(),
            _ => format!(", but the counters had {}", count_of(stranded, "stranded write")),
        };
        format!("{subject} was stranded or lost{counters}.")
    }

    fn sum(&self, of: impl Fn(&Trial) -> u64) -> u64 {
        self.trials.iter().map(|result| of(&result.trial)).sum()
    }

    fn service_sentence(&self) -> String {
        let trials = self.trials.len();
        let unrecovered = self.sum(|trial| u64::from(trial.rto_ms.is_none()));
        match (unrecovered, trials) {
            (0, _) => {}
            (_, 1) => return "Service did not recover while it was observed.".to_owned(),
            _ => return format!("Service did not recover in {unrecovered} of {trials} trials."),
        }
        let rto = self.values("rto_ms");
        let rto_at = |percent| percentile(&rto, percent).unwrap_or(0.0);
        let time = match trials {
            1 if self.trials[0].has_many_faults() => format!("up to {}", duration(rto_at(100.0))),
            1 => duration(rto_at(100.0)),
            _ => format!(
                "{} (median of {trials} trials; the longest was {})",
                duration(rto_at(50.0)),
                duration(rto_at(100.0))
            ),
        };
        let ordinary = OUTAGE_MS_MIN.max(self.resolution_ms().unwrap_or(0.0));
        let failed = self.sum(|trial| trial.failed + trial.unknown);
        let worst = self.trials.iter().find(|result| result.trial.rto_ms == Some(rto_at(100.0)));
        match self.kind() {
            Kind::Growth => {
                let [start, end, nodes] =
                    ["partitions_at_start", "partitions_at_end", "nodes_at_end"]
                        .map(|name| self.values(name).first().copied().unwrap_or(0.0));
                let failed =
                    if failed == 0 { "no request".to_owned() } else { count_of(failed, "request") };
                let nodes = count_of(nodes as u64, "node");
                format!(
                    "The table grew from {start} to {end} partitions on {nodes}, and {failed} failed."
                )
            }
            Kind::Restore => format!("The restored table was readable after {time}."),
            Kind::VaultRecovery => {
                format!("A new cluster served the table in every region after {time}.")
            }
            Kind::Transactions => format!("The longest pause in transactions was {time}."),
            // A monitor calls missing writes an outage too.
            Kind::Monitor if rto_at(100.0) <= ordinary && failed == 0 => {
                "No request failed or stalled.".to_owned()
            }
            _ if rto_at(100.0) <= ordinary && failed == 0 => {
                "Clients were served without an outage, and no request failed.".to_owned()
            }
            _ if rto_at(100.0) <= ordinary => {
                format!(
                    "There was no outage, but {} failed or timed out.",
                    count_of(failed, "request")
                )
            }
            _ if worst.is_some_and(TrialReport::was_total_outage) => {
                format!("Clients were not served for {time}.")
            }
            _ => format!("Requests failed or were delayed for {time}."),
        }
    }

    fn data_sentence(&self) -> String {
        let lost = self.sum(|trial| trial.lost);
        let equal = self.trials.iter().all(|result| result.trial.regions_equal);
        let clean =
            lost == 0 && equal && self.trials.iter().all(|result| result.findings.is_empty());
        match (self.kind(), clean) {
            (Kind::Growth, true) => "Nothing was lost, duplicated or reordered.".into(),
            (Kind::Growth, false) => "The checks against the clients' history failed.".into(),
            (Kind::RegionRebuild, true) => format!(
                "The rebuilt region was complete after at most {}. Its lost disks took {} with them.",
                duration(percentile(&self.values("rebuild_ms"), 100.0).unwrap_or(0.0)),
                count_of(self.sum(|trial| trial.rpo_writes), "acknowledged write")
            ),
            (Kind::RegionRebuild, false) => "The checks of the rebuilt region failed.".into(),
            (Kind::Restore, true) => "Every item was as it had been at the chosen second.".into(),
            (Kind::Restore, false) => "It did not match the clients' history.".into(),
            (Kind::VaultRecovery, true) => {
                "It had every item, the routes and the paused plan.".into()
            }
            (Kind::VaultRecovery, false) => "It did not match the lost cluster.".into(),
            (Kind::Transactions, true) => "All were atomic and serializable.".into(),
            (Kind::Transactions, false) => "The checks of their history failed.".into(),
            (Kind::Fault | Kind::Monitor, _) if equal => self.writes_sentence(lost),
            (Kind::Fault | Kind::Monitor, _) => {
                format!(
                    "{} The regions or replicas differed at the end.",
                    self.writes_sentence(lost)
                )
            }
        }
    }

    fn writes_sentence(&self, lost: u64) -> String {
        let missing = self.sum(|trial| trial.rpo_writes);
        let stranded = self.sum(|trial| trial.stranded);
        let pending =
            self.sum(|trial| trial.rpo_writes.saturating_sub(trial.stranded + trial.lost));
        let overwritten = self.sum(|trial| trial.stranded.saturating_sub(trial.merged));
        let total = if self.trials.len() > 1 { "In total, " } else { "" };
        let were = |count| if count == 1 { "was" } else { "were" };
        let writes = |count| format!("{} {}", count_of(count, "acknowledged write"), were(count));
        if lost > 0 {
            let others = format!("; {stranded} more {} stranded and found again", were(stranded));
            return format!(
                "{total}{} lost{}.",
                writes(lost),
                if stranded > 0 { &others } else { "" }
            );
        }
        if missing == 0 && self.rpo_gap().is_some() {
            return "Whether acknowledged writes are missing is unknown.".to_owned();
        }
        if missing == 0 {
            return self.nothing_missing_sentence();
        }
        let affected = self.trials.iter().filter(|result| result.trial.rpo_writes > 0);
        let regions: BTreeSet<Option<&str>> =
            affected.map(|result| result.region.as_deref()).collect();
        let location = match (regions.len(), regions.first()) {
            (1, Some(Some(region))) => format!(" in {region}"),
            _ => String::new(),
        };
        let outcome = match (pending, overwritten, missing) {
            (0, 0, 1) => "it was recovered".to_owned(),
            (0, 0, _) => "all were recovered".to_owned(),
            (0, _, 1) => "a newer write superseded it".to_owned(),
            (0, ..) if overwritten == missing => "newer writes superseded all of them".to_owned(),
            (0, ..) => {
                let merged = missing.saturating_sub(overwritten);
                format!(
                    "{merged} {} recovered and {overwritten} superseded by newer writes",
                    were(merged)
                )
            }
            (1, _, 1) => "it is not yet recovered".to_owned(),
            _ if pending == missing => "they are not yet recovered".to_owned(),
            (1, ..) => "1 is not yet recovered".to_owned(),
            _ => format!("{pending} are not yet recovered"),
        };
        let others = if self.rpo_gap().is_some() { " More may be missing." } else { "" };
        format!("{total}{} stranded{location}; {outcome}.{others}", writes(missing))
    }
}

impl TrialReport {
    /// True for a chaos run, whose RTO does not count from the start of the timeline.
    pub(super) fn has_many_faults(&self) -> bool {
        self.measures.get("faults").is_some_and(|faults| *faults > 1.0)
    }

    /// True if no request at all was served for about as long as the RTO.
    fn was_total_outage(&self) -> bool {
        let [first, second, ..] = self.buckets[..] else { return true };
        let silent = self.buckets.split(|bucket| bucket.served > 0.0).map(<[_]>::len).max();
        // The buckets at both ends of an outage contain responses too.
        let silent_ms = (silent.unwrap_or(0) + 2) as f64 * (second.at_s - first.at_s) * 1000.0;
        silent_ms >= 0.9 * self.trial.rto_ms.unwrap_or(0.0)
    }
}
