//! An exhaustive model check of the life of a global table. See `docs/internals/fencing.md#model-check`.

mod data;
mod groups;
mod proposers;
mod search;
mod sets;
mod world;

use Request::{Add, Create, Delete, Remove};
use search::Search;
use serde::Deserialize;

const REGIONS: [&str; 3] = ["a", "b", "c"];
const NAME: &str = "t";

/// A command of a client, with the index of the region that it concerns.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Request {
    Create(usize),
    Add(usize),
    Remove(usize),
    /// The first half of `DeleteTable`, if the table has a record without other replicas that stay.
    Release,
    Delete(usize),
}

#[derive(Debug, Clone, Copy, Deserialize)]
enum Start {
    Regional,
    /// The first replica is being added.
    Sharing,
    Pair,
    Triple,
    /// Two replicas are being added.
    Growing,
    /// One of two replicas is being removed.
    Shrinking,
    /// A replica is being added in a region that has just created a table of that name.
    Conflict,
}

impl Start {
    /// The requests that lead there. `None` waits until nothing more happens.
    fn script(self) -> Vec<Option<Request>> {
        let rest: &[_] = match self {
            Start::Regional => &[],
            Start::Sharing => &[Some(Add(1))],
            Start::Pair => &[Some(Add(1)), None],
            Start::Triple => &[Some(Add(1)), None, Some(Add(2)), None],
            Start::Growing => &[Some(Add(1)), Some(Add(2))],
            Start::Shrinking => &[Some(Add(1)), None, Some(Remove(1))],
            Start::Conflict => &[Some(Add(1)), Some(Create(1))],
        };
        [&[Some(Create(0))], rest].concat()
    }
}

/// What may happen once, to any region at any time. The region is then failed back, or retired and rebuilt.
#[derive(Debug, Clone, Copy, Deserialize)]
enum Fault {
    None,
    Loss,
    /// The loss of the region together with the global group's last decisions.
    Refound,
}

#[derive(Clone, Copy)]
struct Bounds {
    /// How many of the regions take part.
    regions: usize,
    /// How many regions may have a step of their own group outstanding when anything else happens.
    lagging: usize,
    requests: u8,
    fault: Fault,
    /// Narrows the search for a known race.
    only: Option<&'static [Request]>,
}

impl Bounds {
    fn new(regions: usize, lagging: usize, requests: u8, fault: Fault) -> Bounds {
        Bounds { regions, lagging, requests, fault, only: None }
    }

    fn only(regions: usize, lagging: usize, requests: &'static [Request], fault: Fault) -> Bounds {
        let count = u8::try_from(requests.len()).unwrap();
        Bounds { only: Some(requests), ..Bounds::new(regions, lagging, count, fault) }
    }

    fn allows(&self, request: Request) -> bool {
        !matches!(request, Add(region) if region >= self.regions)
            && self.only.is_none_or(|only| only.contains(&request))
    }
}

/// A protection that the model can remove.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fence {
    /// The table id and the revision of a replica's deletion.
    TableId,
    /// The version from which a drain was proven.
    TableVersion,
    /// The epoch at which a region is retired.
    RegionEpoch,
    /// The revision from which a replica is created.
    Revision,
    Share,
    Generation,
    /// The region's decision that precedes `ReplicaFailed`.
    Decline,
    /// That one incomplete replica does not backfill another.
    BackfillOrder,
    /// That a region follows a new global group before it is failed back.
    Failback,
    /// That a new global group renews the generations of Creating replicas.
    Renewal,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Violation {
    WriteLost,
    Reappeared,
    LaterTableDeleted,
    DeletedAndShared,
    Incomplete,
    ServingRegionRemoved,
    Stuck,
    Endless,
}

/// Each is a start, then the regions, lagging regions, requests and fault. `MERIDIAN_MODEL_BOUNDS` replaces them.
const BOUNDS: &str = r#"[
    ["Regional", 3, 3, 2, "None"],
    ["Pair", 3, 3, 2, "None"],
    ["Triple", 3, 0, 2, "None"],
    ["Growing", 3, 0, 1, "None"],
    ["Shrinking", 3, 1, 1, "None"],
    ["Shrinking", 2, 2, 2, "None"],
    ["Conflict", 2, 2, 2, "None"],
    ["Growing", 3, 0, 0, "Loss"],
    ["Pair", 2, 2, 2, "Loss"],
    ["Pair", 2, 2, 1, "Refound"],
    ["Pair", 3, 0, 1, "Refound"]
]"#;

#[test]
fn every_reachable_state_is_safe_and_converges() {
    let text = std::env::var("MERIDIAN_MODEL_BOUNDS").unwrap_or_else(|_| BOUNDS.to_owned());
    let rows: Vec<(Start, usize, usize, u8, Fault)> = serde_json::from_str(&text).unwrap();
    for row in rows {
        let (start, regions, lagging, requests, fault) = row;
        let mut search = Search::new(start, None);
        let states = search.run(Bounds::new(regions, lagging, requests, fault), None);
        if let Some((violation, trace)) = search.violations.pop_first() {
            panic!("{violation:?} within {row:?}:\n{trace}");
        }
        println!("{row:?}: {states} states");
    }
}

fn finds(violation: Violation, removed: Fence, start: Start, bounds: Bounds) {
    let mut search = Search::new(start, Some(removed));
    let states = search.run(bounds, Some(violation));
    assert!(search.violations.contains_key(&violation), "{:?}", search.violations);
    println!("without {removed:?}, after {states} states:\n{}", search.violations[&violation]);
}

#[test]
fn without_the_table_id_a_late_deletion_hits_a_later_table() {
    let bounds = Bounds::only(2, 2, &[Create(1)], Fault::None);
    finds(Violation::LaterTableDeleted, Fence::TableId, Start::Shrinking, bounds);
}

#[test]
fn without_the_version_a_drain_omits_a_replica_that_was_added_meanwhile() {
    let bounds = Bounds::only(3, 1, &[Add(2)], Fault::None);
    finds(Violation::Incomplete, Fence::TableVersion, Start::Shrinking, bounds);
}

#[test]
fn without_the_epoch_a_region_is_removed_after_its_failback() {
    let bounds = Bounds::only(2, 2, &[], Fault::Loss);
    finds(Violation::ServingRegionRemoved, Fence::RegionEpoch, Start::Pair, bounds);
}

#[test]
fn without_the_revision_a_removed_replica_is_created_again() {
    let bounds = Bounds::only(2, 2, &[], Fault::None);
    finds(Violation::Reappeared, Fence::Revision, Start::Shrinking, bounds);
}

#[test]
fn without_sharing_a_deleted_table_gets_a_replica() {
    let bounds = Bounds::only(2, 2, &[Delete(0), Add(1)], Fault::None);
    finds(Violation::DeletedAndShared, Fence::Share, Start::Regional, bounds);
}

#[test]
fn without_generations_a_replica_that_is_added_again_is_not_backfilled() {
    let bounds = Bounds::only(3, 2, &[Remove(2), Add(2)], Fault::None);
    finds(Violation::Incomplete, Fence::Generation, Start::Triple, bounds);
}

#[test]
fn without_declining_a_replica_is_both_created_and_reported_as_failed() {
    let bounds = Bounds::only(2, 2, &[Delete(1)], Fault::None);
    finds(Violation::Stuck, Fence::Decline, Start::Conflict, bounds);
}

#[test]
fn without_the_order_of_backfills_a_partial_one_counts_as_whole() {
    let bounds = Bounds::only(3, 0, &[], Fault::Loss);
    finds(Violation::Incomplete, Fence::BackfillOrder, Start::Growing, bounds);
}

#[test]
fn without_a_fence_before_the_failback_a_forgotten_removal_deletes_the_last_replica() {
    let bounds = Bounds::only(2, 2, &[Remove(0)], Fault::Refound);
    finds(Violation::WriteLost, Fence::Failback, Start::Shrinking, bounds);
}

#[test]
fn without_a_new_generation_a_replica_whose_removal_was_forgotten_stays_empty() {
    let bounds = Bounds::only(2, 2, &[Remove(1)], Fault::Refound);
    finds(Violation::Incomplete, Fence::Renewal, Start::Sharing, bounds);
}
