//! What a stream and a trigger see of a rewind.

use super::{between, enable_recovery, moment, rewind, start, write};
use crate::cluster_tests::delivery::create;
use crate::cluster_tests::harness::handler::Handlers;
use crate::cluster_tests::harness::testing::{answered, eventually};
use crate::cluster_tests::tables::streams::turn_on;
use meridian_api::backend::Backend;
use meridian_api::streams::StreamRead;
use meridian_base::Position;
use serde_json::{Value, json};

/// The records without their ids and times, by key.
fn comparable(records: &[Value]) -> Vec<Value> {
    let mut records = records.to_vec();
    for record in &mut records {
        record["eventID"].take();
        record["dynamodb"]["SequenceNumber"].take();
        record["dynamodb"]["ApproximateCreationDateTime"].take();
    }
    records.sort_by_key(|it| it["dynamodb"]["Keys"].to_string());
    records
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_and_a_trigger_see_the_same_as_if_a_client_had_undone_the_changes() {
    let handlers = Handlers::default();
    let cluster =
        start(1, |it| (it.options.partitions, it.destinations) = (1, handlers.destinations()))
            .await;
    let node = cluster.node(1);
    enable_recovery(node).await;
    write(node, "a=1 b=1").await;
    turn_on(node).await;
    create(node, json!({"from_trim_horizon": true})).await.unwrap();
    write(node, "a=bad b= c=bad").await;
    write(node, "a=1 b=1 c=").await;
    let to_ms = moment(node).await;
    write(node, "a=bad b= c=bad").await;
    rewind(node, &between(to_ms, moment(node).await)).await;

    eventually("the trigger has all records", async || handlers.main.records().len() >= 12).await;
    let records = handlers.main.records();
    let rewound = comparable(&records[9..]);
    assert_eq!(rewound, comparable(&records[3..6]));
    assert_eq!(
        Vec::from_iter(rewound.iter().map(|it| &it["eventName"])),
        ["MODIFY", "INSERT", "REMOVE"]
    );

    let table = node.table("t").unwrap();
    let read = async |after, limit| {
        answered(async || {
            node.stream_page(&table, table.partitions[0], StreamRead { after, limit }).await
        })
        .await
    };
    let changes = read(read(Position(0), 0).await.kept_after, 100).await.changes;
    let images = Vec::from_iter(changes.into_iter().map(|it| (it.old, it.new)));
    assert!(
        images.len() == 12 && images[3..6].iter().all(|it| images[9..].contains(it)),
        "{images:?}"
    );
    cluster.stop().await;
}
