//! Tells an outage from an interruption that a drill or a planned move caused.
//!
//! # Invariants
//!
//! - An interruption is an outage unless the cluster gives evidence of another cause.
//! - A drill explains the loss only of a region that it disrupts.
//! - A planned move that lost writes or did not end soon is an outage, but is no evidence for the loss of a region.
//!
//! Tested below.

use std::time::Duration;

use meridian_admin::calls;
use meridian_admin::types::{Region, RegionState, Run, RunKind, RunVerdict, RunsQuery};
use meridian_client::cluster_file::Cluster;
use tokio::time::timeout;

use crate::cluster::any_node::AnyNode;

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// A move explains an interruption that began this close to it. That allows for the handover and for clock skew.
const MOVE_DISTANCE_MS_MAX: u64 = 10_000;

/// What the cluster tells about its drills and regions. Whatever it does not tell is empty.
#[derive(Debug, Clone, Default)]
pub(super) struct Activity {
    /// The drill that held the lease when the interruption began.
    drill: Option<Drill>,
    runs: Vec<Run>,
    /// The records of the regions, at the beginning and at the end of the interruption.
    regions: Vec<Region>,
}

#[derive(Debug, Clone)]
struct Drill {
    id: String,
    disrupted_regions: Vec<String>,
}

/// What the monitor saw.
#[derive(Debug, Clone, Default)]
pub(super) struct Symptoms {
    pub(super) began_ms: u64,
    /// Absent if service did not recover.
    pub(super) rto_ms: Option<u64>,
    pub(super) has_missing_writes: bool,
    pub(super) has_failed_requests: bool,
    /// The regions that stopped responding.
    pub(super) silent_regions: Vec<String>,
    /// The regions that stayed away or stranded writes.
    pub(super) lost_regions: Vec<String>,
}

impl Symptoms {
    fn is_harmless(&self) -> bool {
        !self.has_missing_writes && self.rto_ms.is_some_and(|rto_ms| rto_ms <= MOVE_DISTANCE_MS_MAX)
    }
}

impl Drill {
    /// A drill that disrupts no region, such as a restore, can cause only a short pause.
    fn explains(&self, symptoms: &Symptoms) -> bool {
        symptoms.lost_regions.iter().all(|name| self.disrupted_regions.contains(name))
            && (!self.disrupted_regions.is_empty() || symptoms.is_harmless())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Cause {
    Outage,
    /// An outage that began with a planned move.
    FailedMove,
    /// It is not an outage, for the given reason.
    Planned(String),
}

impl Activity {
    pub(super) async fn at_beginning(cluster: Cluster) -> Activity {
        let Ok(nodes) = AnyNode::of(&cluster) else { return Activity::default() };
        let call = calls::drill_lease();
        let (lease, regions) =
            tokio::join!(timeout(QUERY_TIMEOUT, nodes.send(&call)), read_regions(&nodes));
        let holder = lease.ok().and_then(Result::ok).and_then(|lease| lease.holder);
        // The lease of a drill that was killed can remain for long while the cluster undoes it.
        let drill = holder
            .filter(|holder| !holder.is_undoing)
            .map(|holder| Drill { id: holder.id, disrupted_regions: holder.disrupted_regions });
        Activity { drill, runs: Vec::new(), regions }
    }

    /// Adds the drills and the moves that have ended since `began_ms`.
    pub(super) async fn complete(&mut self, cluster: &Cluster, began_ms: u64) {
        let Ok(nodes) = AnyNode::of(cluster) else { return };
        let query = RunsQuery { from_ms: Some(began_ms), until_ms: None, omit_tables: Some(true) };
        let call = calls::runs(&query);
        let (runs, regions) =
            tokio::join!(timeout(QUERY_TIMEOUT, nodes.send(&call)), read_regions(&nodes));
        self.runs = runs.ok().and_then(Result::ok).unwrap_or_default().runs;
        self.regions.extend(regions);
    }

    pub(super) fn cause_of(&self, symptoms: &Symptoms) -> Cause {
        let began_ms = symptoms.began_ms;
        let recorded = self.runs.iter().filter(|run| {
            run.kind == RunKind::Drill
                && run.verdict != RunVerdict::Skipped
                && (run.began_ms..=run.ended_ms).contains(&began_ms)
        });
        let recorded = recorded.map(|run| Drill {
            id: run.id.clone(),
            disrupted_regions: Vec::from_iter(run.region.clone()),
        });
        let mut drills = self.drill.clone().into_iter().chain(recorded);
        if let Some(drill) = drills.find(|drill| drill.explains(symptoms)) {
            return Cause::Planned(format!("{} was running", drill.id));
        }
        if !symptoms.silent_regions.iter().all(|name| self.was_out_of_service(name, began_ms)) {
            return Cause::Outage;
        }
        let is_harmless = symptoms.is_harmless();
        match self.regions.iter().find_map(|region| move_near(region, began_ms)) {
            Some(description) if is_harmless => Cause::Planned(description),
            Some(_) => Cause::FailedMove,
            None => match symptoms.silent_regions.first() {
                Some(name) if is_harmless && !symptoms.has_failed_requests => {
                    Cause::Planned(format!("region {name} was out of service when it stopped"))
                }
                Some(_) | None => Cause::Outage,
            },
        }
    }

    /// A region that has failed is marked Lost within moments, so only an older mark counts.
    fn was_out_of_service(&self, name: &str, at_ms: u64) -> bool {
        self.regions.iter().filter(|region| region.name == name).any(|region| match region.state {
            RegionState::Evacuated => region.since_ms <= at_ms,
            RegionState::Lost | RegionState::Removed => {
                region.since_ms + MOVE_DISTANCE_MS_MAX < at_ms
            }
            _ => false,
        })
    }
}

fn move_near(region: &Region, at_ms: u64) -> Option<String> {
    let is_near = |ms: u64| ms.abs_diff(at_ms) <= MOVE_DISTANCE_MS_MAX;
    let name = &region.name;
    if matches!(region.state, RegionState::Draining | RegionState::Evacuated)
        && is_near(region.since_ms)
    {
        return Some(format!("region {name} was evacuated"));
    }
    region.restored_ms.is_some_and(is_near).then(|| format!("region {name} was failed back"))
}

async fn read_regions(nodes: &AnyNode) -> Vec<Region> {
    let call = calls::regions();
    let listed = timeout(QUERY_TIMEOUT, nodes.send(&call)).await;
    listed.ok().and_then(Result::ok).map(|listed| listed.regions).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const T0_MS: u64 = 100_000;

    fn region(name: &str, state: RegionState, since_ms: u64) -> Region {
        Region { name: name.to_owned(), state, since_ms, ..Region::default() }
    }

    fn with_regions(regions: Vec<Region>) -> Activity {
        Activity { regions, ..Activity::default() }
    }

    fn pause() -> Symptoms {
        Symptoms { began_ms: T0_MS, rto_ms: Some(400), ..Symptoms::default() }
    }

    fn silence_of(name: &str) -> Symptoms {
        Symptoms { silent_regions: vec![name.to_owned()], ..pause() }
    }

    fn loss_of(name: &str) -> Symptoms {
        Symptoms { lost_regions: vec![name.to_owned()], ..silence_of(name) }
    }

    fn drill_in(regions: &[&str]) -> Drill {
        let disrupted_regions = regions.iter().copied().map(str::to_owned).collect();
        Drill { id: "drill".to_owned(), disrupted_regions }
    }

    fn is_planned(activity: &Activity, symptoms: &Symptoms) -> bool {
        matches!(activity.cause_of(symptoms), Cause::Planned(_))
    }

    #[test]
    fn a_move_explains_only_a_short_pause_at_its_time() {
        let evacuation = with_regions(vec![region("a", RegionState::Evacuated, T0_MS + 500)]);
        assert!(is_planned(&evacuation, &pause()));
        let lossy = Symptoms { has_missing_writes: true, ..pause() };
        assert_eq!(evacuation.cause_of(&lossy), Cause::FailedMove);
        assert_eq!(evacuation.cause_of(&Symptoms { rto_ms: None, ..pause() }), Cause::FailedMove);
        assert_eq!(evacuation.cause_of(&silence_of("b")), Cause::Outage);
        assert_eq!(evacuation.cause_of(&Symptoms { began_ms: 0, ..pause() }), Cause::Outage);
    }

    #[test]
    fn stopping_a_region_is_planned_only_if_it_was_out_of_service_before() {
        let since = |state, ms| with_regions(vec![region("a", state, ms)]);
        assert!(is_planned(&since(RegionState::Evacuated, 0), &silence_of("a")));
        assert!(is_planned(&since(RegionState::Lost, 0), &silence_of("a")));
        assert!(!is_planned(&since(RegionState::Lost, T0_MS - 500), &silence_of("a")));
        assert!(!is_planned(&since(RegionState::Draining, T0_MS - 500), &silence_of("a")));
    }

    #[test]
    fn a_drill_explains_what_began_while_it_ran() {
        let drill = |began_ms, verdict| Activity {
            runs: vec![Run { began_ms, ended_ms: 2 * T0_MS, verdict, ..Run::default() }],
            ..Activity::default()
        };
        assert!(is_planned(&drill(0, RunVerdict::Passed), &silence_of("a")));
        assert!(!is_planned(&drill(T0_MS + 1, RunVerdict::Passed), &silence_of("a")));
        assert!(!is_planned(&drill(0, RunVerdict::Skipped), &silence_of("a")));
    }

    #[test]
    fn a_drill_does_not_explain_the_loss_of_a_region_that_it_leaves_alone() {
        let running =
            |regions: &[&str]| Activity { drill: Some(drill_in(regions)), ..Activity::default() };
        let run = Run { region: Some("a".to_owned()), ended_ms: T0_MS, ..Run::default() };
        let ended = Activity { runs: vec![run], ..Activity::default() };
        let endless = Symptoms { rto_ms: None, ..pause() };
        for activity in [running(&["a"]), ended] {
            assert!(is_planned(&activity, &loss_of("a")));
            assert!(is_planned(&activity, &endless));
            assert!(is_planned(&activity, &silence_of("b")), "it only stalled");
            assert_eq!(activity.cause_of(&loss_of("b")), Cause::Outage);
        }
        assert!(is_planned(&running(&[]), &pause()));
        assert_eq!(running(&[]).cause_of(&loss_of("a")), Cause::Outage);
        assert_eq!(running(&[]).cause_of(&endless), Cause::Outage);
    }

    #[test]
    fn dropping_evidence_never_excuses_an_outage() {
        let records = [
            region("a", RegionState::Evacuated, T0_MS),
            region("a", RegionState::Lost, 0),
            region("b", RegionState::Lost, T0_MS),
            Region { restored_ms: Some(T0_MS), ..region("b", RegionState::Active, T0_MS) },
        ];
        let activity = |parts: usize| {
            let has = |part: usize| parts & (1 << part) != 0;
            let run = Run { ended_ms: T0_MS, ..Run::default() };
            Activity {
                drill: has(4).then(|| drill_in(&["a"])),
                runs: Vec::from_iter(has(5).then_some(run)),
                regions: (0..4)
                    .filter(|part| has(*part))
                    .map(|part| records[part].clone())
                    .collect(),
            }
        };
        let failing = Symptoms { has_failed_requests: true, ..silence_of("a") };
        let endless = Symptoms { rto_ms: None, ..pause() };
        for symptoms in [pause(), silence_of("a"), loss_of("a"), loss_of("b"), failing, endless] {
            for all in (0..64).filter(|all| !is_planned(&activity(*all), &symptoms)) {
                for kept in 0..64 {
                    assert!(
                        !is_planned(&activity(all & kept), &symptoms),
                        "{all} {kept} {symptoms:?}"
                    );
                }
            }
        }
    }
}
