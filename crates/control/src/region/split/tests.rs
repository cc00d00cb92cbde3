//! Splits in the catalog.

use crate::region::tests::{FIRST, Region, SECOND, create, placed};
use crate::region::*;
use crate::stored::Stored;
use crate::table::StreamView;

const SEALED: Sealed = Sealed { at_ms: 5_000, position: 7, has_findings: false };

fn with_table() -> Region {
    let mut region = Region::with_nodes(4);
    let Done::Table(table) = region.done(create("t", placed(2, &[1, 2, 3]))) else { panic!() };
    region.done(Command::TableActive { table });
    region
}

impl Region {
    fn record(&self, id: PartitionId) -> &PartitionRecord {
        &self.state.partitions()[&id]
    }

    fn t(&self) -> &TableRecord {
        self.state.tables().get("t").unwrap()
    }

    fn begin(&self, parent: PartitionId, key: u8) -> Command {
        let expected_epoch = self.record(parent).epoch;
        Command::Split(SplitCommand::Begin {
            is_intermediate: false,
            parent,
            expected_epoch,
            key: vec![key],
            leader: NodeId(1),
        })
    }

    fn finish(&mut self, parent: PartitionId) -> [PartitionId; 2] {
        let expected_epoch = self.record(parent).epoch;
        self.done(Command::Split(SplitCommand::Finish { parent, expected_epoch, sealed: SEALED }));
        self.t().splits[&parent].children
    }
}

#[test]
fn children_replace_their_parent_only_when_the_split_is_finished() {
    let mut region = with_table();
    assert_eq!(region.refused(region.begin(FIRST, 0x90)), Refusal::StalePlacement);
    region.done(region.begin(FIRST, 0x40));
    assert_eq!(
        (region.t().partitions.clone(), region.t().all_partitions().count()),
        (vec![FIRST, SECOND], 4)
    );
    assert_eq!(RegionState::decode(&region.state.encode()).unwrap(), region.state);
    let settings =
        TableSettings { stream: Setting::Set(StreamView::KeysOnly), ..TableSettings::default() };
    region.done(Command::UpdateTable {
        name: "t".to_owned(),
        settings: settings.into(),
        at_ms: 2_000,
    });
    let [left, right] = region.finish(FIRST);
    assert_eq!(region.t().partitions, [left, right, SECOND]);
    assert_eq!(region.t().streamless, [left, right, SECOND]);
    assert_eq!(RegionState::decode(&region.state.encode()).unwrap(), region.state);
    assert!(!region.state.may_remove(region.record(FIRST), 5_000 + STREAM_KEPT_MS - 1));
    assert!(region.state.may_remove(region.record(FIRST), 5_000 + STREAM_KEPT_MS));
}

#[test]
fn replicas_stay_during_a_split_and_a_stale_abort_is_refused() {
    let mut region = with_table();
    region.done(region.begin(FIRST, 0x40));
    for partition in [FIRST, region.t().splits[&FIRST].children[0]] {
        let expected_epoch = region.record(partition).epoch;
        let replicas = Replicas::of([1, 2, 4].map(NodeId));
        let moved = Command::PartitionReplicas { partition, expected_epoch, replicas };
        assert_eq!(region.refused(moved), Refusal::SplitBusy);
    }
    let abort = Command::Split(SplitCommand::Abort {
        parent: FIRST,
        expected_epoch: region.record(FIRST).epoch,
    });
    region.done(abort.clone());
    assert_eq!(region.state.partitions().len(), 2);
    region.done(region.begin(FIRST, 0x20));
    assert!(matches!(region.refused(abort), Refusal::StaleEpoch { .. }));
}

#[test]
fn parents_are_removed_oldest_first_and_with_their_table() {
    let mut region = with_table();
    region.done(region.begin(FIRST, 0x40));
    let [left, right] = region.finish(FIRST);
    region.done(region.begin(left, 0x20));
    region.finish(left);
    let remove = |parent| Command::Split(SplitCommand::Remove { parent });
    assert_eq!(region.refused(remove(left)), Refusal::SplitBusy);
    assert_eq!(region.refused(remove(right)), Refusal::SplitBusy);
    region.done(remove(FIRST));
    assert!(region.state.may_remove(region.record(left), 5_000));
    region.done(region.begin(SECOND, 0xc0));
    let table = region.t().id;
    region.done(Command::DeleteTable { name: "t".to_owned(), force: false, backup: None });
    region.done(Command::TableGone { table });
    assert!(region.state.partitions().is_empty());
}

#[test]
fn the_discards_of_a_removed_parent_are_counted_once() {
    let mut region = with_table();
    for (parent, key) in [(FIRST, 0x40), (SECOND, 0xc0)] {
        region.done(region.begin(parent, key));
        region.finish(parent);
        let parent = parent.0;
        let stored = format!(
            r#"{{"Split":{{"RemoveWithDiscards":{{"parent":{parent},"discards":{{"triggers":{{"7":2}},"kinesis":{{"7":1}}}}}}}}}}"#
        );
        let remove: Command = serde_json::from_str(&stored).unwrap();
        region.done(remove.clone());
        assert_eq!(region.refused(remove), Refusal::PartitionNotFound);
    }
    let stored = serde_json::to_string(&region.t().discards).unwrap();
    assert_eq!(stored, r#"{"triggers":{"7":4},"kinesis":{"7":2}}"#);
}

#[test]
fn a_failed_table_split_resumes_and_ignores_delayed_changes() {
    use crate::global::operations::Outcome;
    use TableSplitChange::{Acknowledge, End, Start};
    let mut region = with_table();
    let change = |region: &mut Region, number, change| {
        region.done(Command::TableSplit { table: region.t().id, number, change });
        assert_eq!(RegionState::decode(&region.state.encode()).unwrap(), region.state);
        region.t().requested_split.clone().unwrap()
    };
    let start = || Start { at_ms: 1 };
    let end = |outcome| End { at_ms: 1, outcome };
    assert_eq!(change(&mut region, 1, start()).pending, [FIRST, SECOND]);
    region.done(region.begin(FIRST, 0x40));
    region.finish(FIRST);
    change(&mut region, 1, end(Outcome::Failed("no leader".to_owned())));
    let resumed = change(&mut region, 2, start());
    assert_eq!((resumed.pending.as_slice(), resumed.done.len()), (&[SECOND][..], 1));
    let cancel = |region: &mut Region, number| {
        let table = region.t().id;
        let change = end(Outcome::Cancelled);
        region.refused(Command::TableSplit { table, number, change })
    };
    assert_eq!(cancel(&mut region, 1), Refusal::Stale);
    for (number, late) in [(1, start()), (3, start()), (2, Acknowledge)] {
        assert_eq!(change(&mut region, number, late), resumed);
    }
    region.done(region.begin(SECOND, 0xc0));
    region.finish(SECOND);
    let completed = change(&mut region, 2, end(Outcome::Completed));
    assert_eq!(cancel(&mut region, 2), Refusal::Stale);
    assert_eq!(change(&mut region, 3, start()), completed);
    assert!(!completed.is_current(25 * 3_600_000));
    change(&mut region, 2, Acknowledge);
    assert_eq!(change(&mut region, 3, start()).pending.len(), 4);
}
