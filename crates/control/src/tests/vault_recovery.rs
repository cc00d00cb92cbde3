//! The formats of recovery from a vault.

use super::check;
use crate::copy_origin::CopyOrigin;
use crate::region::tests::Region;
use crate::region::{Command, KinesisChange, KinesisStatus, LocalSettings, Precision, Refusal};
use crate::stored::Stored;
use meridian_base::TableId;

#[test]
fn the_origin_of_a_copy_matches_its_sample_and_leaves_the_settings_readable() {
    let tags = [("team".to_owned(), "shop".to_owned())].into();
    let settings = LocalSettings { tags, ..LocalSettings::default() };
    let origin = CopyOrigin { table: TableId(7), complete_ms: 1_500 };
    let sample = include_bytes!("../../samples/copy-origin-1.bin").trim_ascii_end();
    assert_eq!(CopyOrigin::in_settings(sample), Some(origin));
    assert_eq!(LocalSettings::decode(sample).as_ref(), Ok(&settings));

    let written = origin.add_to_settings(settings.encode());
    assert_eq!(CopyOrigin::in_settings(&written), Some(origin));
    assert_eq!(LocalSettings::decode(&written).as_ref(), Ok(&settings));
    assert_eq!(CopyOrigin::in_settings(&settings.encode()), None);
}

#[test]
fn a_recorded_kinesis_destination_is_disabled_and_replaces_no_other() {
    let mut region = Region::with_nodes(3);
    let table = region.active_table("t");
    let change =
        KinesisChange::Record { stream_arn: "arn".into(), precision: Some(Precision::Microsecond) };
    let command = Command::Kinesis { table, change };
    region.done(command.clone());
    let record = region.state.table_by_id(table).unwrap();
    assert_eq!(record.own.kinesis.as_ref().unwrap().status, KinesisStatus::Disabled);
    assert!(record.enabled_kinesis_destination().is_none() && record.streamless.is_empty());
    assert_eq!(region.refused(command.clone()), Refusal::Stale);
    let sample = include_bytes!("../../samples/recorded-kinesis-command-1.bin");
    check("recorded-kinesis-command-1", sample, &[command]);
}
