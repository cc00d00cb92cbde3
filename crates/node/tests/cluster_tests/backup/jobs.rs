//! Exports and imports of a whole region, over leaders that stop.

use crate::cluster_tests::backup::archive::latest_clock_ms;
use crate::cluster_tests::harness::faulty_store::{Fault, FaultyStore};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{
    Cluster, answered, definition, delete, eventually, put, set_recovery, strong_get,
};
use flate2::read::GzDecoder;
use meridian_api::backend::{Backend, ChangeError};
use meridian_backup::archive::ArchiveOptions;
use meridian_backup::buckets::{BucketStorage, Buckets};
use meridian_backup::jobs::RUNNING_MAX;
use meridian_base::GroupId;
use meridian_control::region::{
    BucketLocation, Command, ExportFormat, ExportOutcome, ExportRecord, ExportRequest, ExportScope,
    Failure, ImportCommand, ImportCompression, ImportCounts, ImportFormat, ImportRecord,
    ImportRequest, JobId, Refusal,
};
use meridian_control::table::TableStatus;
use meridian_control::time::iso_label;
use meridian_node::Node;
use meridian_runtime as rt;
use meridian_storage::EngineKind;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

type Content = BTreeMap<String, String>;

fn place(prefix: &str) -> BucketLocation {
    BucketLocation { bucket: "bucket".to_owned(), owner: None, prefix: Some(prefix.to_owned()) }
}

pub(crate) fn export_of(scope: ExportScope, prefix: &str) -> ExportRequest {
    ExportRequest {
        token: None,
        to: place(prefix),
        sse_algorithm: None,
        sse_key: None,
        scope,
        format: ExportFormat::DynamoDbJson,
        filter: None,
    }
}

pub(crate) fn import_of(table: &str, prefix: &str) -> ImportRequest {
    ImportRequest {
        token: None,
        from: place(prefix),
        format: ImportFormat::DynamoDbJson,
        compression: ImportCompression::Gzip,
        table_name: table.to_owned(),
        definition: Box::new(definition()),
        parameters: "{}".to_owned(),
    }
}

/// Begins an export of the table `t`. Asked again it is found by its token.
pub(crate) async fn begin_export(node: &Node, request: ExportRequest) -> JobId {
    let table = node.table("t").unwrap();
    let request = ExportRequest { token: Some(rt::random().to_string()), ..request };
    let mut asked = 0;
    let begun = answered(async || {
        asked += 1;
        Backend::begin_export(node, &table, request.clone()).await
    })
    .await;
    assert!(begun.ended.is_none() || asked > 1, "{begun:?}");
    begun.id
}

/// Begins an import. Asked again it is found by its token, but not once its table is there.
pub(crate) async fn begin_import(node: &Node, request: ImportRequest) -> JobId {
    let request = ImportRequest { token: Some(rt::random().to_string()), ..request };
    answered(async || {
        let begun = Backend::begin_import(node, request.clone()).await.map(|import| import.id);
        begun.or_else(|why| {
            let imports = node.imports(Some(&request.table_name), None, 100);
            let known = imports.into_iter().find(|one| one.request.token == request.token);
            known.map(|import| import.id).ok_or(why)
        })
    })
    .await
}

pub(crate) async fn exported(node: &Node, id: JobId) -> ExportRecord {
    eventually("the export has ended", async || {
        node.export(id).is_some_and(|export| export.ended.is_some())
    })
    .await;
    node.export(id).unwrap()
}

pub(crate) async fn imported(node: &Node, id: JobId) -> ImportRecord {
    eventually("the import has ended", async || {
        node.import(id).is_some_and(|import| import.ended.is_some())
    })
    .await;
    node.import(id).unwrap()
}

async fn object(region: &Region, name: &str) -> Vec<u8> {
    let store = region.buckets.open_for_reading("bucket").unwrap();
    store.get(&Path::from(name)).await.unwrap().bytes().await.unwrap().to_vec()
}

/// The lines of an export's data files, in the order of its manifest.
pub(crate) async fn lines(region: &Region, export: &ExportRecord) -> Vec<Value> {
    let layout = meridian_api::import_export::exports::layout(export);
    let listed = String::from_utf8(object(region, &layout.files_key()).await).unwrap();
    let mut lines = Vec::new();
    for entry in listed.lines() {
        let entry: Value = serde_json::from_str(entry).unwrap();
        let file = object(region, entry["dataFileS3Key"].as_str().unwrap()).await;
        let mut text = String::new();
        GzDecoder::new(file.as_slice()).read_to_string(&mut text).unwrap();
        let found: Vec<Value> = text.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
        assert_eq!(entry["itemCount"], found.len());
        lines.extend(found);
    }
    lines
}

/// The old and new image of each key in a filtered incremental export.
async fn filtered_changes(region: &Region, scope: ExportScope, filter: Value) -> Value {
    let request =
        ExportRequest { filter: Some(filter.to_string()), ..export_of(scope, "filtered") };
    let ended = exported(region.node(1), begin_export(region.node(1), request).await).await;
    let lines = lines(region, &ended).await;
    let key = |line: &Value| line["Keys"]["pk"]["S"].as_str().unwrap().to_owned();
    lines.iter().map(|line| (key(line), json!([line["OldImage"], line["NewImage"]]))).collect()
}

async fn content(node: &Node, table: &str, keys: impl Iterator<Item = &String>) -> Content {
    let mut content = Content::new();
    for name in keys {
        if let Some(value) = strong_get(node, table, name).await {
            content.insert(name.clone(), value);
        }
    }
    content
}

async fn recover(node: &Node) {
    set_recovery(node, Some(1)).await;
    eventually("the archive has begun", async || {
        let table = node.table("t").unwrap();
        node.archive.restorable_window(&table).await.unwrap().is_some()
    })
    .await;
}

/// Who leads the region group.
fn leader(region: &Region) -> u64 {
    let leads = |node: &Node| {
        node.context.hosting.group(GroupId::Region).and_then(|g| g.leader_term()).is_some()
    };
    region.nodes.iter().find(|(_, node)| leads(node)).map_or(1, |(id, _)| *id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_is_imported_into_an_equal_table_over_leaders() {
    let mut region = Region::start(EngineKind::Lsm).await;
    let mut expected = Content::new();
    for n in 0..200 {
        put(region.node(1), &format!("k{n}"), &n.to_string()).await;
        expected.insert(format!("k{n}"), n.to_string());
    }
    recover(region.node(1)).await;
    for n in 0..20 {
        put(region.node(1), &format!("k{n}"), "changed").await;
        expected.insert(format!("k{n}"), "changed".to_owned());
    }
    delete(region.node(1), "k50").await;
    expected.remove("k50");
    let full = export_of(ExportScope::Full { at_ms: None }, "full");
    let await_clocks = async |ms: u64| {
        let has_passed = async || region.nodes.values().all(|node| node.now_ms() > ms);
        eventually("every clock has passed that time", has_passed).await;
    };
    await_clocks(latest_clock_ms(&region)).await;
    let export = begin_export(region.node(2), full).await;
    await_clocks(export.at_ms).await;
    // What comes later is not in it.
    put(region.node(1), "later", "x").await;
    let stopped = leader(&region);
    let other = if stopped == 1 { 2 } else { 1 };
    region.stop_node(stopped).await;
    let ended = exported(region.node(other), export).await;
    let Some((_, ExportOutcome::Completed { items, billed_bytes, .. })) = ended.ended else {
        panic!("{ended:?}");
    };
    assert_eq!(items, expected.len() as u64);
    assert!(billed_bytes > 0);
    region.start_node(stopped).await;
    region.is_ready().await;
    let shown: Content = lines(&region, &ended)
        .await
        .iter()
        .map(|line| {
            let text = |name: &str| line["Item"][name]["S"].as_str().unwrap().to_owned();
            (text("pk"), text("v"))
        })
        .collect();
    assert_eq!(shown, expected);

    let data = format!("full/AWSDynamoDB/{export}/data/");
    let import = begin_import(region.node(3), import_of("copy", &data)).await;
    let stopped = leader(&region);
    let other = if stopped == 1 { 2 } else { 1 };
    region.stop_node(stopped).await;
    let ended = imported(region.node(other), import).await;
    assert_eq!(ended.ended.as_ref().unwrap().1, None, "{ended:?}");
    let counts = ended.counts.unwrap();
    assert_eq!((counts.imported, counts.processed, counts.errors), (items, items, 0));
    let copy = region.node(other).table("copy").unwrap();
    assert_eq!((copy.status, copy.id), (TableStatus::Active, ended.table));
    let mut keys: Vec<String> = expected.keys().cloned().collect();
    keys.extend(["k50".to_owned(), "later".to_owned()]);
    assert_eq!(content(region.node(other), "copy", keys.iter()).await, expected);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incremental_export_shows_what_was_written_in_between() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    for key in ["same", "changed", "deleted", "twice"] {
        put(node, key, "before").await;
    }
    recover(node).await;
    put(node, "twice", "still before").await;
    // A moment in which nothing is written, on whichever clock.
    tokio::time::sleep(Duration::from_millis(400)).await;
    let from_ms = node.now_ms();
    tokio::time::sleep(Duration::from_millis(400)).await;
    put(node, "changed", "in between").await;
    put(node, "twice", "once").await;
    put(node, "twice", "and again").await;
    put(node, "new", "in between").await;
    put(node, "short-lived", "x").await;
    delete(node, "short-lived").await;
    delete(node, "deleted").await;
    tokio::time::sleep(Duration::from_millis(400)).await;
    let to_ms = node.now_ms();
    tokio::time::sleep(Duration::from_millis(400)).await;
    put(node, "same", "after").await;
    put(node, "changed", "after").await;
    for old_images in [true, false] {
        let scope = ExportScope::Incremental { from_ms, to_ms: Some(to_ms), old_images };
        let export = begin_export(node, export_of(scope, "inc")).await;
        let ended = exported(node, export).await;
        let outcome = &ended.ended.as_ref().unwrap().1;
        let completed = ExportOutcome::Completed {
            items: 4,
            billed_bytes: 10_000_000,
            last_ms: Some(to_ms),
            complete_ms: None,
        };
        assert_eq!(*outcome, completed, "{ended:?}");
        let mut found = BTreeMap::new();
        for line in lines(&region, &ended).await {
            let written = line["Metadata"]["WriteTimestampMicros"]["N"].as_str().unwrap();
            let written_ms = written.parse::<u64>().unwrap() / 1000;
            assert!((from_ms..to_ms).contains(&written_ms), "{line}");
            let image = |name: &str| line[name]["v"]["S"].as_str().map(str::to_owned);
            let key = line["Keys"]["pk"]["S"].as_str().unwrap().to_owned();
            assert_eq!(line["Keys"].as_object().unwrap().len(), 1);
            found.insert(key, (image("OldImage"), image("NewImage")));
        }
        let old = |value: &str| Some(value.to_owned()).filter(|_| old_images);
        let new = |value: &str| Some(value.to_owned());
        let expected = BTreeMap::from([
            ("changed".to_owned(), (old("before"), new("in between"))),
            ("deleted".to_owned(), (old("before"), None)),
            ("new".to_owned(), (None, new("in between"))),
            ("twice".to_owned(), (old("still before"), new("and again"))),
        ]);
        assert_eq!(found, expected);

        // `changed` had the value "before" too, but only a deleted item is tested by its old image.
        let filter = json!({
            "FilterExpression": "v IN (:a, :b)",
            "ProjectionExpression": "v",
            "ExpressionAttributeValues": {":a": {"S": "before"}, ":b": {"S": "and again"}},
        });
        let image = |value: Option<String>| value.map(|value| json!({"v": {"S": value}}));
        let expected = json!({
            "deleted": [image(old("before")), null],
            "twice": [image(old("still before")), image(new("and again"))],
        });
        assert_eq!(filtered_changes(&region, scope, filter).await, expected);
        let filter = json!({
            "KeyConditionExpression": "pk = :k",
            "ExpressionAttributeValues": {":k": {"S": "new"}},
        });
        let expected = json!({"new": [null, {"pk": {"S": "new"}, "v": {"S": "in between"}}]});
        assert_eq!(filtered_changes(&region, scope, filter).await, expected);
    }
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_cannot_be_imported_is_reported() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    let store = region.buckets.open_for_writing("bucket").unwrap();
    let good = "{\"Item\":{\"pk\":{\"S\":\"a\"},\"v\":{\"S\":\"1\"}}}\n";
    let bad = "{\"Item\":{\"v\":{\"S\":\"no key\"}}}\n";
    let rows = format!("{good}{bad}not json\n{good}");
    store.put(&Path::from("in/1.json"), rows.into_bytes().into()).await.unwrap();
    // The second item of a key replaces nothing.
    let rows = format!("{}{}", good.replace("\"a\"", "\"b\""), good.replace("\"1\"", "\"2\""));
    store.put(&Path::from("in/2.json"), rows.into_bytes().into()).await.unwrap();
    let request =
        ImportRequest { compression: ImportCompression::None, ..import_of("partly", "in/") };
    let import = begin_import(node, request).await;
    let ended = imported(node, import).await;
    let failure = ended.ended.clone().unwrap().1.unwrap();
    assert_eq!(failure.code, "ItemValidationError");
    let counts = ended.counts.unwrap();
    assert_eq!((counts.processed, counts.imported, counts.errors), (5, 3, 2));
    let expected = Content::from(["a", "b"].map(|key| (key.to_owned(), "1".to_owned())));
    assert_eq!(content(node, "partly", expected.keys()).await, expected);
    let report = format!("AWSDynamoDB/import-errors/{import}.jsonl");
    let report = String::from_utf8(object(&region, &report).await).unwrap();
    let report: Vec<Value> = report.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
    let mut at: Vec<u64> =
        report.iter().map(|one| one["itemS3Pointer"]["itemIndex"].as_u64().unwrap()).collect();
    at.sort_unstable();
    assert_eq!(at, [1, 2], "{report:?}");
    assert_eq!(report[0]["itemS3Pointer"]["key"], "in/1.json");

    // The name is taken, and what is taken between the request and the work is told later.
    let taken = answered(async || {
        let answer = Backend::begin_import(&**node, import_of("partly", "in/")).await;
        if let Err(ChangeError::Backend(why)) = answer { Err(why) } else { Ok(answer) }
    })
    .await;
    assert!(matches!(taken, Err(ChangeError::Region(Refusal::TableExists { .. }))), "{taken:?}");
    let missing = ImportRequest {
        from: BucketLocation { bucket: "no-such".to_owned(), owner: None, prefix: None },
        ..import_of("never", "in/")
    };
    let import = begin_import(node, missing).await;
    let ended = imported(node, import).await;
    assert_eq!(ended.ended.unwrap().1.unwrap().code, "S3NoSuchBucket");
    assert!(node.table("never").is_none());
    let foreign = BucketLocation { owner: Some("123456789012".to_owned()), ..place("in/") };
    let request = ImportRequest { from: foreign, ..import_of("never", "in/") };
    let import = begin_import(node, request).await;
    let ended = imported(node, import).await;
    assert_eq!(ended.ended.unwrap().1.unwrap().code, "S3AccessDenied");
    assert_eq!(ended.counts.unwrap_or_default(), ImportCounts::default());
    region.stop().await;
}

/// What goes on from there with incremental exports would otherwise ask for a time that no archive has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_from_before_the_archive_began_shows_the_time_it_has() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    put(node, "a", "1").await;
    set_recovery(node, Some(1)).await;
    let full = export_of(ExportScope::Full { at_ms: None }, "early");
    let export = begin_export(node, full).await;
    let ended = exported(node, export).await;
    let table = node.table("t").unwrap();
    let archived = node.archive.restorable_window(&table).await.unwrap().unwrap();
    let last_ms = meridian_api::import_export::exports::exported_until_ms(&ended);
    assert!(last_ms >= archived.earliest_ms, "{last_ms} {archived:?} {ended:?}");
    let layout = meridian_api::import_export::exports::layout(&ended);
    let summary: Value =
        serde_json::from_slice(&object(&region, &layout.summary_key()).await).unwrap();
    assert_eq!(summary["exportTime"], format!("{}Z", iso_label(last_ms)));
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_of_a_table_that_goes_is_completed_or_fails() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    put(node, "a", "1").await;
    recover(node).await;
    let full = export_of(ExportScope::Full { at_ms: None }, "gone");
    let export = begin_export(node, full).await;
    set_recovery(node, None).await;
    let ended = exported(node, export).await.ended.unwrap().1;
    match ended {
        ExportOutcome::Completed { items, .. } => assert_eq!(items, 1),
        ExportOutcome::Failed(failure) => {
            assert_eq!(failure.code, "PointInTimeRecoveryUnavailable");
        }
    }
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_finds_a_failed_import_ends_it_as_failed() {
    let silent = FaultyStore::new();
    silent.set(Fault::Hangs);
    let named = BTreeMap::from([("bucket".to_owned(), BucketStorage::Store(Arc::new(silent)))]);
    let buckets = Buckets::new(named, None);
    let cluster = Cluster::start_with(1, |options| options.buckets = buckets.clone()).await;
    let node = cluster.node(1);
    let tell = async |command| {
        let command = Command::Import(command);
        answered(async || node.context.control.region(&command).await).await.unwrap();
    };
    // As many as run at a time, and one that begins when they have ended.
    let first_ms = node.now_ms();
    let mut ids: Vec<JobId> =
        (first_ms..).take(RUNNING_MAX + 1).map(|at_ms| JobId { at_ms, random: 0 }).collect();
    for id in &ids {
        // Told again it is found.
        let token = Some(id.to_string());
        let request = ImportRequest { token, ..import_of(&format!("t{}", id.at_ms), "in/") };
        tell(ImportCommand::Begin { id: *id, request }).await;
    }
    let last = ids.pop().unwrap();
    // What the leader before it has said.
    let failure = Failure { code: "code".to_owned(), message: "why".to_owned() };
    let counts = ImportCounts::default();
    let known = Some(failure.clone());
    tell(ImportCommand::Filled { id: last, counts, failure: known.clone() }).await;
    // What somebody says who led before is not heard.
    let term =
        node.context.hosting.group(GroupId::Region).and_then(|group| group.leader_term()).unwrap();
    let late = ImportCommand::End { id: ids[0], at_ms: first_ms, failure: known };
    let late = Command::Import(late);
    let told = tokio::time::timeout(
        Duration::from_secs(1),
        node.archive.commit_job_command(term - 1, &late),
    )
    .await;
    assert!(told.is_err());
    for id in &ids {
        tell(ImportCommand::End { id: *id, at_ms: first_ms, failure: None }).await;
    }
    assert_eq!(imported(node, ids[0]).await.ended.unwrap().1, None);
    assert_eq!(imported(node, last).await.ended.unwrap().1, Some(failure));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_of_any_letters_is_the_folder_of_an_export_and_of_its_import() {
    let folder = tempfile::tempdir().unwrap();
    let archive = ArchiveOptions::new(
        Arc::new(object_store::memory::InMemory::new()),
        meridian_archive::MasterKey::new([7; 32]),
    );
    let cluster = Cluster::start_with(1, |options| {
        options.buckets = Buckets::new(BTreeMap::new(), Some(folder.path().to_owned()));
        options.archive = Some(archive.clone());
    })
    .await;
    cluster.make_table().await;
    let node = cluster.node(1);
    put(node, "a", "1").await;
    recover(node).await;
    let prefix = "données/~ #1 [100%] {x}";
    let full = export_of(ExportScope::Full { at_ms: None }, prefix);
    let export = begin_export(node, full).await;
    let ended = exported(node, export).await;
    assert!(matches!(ended.ended, Some((_, ExportOutcome::Completed { items: 1, .. }))));
    let written = folder.path().join("bucket").join(prefix).join("AWSDynamoDB");
    let read = |name: String| std::fs::read(written.join(export.to_string()).join(name)).unwrap();
    for manifest in ["manifest-summary", "manifest-files"] {
        let sum = meridian_interchange::checksum(&read(format!("{manifest}.json")));
        for extension in ["md5", "checksum"] {
            assert_eq!(read(format!("{manifest}.{extension}")), sum.as_bytes());
        }
    }

    let data = format!("{prefix}/AWSDynamoDB/{export}/data/");
    let import = begin_import(node, import_of("copy", &data)).await;
    let ended = imported(node, import).await;
    assert_eq!((ended.ended.unwrap().1, ended.counts.unwrap().imported), (None, 1));
    cluster.stop().await;
}
