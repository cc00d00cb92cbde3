//! What a description shows of a table that changes.

use std::collections::BTreeMap;

use meridian_control::region::{DeferredSettings, Restore, RestoreSource, Restored, TableRecord};
use meridian_control::table::{IndexStatus, TableStatus};

use super::table;
use crate::RequestContext;
use crate::backend::TableSize;

const MAKE: &str = r#"{"TableName":"table","KeySchema":[{"AttributeName":"a","KeyType":"HASH"}],
    "AttributeDefinitions":[{"AttributeName":"a","AttributeType":"S"}],
    "BillingMode":"PAY_PER_REQUEST",
    "GlobalSecondaryIndexes":[{"IndexName":"idx","Projection":{"ProjectionType":"ALL"},
        "KeySchema":[{"AttributeName":"a","KeyType":"HASH"}]}]}"#;

#[test]
fn what_was_changed_at_once_is_still_shown_changing() {
    let with = table(MAKE);
    let mut without = (*with).clone();
    without.indexes.clear();
    for (before, after, status) in
        [(&*with, &without, IndexStatus::Deleting), (&without, &*with, IndexStatus::Creating)]
    {
        let (shown, _) = crate::tables::pending_changes::table_for_response(before, after);
        let statuses: Vec<_> = shown.indexes.iter().map(|one| (one.name(), one.status)).collect();
        assert_eq!(statuses, [("idx", status)]);
        assert_eq!(shown.status, TableStatus::Updating);
    }
}

#[test]
fn a_table_reports_its_restore_progress() {
    let mut table = TableRecord::clone(&table(MAKE));
    table.status = TableStatus::Creating;
    let source = RestoreSource {
        owner: None,
        table: table.id,
        table_name: "source".to_owned(),
        table_arn: "arn".to_owned(),
        backup_arn: None,
        backup: None,
        at_ms: 1,
        later: DeferredSettings::default(),
        is_scratch: false,
        job: None,
        test: None,
        complete_ms: None,
    };
    let restored = Restored { items: 3, bytes: 25, bytes_total: 100 };
    table.restore = Some(Restore {
        source,
        pending: table.partitions.clone(),
        progress: BTreeMap::from([(table.partitions[0], restored)]),
        failures: BTreeMap::new(),
        done_ms: None,
        failed_voters: Default::default(),
        is_bulk: true,
    });
    let size = TableSize { at_ms: table.created_ms + 10_000, ..TableSize::default() };
    let context = RequestContext {
        region: "eu-test-1".to_owned(),
        endpoint: "localhost:8000".to_owned(),
        require_s3_permissions: true,
    };
    let shown = String::from_utf8(crate::tables::describe::encode_response(
        "Table", &context, &table, size,
    ));
    let expected =
        r#""RestoreProgress":{"ItemCount":3,"SecondsLeft":30,"SizeBytes":25,"TotalSizeBytes":100}"#;
    assert!(shown.as_ref().is_ok_and(|shown| shown.contains(expected)), "{shown:?}");
}
