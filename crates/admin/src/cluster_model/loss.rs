//! Predicts whether a table accepts writes through a router after the loss of one region, and which operator action
//! that requires.
//!
//! Tested by `readiness/tests.rs`.

use super::commit::Obstacle;
use super::evidence::{Cluster, Table};
use super::world::World;
use super::write_path::Path;
use crate::types::{Outlook, ReplicaState, RouterStatus};

pub(crate) struct Loss<'e> {
    /// Empty in [`Loss::present`].
    pub region: &'e str,
    pub before: World<'e>,
    pub after: World<'e>,
    /// The state after the region has also been marked Lost.
    pub marked: World<'e>,
    /// Whether the region is marked Lost without an operator.
    pub is_automatic: bool,
}

#[derive(Default)]
pub(crate) struct Prediction<'e> {
    pub outlook: Outlook,
    pub served_in: Option<&'e str>,
    pub reason: Option<String>,
    pub command: Option<String>,
    /// The table is served again only once the router has left the region.
    pub waits_for_router: bool,
    /// The table is served again only once the region has been marked Lost.
    pub waits_for_marking: bool,
}

fn unavailable<'e>(reason: String) -> Prediction<'e> {
    Prediction { outlook: Outlook::Unavailable, reason: Some(reason), ..Prediction::default() }
}

fn needs_operator<'e>(served_in: &'e str, reason: String, commands: &[String]) -> Prediction<'e> {
    let commands = commands.iter().map(String::as_str).filter(|command| !command.is_empty());
    Prediction {
        outlook: Outlook::NeedsOperator,
        served_in: Some(served_in),
        reason: Some(reason),
        command: Some(Vec::from_iter(commands).join(" && ")),
        waits_for_router: false,
        waits_for_marking: false,
    }
}

impl<'e> Loss<'e> {
    pub(crate) fn of(cluster: &'e Cluster<'e>, region: &'e str) -> Loss<'e> {
        let before = World::without(cluster, None);
        let after = World::without(cluster, Some(region));
        let marked = after.with_silent_regions_lost();
        let is_automatic = after.marks_automatically();
        Loss { region, before, after, marked, is_automatic }
    }

    /// The loss of no further region, whose predictions describe the regions that are down already.
    pub(crate) fn present(cluster: &'e Cluster<'e>) -> Loss<'e> {
        Loss::of(cluster, "")
    }

    /// Whether the cluster replaces the region by a standby without an operator.
    pub(crate) fn reactivates_standby(&self) -> bool {
        self.is_automatic && self.marked.reactivated.is_some()
    }

    /// The path of a write after the loss, if need be once the region has been marked Lost.
    pub(crate) fn path_after(&self, router: &RouterStatus, table: &Table<'e>) -> Option<Path<'e>> {
        self.after.write(router, table).or_else(|_| self.marked.write(router, table)).ok()
    }

    pub(crate) fn prediction(&self, router: &RouterStatus, table: &Table<'e>) -> Prediction<'e> {
        let before = self.before.write(router, table).ok();
        let (path, obstacle) = match self.after.write(router, table) {
            Ok(path) => (path, None),
            Err(obstacle) => match self.marked.write(router, table) {
                Ok(path) => (path, Some(obstacle)),
                Err(obstacle) => return self.predict_remedy(obstacle, table),
            },
        };
        if before.is_some_and(|before| table.id_in(before.region) != table.id_in(path.region)) {
            let region = path.region;
            return unavailable(format!(
                "an unrelated table of its name in {region} takes its requests"
            ));
        }
        if let Some(obstacle) = obstacle.filter(|_| !self.is_automatic) {
            let mut reason = self.reason(obstacle);
            if let Some(standby) =
                self.marked.reactivated.filter(|_| self.after.has_unsafe_standby())
            {
                reason +=
                    &format!(", and {standby}, which would be reactivated, may lack many writes");
            }
            return needs_operator(path.region, reason, &[self.fail_command()]);
        }
        let is_unaffected =
            obstacle.is_none() && before == Some(path) && !self.has_voters_of(table, path);
        Prediction {
            outlook: if is_unaffected { Outlook::Unaffected } else { Outlook::FailsOver },
            served_in: Some(path.region),
            waits_for_router: path.current.is_some() && router.region == self.region,
            waits_for_marking: obstacle.is_some(),
            ..Prediction::default()
        }
    }

    /// Whether the region may lead partitions of a strong table, which then need an election.
    fn has_voters_of(&self, table: &Table<'e>, path: Path<'e>) -> bool {
        let strong = table.global_in(path.region).filter(|global| global.is_strong);
        strong.is_some() && table.is_complete_in(self.region)
    }

    /// The command that marks the silent regions Lost. Empty if they are Lost already.
    fn fail_command(&self) -> String {
        let regions = self.after.unmarked_silent_regions();
        let mut commands =
            Vec::from_iter(regions.iter().map(|it| format!("meridian admin region fail {it}")));
        let has_majority = self.after.has_global_majority();
        if let Some(first) = commands.first_mut().filter(|_| !has_majority) {
            first.push_str(" --without-majority");
            if regions.len() > 1 {
                first.push_str(" --force");
            }
        }
        if let Some(last) = commands.last_mut().filter(|_| self.after.has_unsafe_standby()) {
            last.push_str(" --force");
        }
        // Without a majority, the first command may wait for the others.
        commands.join(if has_majority { " && " } else { " & " })
    }

    /// The prediction for a table that stays unavailable even after the region is marked Lost.
    fn predict_remedy(&self, obstacle: Obstacle<'e>, table: &Table<'e>) -> Prediction<'e> {
        let reason = self.reason(obstacle);
        let name = table.name;
        let fail = if self.is_automatic { String::new() } else { self.fail_command() };
        let running = |state| {
            table.regions_with(state).into_iter().find(|region| self.after.is_running(region))
        };
        match (obstacle, running(ReplicaState::Active), running(ReplicaState::Creating)) {
            (Obstacle::Incomplete(_) | Obstacle::WriteRegion(_), None, Some(partial)) => {
                let reason = format!(
                    "only the partial replica in {partial} remains, and promoting it gives up the items that it lacks"
                );
                needs_operator(
                    partial,
                    reason,
                    &[fail, format!("meridian admin table promote {name}")],
                )
            }
            (Obstacle::Policy(region), ..) => {
                let waive = format!("meridian admin table waive {name} --in {region}");
                needs_operator(region, reason, &[waive])
            }
            (Obstacle::Frozen(region), ..) => {
                let failback = format!("meridian admin region failback {region}");
                needs_operator(region, reason, &[fail, failback])
            }
            _ => unavailable(reason),
        }
    }

    pub(crate) fn reason(&self, obstacle: Obstacle<'_>) -> String {
        match obstacle {
            Obstacle::NoRegion if !self.after.has_serving_region() => {
                "no other region takes traffic".to_owned()
            }
            Obstacle::NoRegion => "a router has no region to move to".to_owned(),
            Obstacle::NoCopy => "no running region has a copy of it".to_owned(),
            Obstacle::NotRouted(region) => format!(
                "{region} has it, but a router does not list that region, reach it, or know its tables"
            ),
            Obstacle::WriteRegion(region) => format!("its write region is {region}"),
            Obstacle::RpoLimit(region) => {
                format!(
                    "it reaches its RPO limit, because no region confirms the writes of {region}"
                )
            }
            Obstacle::Incomplete(region) => format!("its replica in {region} is incomplete"),
            Obstacle::Frozen(region) => {
                format!("{region} is Evacuated, and forwards its writes to a region that is down")
            }
            Obstacle::StrongQuorum => "its remaining voters are no majority".to_owned(),
            Obstacle::Quorum(region) => format!("a partition in {region} has no majority"),
            Obstacle::Policy(region) => {
                format!("its replica in {region} has not inherited its resource policy")
            }
            Obstacle::FullDisks(region) => self.after.cluster.describe_disk_shortage(region),
        }
    }
}
