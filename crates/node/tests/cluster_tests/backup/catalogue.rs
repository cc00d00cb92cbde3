//! Archives read from the object store alone: by another cluster, by a comparison, with all settings.

use crate::cluster_tests::backup::archive::{Content, content, latest_clock_ms, latest_ms};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{
    answered, change, delete, eventually, make_table, put, set_recovery, write_with_retries,
};
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError, ArchivedSource, RestoreKind};
use meridian_api::backend::Backend;
use meridian_archive::MasterKey;
use meridian_backup::archive::ArchiveOptions;
use meridian_backup::catalog::expiry::{expire_histories, has_grace_period_ended};
use meridian_control::region::{LocalChange, SYSTEM_BACKUP_KEPT_MS, Setting, TableSettings};
use meridian_control::table::{StreamView, TableStatus};
use meridian_model::{AttributeValue, Item};
use meridian_node::Node;
use meridian_partition::Action;
use meridian_storage::EngineKind;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) fn from(source: &str) -> ArchivedSource {
    ArchivedSource {
        source: source.to_owned(),
        is_backup: false,
        cluster: None,
        region: None,
        vault: None,
    }
}

pub(crate) async fn restored(
    node: &Node,
    from: ArchivedSource,
    to: &str,
    at_ms: Option<u64>,
    kind: RestoreKind,
) -> Value {
    let to = to.to_owned();
    let call = AdminCall::Restore { from, to: to.clone(), at_ms, kind };
    let begun = answered(async || match node.call(call.clone()).await {
        // It was made, and the answer lost: this is what it said.
        Err(_) if node.table(&to).is_some() => {
            let source = node.table("t");
            let partitions = source.map(|source| {
                source.partitions.iter().map(|partition| partition.0).collect::<Vec<_>>()
            });
            Ok(json!({"partitions": partitions, "at_ms": at_ms}))
        }
        answer => answer,
    })
    .await;
    eventually("the table is restored", async || {
        node.table(&to).is_some_and(|table| table.status == TableStatus::Active)
    })
    .await;
    begun
}

/// A table of 20 items whose archive holds all of them; gives what it holds, and when it did.
pub(crate) async fn archived(region: &Region) -> (Content, u64) {
    let node = region.node(1);
    let mut now = Content::new();
    set_recovery(node, Some(9)).await;
    eventually("the archive has begun", async || latest_ms(node).await > 0).await;
    for n in 0..20 {
        put(node, &format!("k{n}"), "one").await;
        now.insert(format!("k{n}"), "one".to_owned());
    }
    let at_ms = latest_clock_ms(region);
    eventually("it is archived", async || latest_ms(node).await > at_ms).await;
    (now, at_ms)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_is_gone_comes_back_from_its_archive() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    let stream = Setting::Set(StreamView::NewImage);
    let ttl = Setting::Set("expires".to_owned());
    let settings = TableSettings { stream, ttl, ..TableSettings::default() };
    let is_set = || node.table("t").unwrap().definition.stream.is_some();
    change(async || node.update_table("t", settings.clone()).await, is_set).await;
    let tags = BTreeMap::from([("team".to_owned(), "a".to_owned())]);
    answered(async || node.change_local_settings("t", LocalChange::Tag(tags.clone())).await).await;
    let (now, at_ms) = archived(&region).await;
    let id = node.table("t").unwrap().id.0;
    let archive = region.archive.clone();
    region.stop().await;

    let other = Region::found(EngineKind::Memory, 8, archive).await;
    let node = other.node(2);
    let listed = node.call(AdminCall::Archived).await.unwrap();
    let rows = listed["archived"].as_array().unwrap();
    assert_eq!(rows.len(), 1, "{listed}");
    let cluster = rows[0]["cluster"].as_str();
    let owner = rows[0]["region"].as_str();
    assert_eq!((rows[0]["name"].as_str(), rows[0]["number"].as_u64()), (Some("t"), Some(id)));
    assert!(rows[0]["latest_ms"].as_u64().unwrap() > at_ms);
    let source = |name: &str| ArchivedSource {
        source: name.to_owned(),
        is_backup: false,
        cluster: cluster.map(str::to_owned),
        region: owner.map(str::to_owned),
        vault: None,
    };
    let unknown = AdminCall::Restore {
        from: from("t"),
        to: "here".to_owned(),
        at_ms: None,
        kind: RestoreKind::AllSettings,
    };
    assert!(matches!(node.call(unknown).await, Err(AdminError::NotFound(_))), "another's archive");
    restored(node, source("t"), "again", None, RestoreKind::AllSettings).await;
    assert_eq!(content(node, "again", &now).await, now);
    let table = node.table("again").unwrap();
    assert_eq!(table.definition.stream, Some(StreamView::NewImage));
    assert_eq!(table.definition.ttl.as_deref(), Some("expires"));
    assert_eq!((&table.own.tags, table.own.recovery.map(|on| on.days)), (&tags, Some(9)));
    restored(node, source(&id.to_string()), "bare", Some(at_ms), RestoreKind::DefaultSettings)
        .await;
    let table = node.table("bare").unwrap();
    assert_eq!(content(node, "bare", &now).await, now);
    assert_eq!((table.definition.stream, table.own.is_default()), (None, true));
    let late = AdminCall::Restore {
        from: source("t"),
        to: "later".to_owned(),
        at_ms: Some(u64::MAX / 2),
        kind: RestoreKind::AllSettings,
    };
    let Err(AdminError::TimeNotArchived(why)) = node.call(late).await else {
        panic!("it was restored")
    };
    assert!(why.starts_with("`at`: "), "{why}");
    other.stop().await;
}

pub(crate) async fn compared(node: &Node, begun: &Value, table: &str) -> (u64, u64, u64) {
    let mut items = 0;
    let mut since = 0;
    let mut wrong = 0;
    for partition in begun["partitions"].as_array().unwrap() {
        let call = AdminCall::Compare {
            from: from("t"),
            restored: table.to_owned(),
            partition: partition.as_u64().unwrap(),
            at_ms: begun["at_ms"].as_u64().unwrap(),
        };
        let found = answered(async || node.call(call.clone()).await).await;
        items += found["items"].as_u64().unwrap();
        since += found["written_since"].as_u64().unwrap();
        wrong += found["wrong"].as_u64().unwrap();
        assert!(found["live"].is_u64(), "{found}");
        assert_eq!(found["named"].as_array().unwrap().len() as u64, found["wrong"], "{found}");
    }
    (items, since, wrong)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_comparison_finds_what_is_not_as_it_was() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    let (_, at_ms) = archived(&region).await;
    put(node, "k0", "two").await;
    put(node, "new", "two").await;
    delete(node, "k1").await;
    // There and gone again: nothing of it is left to see.
    put(node, "passing", "two").await;
    delete(node, "passing").await;
    let begun =
        restored(region.node(2), from("t"), "copy.verify", Some(at_ms), RestoreKind::Scratch).await;
    assert_eq!(compared(region.node(3), &begun, "copy.verify").await, (20, 3, 0));
    // Behind its back: one other, one more, one less.
    let changed = [("k5", true), ("more", true), ("k6", false)];
    for (name, is_put) in changed {
        let item = Item::from([("pk".to_owned(), AttributeValue::S(name.to_owned()))]);
        let action = if is_put { Action::Put(item.into()) } else { Action::Delete };
        write_with_retries(node, "copy.verify", name, &action).await;
    }
    // Each of them differs from the archive and, unwritten there since, from the live table.
    assert_eq!(compared(node, &begun, "copy.verify").await, (20, 6, 6));
    let drop_copy = AdminCall::TableDrop { table: "copy.verify".to_owned() };
    let is_gone = || node.table("copy.verify").is_none();
    change(async || node.call(drop_copy.clone()).await, is_gone).await;
    eventually("the copy is gone", async || is_gone()).await;
    let other = AdminCall::TableDrop { table: "t".to_owned() };
    assert!(matches!(node.call(other).await, Err(AdminError::Refused(_))), "it was not restored");
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_table_takes_the_name_of_its_source() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    let (before, at_ms) = archived(&region).await;
    for n in 0..20 {
        put(node, &format!("k{n}"), "nonsense").await;
    }
    restored(node, from("t"), "good", Some(at_ms), RestoreKind::DefaultSettings).await;
    let swap = AdminCall::TableSwap { first: "t".to_owned(), second: "good".to_owned() };
    let good = node.table("good").unwrap().id;
    let ask = async || {
        let answer = node.call(swap.clone()).await;
        if answer.is_err() {
            // It may be made yet, and a second one would undo it.
            tokio::time::sleep(Duration::from_secs(5)).await;
        }
        answer
    };
    change(ask, || node.table("t").is_some_and(|table| table.id == good)).await;
    for reader in region.nodes.values() {
        eventually("every node has heard", async || content(reader, "t", &before).await == before)
            .await;
    }
    put(node, "k0", "after").await;
    assert_eq!(content(region.node(2), "t", &before).await["k0"], "after");
    assert_eq!(content(region.node(2), "good", &before).await["k0"], "nonsense");
    // An earlier time belongs to the table that had the name then.
    restored(node, from("t"), "earlier", Some(at_ms), RestoreKind::DefaultSettings).await;
    assert_eq!(content(node, "earlier", &before).await, before);
    // The history stays with the table.
    let old = node.table("good").unwrap();
    assert!(
        node.archive.restorable_window(&old).await.unwrap().is_some_and(|t| t.earliest_ms < at_ms)
    );
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_master_key_opens_everything_once_the_data_keys_are_wrapped_again() {
    let region = Region::start(EngineKind::Memory).await;
    let (now, _) = archived(&region).await;
    let node = region.node(1);
    let own = node.archive.own_archive().unwrap();
    let mut archive = region.archive.clone();
    region.stop().await;

    let old = std::mem::replace(&mut archive.key, MasterKey::new([8; 32]));
    let blind = Region::found(EngineKind::Memory, 9, archive.clone()).await;
    let listed = blind.node(1).call(AdminCall::Archived).await.unwrap();
    let why = listed["archived"][0]["error"].as_str().unwrap();
    assert!(why.contains("needs the master key"), "{why}");
    let cluster = Some(own.cluster.clone());
    let name = Some(own.region.clone());
    let rewrap = AdminCall::Rewrap { cluster: cluster.clone(), region: name.clone(), vault: None };
    let failed = blind.node(1).call(rewrap.clone()).await.unwrap();
    // The lists of the nodes have a data key too, once a partition was idle.
    assert!((1..=2).contains(&failed["failed"].as_array().unwrap().len()), "{failed}");
    assert_eq!(failed["wrapped_again"].as_u64(), Some(0));
    blind.stop().await;

    let both = ArchiveOptions {
        key: MasterKey::new([8; 32]).with_previous_keys(vec![old]),
        ..archive.clone()
    };
    let seeing = Region::found(EngineKind::Memory, 10, both).await;
    for is_first in [true, false] {
        let check = seeing.node(1).archive.check_keys().await;
        let [store] = check.stores.as_slice() else { panic!("{check:?}") };
        assert!(store.errors.is_empty(), "{store:?}");
        assert_eq!(store.needed.iter().any(|it| it.cluster == own.cluster), is_first, "{store:?}");
        let done = seeing.node(1).call(rewrap.clone()).await.unwrap();
        // Leaders that follow each other may have made one each.
        let data_keys = done["data_keys"].as_u64().unwrap();
        assert!(data_keys >= 1, "{done}");
        let wrapped_again = if is_first { data_keys } else { 0 };
        assert_eq!(done["wrapped_again"].as_u64(), Some(wrapped_again), "{done}");
    }
    seeing.stop().await;

    let new = Region::found(EngineKind::Memory, 11, archive).await;
    let source = ArchivedSource {
        source: "t".to_owned(),
        is_backup: false,
        cluster,
        region: name,
        vault: None,
    };
    restored(new.node(1), source, "again", None, RestoreKind::AllSettings).await;
    assert_eq!(content(new.node(1), "again", &now).await, now);
    new.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_table_comes_back_as_of_any_archived_moment() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    let (before, at_ms) = archived(&region).await;
    for n in 0..20 {
        put(node, &format!("k{n}"), "nonsense").await;
    }
    let number = node.table("t").unwrap().id.0.to_string();
    let is_gone = || node.table("t").is_none();
    change(async || node.delete_table("t").await, is_gone).await;
    eventually("the table is gone", async || is_gone()).await;
    restored(node, from("t"), "by-name", Some(at_ms), RestoreKind::AllSettings).await;
    assert_eq!(content(node, "by-name", &before).await, before);
    // Once another table has the name, the deleted one is found by the time, or by its number.
    make_table(node).await;
    restored(node, from("t"), "by-time", Some(at_ms), RestoreKind::AllSettings).await;
    assert_eq!(content(node, "by-time", &before).await, before);
    restored(node, from(&number), "by-number", Some(at_ms), RestoreKind::AllSettings).await;
    assert_eq!(content(node, "by-number", &before).await, before);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abandoned_history_is_kept_as_long_as_that_of_a_deleted_table() {
    let region = Region::start(EngineKind::Memory).await;
    let (_, at_ms) = archived(&region).await;
    let lost = region.node(1).archive.own_archive().unwrap();
    let options = region.archive.clone();
    region.stop().await;

    let other = Region::found(EngineKind::Memory, 8, options).await;
    let archive = &other.node(1).archive;
    // However old a history is, the period begins with the first pass.
    let late_ms = at_ms + 2 * SYSTEM_BACKUP_KEPT_MS;
    assert!(!has_grace_period_ended(archive, late_ms).await.unwrap());
    assert!(!has_grace_period_ended(archive, at_ms + SYSTEM_BACKUP_KEPT_MS / 2).await.unwrap());
    assert!(has_grace_period_ended(archive, late_ms).await.unwrap());
    let is_listed = async || !archive.list_inventory(&lost).await.unwrap().is_empty();
    expire_histories(archive, &lost, at_ms + SYSTEM_BACKUP_KEPT_MS - 60_000).await.unwrap();
    assert!(is_listed().await);
    eventually("the history has expired", async || {
        expire_histories(archive, &lost, late_ms).await.unwrap();
        !is_listed().await
    })
    .await;
    other.stop().await;
}
