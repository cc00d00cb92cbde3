//! Tables with named keys: what each key reads of a node's files, and what a node does without one.

use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{
    change, eventually, put, strong_get, write_with_retries,
};
use crate::cluster_tests::security::encryption::{files, holds, plain_bytes};
use meridian_api::backend::Backend;
use meridian_api::{RequestContext, handle};
use meridian_archive::MasterKey;
use meridian_base::NodeId;
use meridian_model::{AttributeValue, Item};
use meridian_node::Node;
use meridian_node::StartError;
use meridian_partition::Action;
use meridian_runtime as rt;
use meridian_storage::{Cipher, DataKey, EngineKind};
use meridian_wire::{ApiError, Operation};
use std::path::Path;

const SECRET: &str = "Zq8-value-of-the-named-table";
const OTHER: &str = "Xw3-VALUE-OF-ANOTHER-TABLE";

fn key(name: &str) -> MasterKey {
    MasterKey::derived("test", name)
}

fn configure(region: &mut Region, names: &[&str]) {
    region.master_key = Some(key("master"));
    region.named_keys = names.iter().map(|name| ((*name).to_owned(), key(name))).collect();
}

/// Starts the stopped nodes with these keys.
async fn start(region: &mut Region, names: &[&str]) {
    configure(region, names);
    for id in 1..=3 {
        if !region.nodes.contains_key(&id) {
            region.start_node(id).await;
        }
    }
    region.is_ready().await;
}

async fn request(node: &Node, operation: Operation, members: &str) -> Result<String, ApiError> {
    let context = RequestContext {
        region: "region-1".into(),
        endpoint: String::new(),
        require_s3_permissions: true,
    };
    let target = operation.target();
    let body = format!(r#"{{"TableName":"named"{members}}}"#);
    let response = handle(node, &context, None, &target, body.as_bytes(), None).await?;
    Ok(String::from_utf8(response).unwrap())
}

async fn ask(node: &Node, operation: Operation, members: &str, is_done: impl Fn() -> bool) {
    change(async || request(node, operation, members).await, is_done).await;
}

fn specification(name: &str) -> String {
    format!(r#","SSESpecification":{{"SSEType":"KMS","KMSMasterKeyId":"alias/{name}"}}"#)
}

/// Makes the table `named` with the key `a`, a global index, a stream and an item.
async fn make(node: &Node) {
    let members = r#","BillingMode":"PAY_PER_REQUEST","KeySchema":[{"AttributeName":"pk","KeyType":"HASH"}],
        "AttributeDefinitions":[{"AttributeName":"pk","AttributeType":"S"}],
        "StreamSpecification":{"StreamEnabled":true,"StreamViewType":"NEW_IMAGE"},
        "GlobalSecondaryIndexes":[{"IndexName":"index","Projection":{"ProjectionType":"ALL"},
            "KeySchema":[{"AttributeName":"pk","KeyType":"HASH"}]}]"#;
    ask(node, Operation::CreateTable, &(specification("a") + members), || {
        node.table("named").is_some()
    })
    .await;
    eventually("it serves", async || node.table("named").is_some_and(|t| t.serves())).await;
    write(node).await;
}

async fn write(node: &Node) {
    let text = |text: &str| AttributeValue::S(text.to_owned());
    // A put that changes nothing leaves no value in the log.
    let other = ("w".to_owned(), text(&rt::random().to_string()));
    let item = Item::from([("pk".to_owned(), text("k")), ("v".to_owned(), text(SECRET)), other]);
    write_with_retries(node, "named", "k", &Action::Put(item.into())).await;
}

/// The numbers of the data keys that a node has chosen for groups.
fn chosen(node: &Node) -> Vec<u32> {
    node.context
        .options
        .cipher
        .as_ref()
        .unwrap()
        .choice()
        .unwrap()
        .groups
        .values()
        .copied()
        .collect()
}

/// Waits until a node has nothing that a named key encrypts.
async fn is_without(region: &Region, id: u64, name: &str) {
    let node = region.node(id);
    let number = cipher_of(&region.data(id), name).number();
    eventually("the key is not chosen", async || !chosen(node).contains(&number)).await;
    node.context.log.write_durably(Vec::new()).await.unwrap();
    eventually("everything is re-encrypted", async || plain_bytes(node) == 0).await;
}

async fn stop_without(region: &mut Region, name: &str) {
    for id in 1..=3 {
        is_without(region, id, name).await;
    }
    region.stop_nodes().await;
}

/// What somebody has who holds a node's directory and one key.
fn cipher_of(dir: &Path, name: &str) -> Cipher {
    let file = std::fs::read(dir.join("keys")).unwrap();
    let opened: Vec<_> =
        file.windows(81).filter_map(|one| key(name).unwrap("", one).ok()).collect();
    let [one] = opened.as_slice() else { panic!("{name} opens {opened:?}") };
    Cipher::new(&DataKey { number: one.number(), secret: *one.secret() }, &[], rt::fill_random)
}

/// Whether a key reads a text in the log, and in the table files. It goes by the documented formats alone, and so
/// finds what is no longer alive too.
fn reads(dir: &Path, name: &str, text: &str) -> [bool; 2] {
    let cipher = cipher_of(dir, name);
    let has = |stored: &[u8], bound: &[&[u8]]| {
        let mut content = stored.to_vec();
        cipher.decrypt(&mut content, &bound.concat()).is_ok()
            && content.windows(text.len()).any(|part| part == text.as_bytes())
    };
    let mut found = [false; 2];
    for file in files(&dir.join("log")).values() {
        let mut at = 40;
        while let Some(head) = file.get(at..at + 44).filter(|head| head[43] != 0) {
            let len = u32::from_be_bytes(head[8..12].try_into().unwrap()) as usize;
            let place = u32::try_from(at).unwrap().to_be_bytes();
            found[0] |= has(
                &file[at + 44..][..len],
                &[b"log", &head[43..], &file[12..20], &place, &head[16..40]],
            );
            at += 45 + len;
        }
    }
    for file in files(&dir.join("engine")).values().filter(|file| file.starts_with(b"MERITABL")) {
        let mut at = 32;
        // A block ends with its kind and a checksum that holds.
        for end in (32..file.len() - 4).filter(|end| file[*end] == 2) {
            let Some(stored) = file.get(at..end) else { continue };
            let place = [&file[12..20], &(at as u64).to_be_bytes()].concat();
            let sum = crc32fast::hash(&[&place, stored, &[2]].concat());
            if file[end + 1..].starts_with(&sum.to_be_bytes()) {
                found[1] |= has(stored, &[b"tabl", &place]);
                at = end + 5;
            }
        }
    }
    found
}

/// Node 2 does not start, names these keys, and changes nothing.
async fn is_refused(region: &mut Region, keys: &[&str]) {
    let before = files(&region.data(2));
    let refused = region.try_start_node(2).await.unwrap_err();
    assert!(matches!(refused, StartError::Keys(_)), "{refused}");
    let is_named = |name: &&str| refused.to_string().contains(&key(name).id().to_string());
    assert!(keys.iter().all(is_named), "{refused}");
    assert!(files(&region.data(2)) == before, "something was changed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_its_named_key_reads_a_table_from_its_creation_to_its_deletion() {
    let mut region = Region::start(EngineKind::Lsm).await;
    region.stop_nodes().await;
    start(&mut region, &["a", "b"]).await;
    let dir = region.data(2);
    make(region.node(1)).await;
    put(region.node(1), "k", OTHER).await;
    region.is_whole().await;
    region.stop_nodes().await;
    assert_eq!(reads(&dir, "master", OTHER), [true; 2]);
    assert_eq!(reads(&dir, "master", SECRET), [false; 2]);
    assert_eq!(reads(&dir, "a", SECRET), [true; 2]);
    assert_eq!(reads(&dir, "a", OTHER), [false; 2]);

    configure(&mut region, &["b"]);
    is_refused(&mut region, &["a"]).await;
    region.named_keys.insert("a".to_owned(), key("wrong"));
    is_refused(&mut region, &["a", "wrong"]).await;

    start(&mut region, &["a", "b"]).await;
    ask(region.node(1), Operation::UpdateTable, &specification("b"), || false).await;
    stop_without(&mut region, "a").await;
    assert_eq!([reads(&dir, "master", SECRET), reads(&dir, "a", SECRET)], [[false; 2]; 2]);
    // Only the engine needs it now.
    configure(&mut region, &["a"]);
    is_refused(&mut region, &["b"]).await;

    start(&mut region, &["b"]).await;
    assert_eq!(strong_get(region.node(2), "named", "k").await.as_deref(), Some(SECRET));
    let node = region.node(1);
    write(node).await;
    ask(node, Operation::DeleteTable, "", || node.table("named").is_none()).await;
    stop_without(&mut region, "b").await;
    assert_eq!([reads(&dir, "master", SECRET), reads(&dir, "b", SECRET)], [[false; 2]; 2]);
    start(&mut region, &[]).await;
    assert_eq!(strong_get(region.node(2), "t", "k").await.as_deref(), Some(OTHER));
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_the_key_takes_no_replica_and_keeps_what_it_has_as_it_is() {
    let mut region = Region::start(EngineKind::Lsm).await;
    // Node 3 has no key at all.
    region.stop_node(1).await;
    region.stop_node(2).await;
    start(&mut region, &["a", "b"]).await;
    make(region.node(1)).await;
    assert_eq!(strong_get(region.node(3), "named", "k").await.as_deref(), Some(SECRET));
    let table = region.node(1).table("named").unwrap();
    assert!(table.partitions.iter().all(|id| !region.node(3).context.hosting.has_replica(*id)));
    region.stop_node(3).await;
    let dir = region.data(3);
    assert!(!holds(&dir, SECRET));

    // With the key it gets the table, by snapshots.
    region.release(1).await;
    region.release(2).await;
    start(&mut region, &["a"]).await;
    region.is_whole().await;
    ask(region.node(1), Operation::UpdateTable, &specification("b"), || false).await;
    // While they purge their logs, a write may reach the third node by a snapshot and not be in its log.
    for id in [1, 2] {
        is_without(&region, id, "a").await;
    }
    region.is_whole().await;
    for _ in 0..2 {
        start(&mut region, &["a"]).await;
        write(region.node(1)).await;
        region.is_whole().await;
        region.stop_node(3).await;
        assert_eq!(
            [reads(&dir, "master", SECRET), reads(&dir, "a", SECRET)],
            [[false; 2], [true; 2]]
        );
    }
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_is_refused_while_a_node_lacks_it_and_not_enabled_while_one_may() {
    let mut region = Region::start(EngineKind::Lsm).await;
    region.require_named_keys = true;
    region.stop_nodes().await;
    start(&mut region, &["a"]).await;
    make(region.node(1)).await;
    region.stop_node(1).await;
    start(&mut region, &["a", "b"]).await;
    eventually("a report arrives", async || region.node(1).node_without_key("b").is_some()).await;
    let refused = request(region.node(1), Operation::UpdateTable, &specification("b")).await;
    assert!(refused.unwrap_err().message().unwrap().contains("lacks the key 'b'"));

    // The restarted nodes never hear from node 3.
    region.stop_nodes().await;
    for id in [1, 2] {
        region.start_node(id).await;
    }
    region.is_ready().await;
    ask(region.node(1), Operation::UpdateTable, &specification("b"), || false).await;
    let shows = async |node: &Node, status: &str| {
        let described = request(node, Operation::DescribeTable, "").await;
        described.is_ok_and(|it| it.contains(&format!(r#""SSEType":"KMS","Status":"{status}""#)))
    };
    let node = region.node(1);
    eventually("node 2 reports", async || node.context.performance.named_keys(NodeId(2)).is_some())
        .await;
    eventually("the key is not confirmed", async || shows(node, "UPDATING").await).await;
    start(&mut region, &["a", "b"]).await;
    eventually("the key is confirmed", async || shows(region.node(1), "ENABLED").await).await;
    region.stop().await;
}
