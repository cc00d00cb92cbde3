//! The partitions that new, restored and imported tables start with.

use super::archive::{Content, content, latest_ms, restore};
use super::jobs::{begin_export, begin_import, export_of, exported, import_of, imported};
use crate::cluster_tests::harness::testing::{
    Cluster, change, definition, eventually, put, set_recovery,
};
use meridian_api::backend::Backend;
use meridian_archive::MasterKey;
use meridian_backup::archive::ArchiveOptions;
use meridian_backup::buckets::Buckets;
use meridian_base::hex;
use meridian_control::region::ExportScope;
use meridian_control::table::{TableDefinition, Throughput};
use meridian_runtime as rt;
use std::sync::Arc;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tables_start_with_enough_partitions_for_their_data_and_throughput() {
    let archive = ArchiveOptions::new(
        Arc::new(object_store::memory::InMemory::new()),
        MasterKey::new([7; 32]),
    );
    let cluster = Cluster::start_with(1, |options| {
        options.archive = Some(archive.clone());
        options.buckets = Buckets::in_memory();
        options.options.splits.bytes = 1 << 20;
    })
    .await;
    cluster.make_table().await;
    let node = cluster.node(1);
    let mut now = Content::new();
    for n in 0..100 {
        let mut bytes = vec![0; 15_000];
        rt::fill_random(&mut bytes);
        now.insert(format!("k{n}"), hex::encode(&bytes));
        put(node, &format!("k{n}"), &now[&format!("k{n}")]).await;
    }
    set_recovery(node, Some(1)).await;
    eventually("it is archived", async || latest_ms(node).await > 0).await;
    let partitions = |name: &str| node.table(name).unwrap().partitions.len();

    restore(node, "restored", latest_ms(node).await).await;
    assert!((4..=8).contains(&partitions("restored")), "{}", partitions("restored"));
    assert_eq!(content(node, "restored", &now).await, now);

    let export = begin_export(node, export_of(ExportScope::Full { at_ms: None }, "out")).await;
    exported(node, export).await;
    let data = format!("out/AWSDynamoDB/{export}/data/");
    imported(node, begin_import(node, import_of("imported", &data)).await).await;
    assert!((6..=12).contains(&partitions("imported")), "{}", partitions("imported"));
    assert_eq!(content(node, "imported", &now).await, now);

    let warm = Some(Throughput { read_units: 12_000, write_units: 5_000 });
    let create = async || {
        node.create_table("warm", TableDefinition { warm, ..definition() }, Vec::new()).await
    };
    change(create, || node.table("warm").is_some()).await;
    assert_eq!(partitions("warm"), 5);
    cluster.stop().await;
}
