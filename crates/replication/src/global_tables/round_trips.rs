//! Revises the round trips from which strong tables derive their timeouts.
//!
//! # Invariants
//!
//! - Only a large change that several consecutive rounds have measured is recorded, because the replicas reopen with
//!   their new timeouts and elect new leaders.
//! - A round trip is lowered only if every other region of the table was measured.
//!
//! Tested below, and by `cluster_tests/strong/changes.rs` of `meridian-node`.

use crate::context::Replication;
use async_trait::async_trait;
use futures_util::future::join_all;
use meridian_control::global::{Command, StrongChange};
use meridian_control::strong::is_much_longer;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(15);
/// The number of consecutive rounds that must agree on a change.
const ROUNDS: usize = 3;

/// The round trips to the regions that responded, in ms.
type Round = BTreeMap<String, u64>;

pub struct RoundTrips {
    replication: Arc<Replication>,
    rounds: VecDeque<Round>,
}

impl RoundTrips {
    pub fn new(replication: Arc<Replication>) -> Self {
        RoundTrips { replication, rounds: VecDeque::new() }
    }
}

#[async_trait]
impl RegionTask for RoundTrips {
    async fn tick(&mut self, _: u64) -> Result<NextTick, String> {
        let replication = &self.replication;
        let global = self.replication.node.control.global_state();
        let own = replication.node.options.region.as_str();
        let mut tables = Vec::new();
        for (name, table, strong) in global.strong_tables() {
            if global.is_supported() && !strong.phase.is_ended() && table.status_in(own).is_some() {
                let regions = global.regions().keys().filter(|region| *region != own);
                let others: Vec<_> = regions.filter(|it| table.status_in(it).is_some()).collect();
                tables.push((name, table.table, strong, others));
            }
        }
        let mut regions: BTreeSet<&String> = BTreeSet::new();
        tables.iter().for_each(|(.., others)| regions.extend(others));
        let mut asked = Vec::new();
        for region in regions {
            asked.push(async move {
                Some((region.clone(), replication.round_trip_ms(region).await.ok()?))
            });
        }
        self.rounds.truncate(ROUNDS - 1);
        self.rounds.push_front(join_all(asked).await.into_iter().flatten().collect());
        for (name, table, strong, others) in tables {
            let recorded_ms = strong.round_trip_ms_from(own);
            let revised =
                revised_round_trip(recorded_ms, strong.round_trip_ms, &others, &self.rounds);
            let Some(round_trip_ms) = revised else { continue };
            let change = StrongChange::RoundTrip { region: own.to_owned(), round_trip_ms };
            let command =
                Command::Strong { name: name.clone(), table, since_ms: strong.since_ms, change };
            replication.node.change_globally(&command).await.map_err(|error| error.to_string())?;
            tracing::info!(
                table = name,
                recorded_ms,
                round_trip_ms,
                "revised the round trip of a strong table"
            );
        }
        Ok(Some(INTERVAL))
    }
}

/// The longest round trip to `others`, if it is to replace the recorded one. The timeouts derive from `used_ms`.
fn revised_round_trip(
    recorded_ms: u64,
    used_ms: u64,
    others: &[&String],
    rounds: &VecDeque<Round>,
) -> Option<u64> {
    let longest = |round: &Round| others.iter().filter_map(|it| round.get(*it)).copied().max();
    let measured: Vec<u64> = rounds.iter().filter_map(longest).collect();
    let least = *measured.iter().min()?;
    let most = *measured.iter().max()?;
    let is_complete = rounds.iter().all(|round| others.iter().all(|it| round.contains_key(*it)));
    if measured.len() < ROUNDS {
        None
    } else if is_much_longer(least, recorded_ms.min(used_ms)) {
        Some(least)
    } else {
        (is_complete && is_much_longer(recorded_ms, most)).then_some(most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_and_lasting_change_is_recorded() {
        let near = "near".to_owned();
        let far = "far".to_owned();
        let using = |used_ms, recorded_ms, to_far: &[Option<u64>]| {
            let round = |ms: &Option<u64>| {
                ms.map(|ms| (far.clone(), ms)).into_iter().chain([(near.clone(), 10)]).collect()
            };
            revised_round_trip(
                recorded_ms,
                used_ms,
                &[&near, &far],
                &to_far.iter().map(round).collect(),
            )
        };
        let after = |recorded_ms, to_far: &[Option<u64>]| using(recorded_ms, recorded_ms, to_far);
        assert_eq!(using(60, 200, &[Some(280); 3]), Some(280));
        assert_eq!(after(60, &[Some(300), Some(280), Some(900)]), Some(280));
        assert_eq!(after(60, &[Some(300), Some(300)]), None);
        assert_eq!(after(60, &[Some(300), Some(70), Some(300)]), None);
        assert_eq!(after(60, &[Some(270); 3]), None);
        assert_eq!(after(300, &[Some(60), Some(70), Some(60)]), Some(70));
        assert_eq!(after(300, &[Some(60), None, Some(60)]), None);
    }
}
