//! Transactions on a region of three nodes: atomicity, and what a coordinator leaves behind. The cluster
//! simulation checks them under load and faults.

use crate::cluster_tests::backup::archive::{latest_ms, restore};
use crate::cluster_tests::harness::hung_disk::HungDisk;
use crate::cluster_tests::harness::region::{FREE_MIN, Region};
use crate::cluster_tests::harness::testing::{Cluster, answered, eventually, set_recovery};
use meridian_api::backend::Backend;
use meridian_api::transactions::transact::{
    CancelReason, TransactGetOutcome, TransactToken, TransactWrite, TransactWriteOutcome,
};
use meridian_base::{PartitionId, Position};
use meridian_expression::{Condition, ExpressionKind, Placeholders, Update};
use meridian_model::{AttributeValue, Item, Key, Number};
use meridian_node::Node;
use meridian_partition::transact::{
    Participant, Transact, TransactId, TransactRef, TransactResponse,
};
use meridian_partition::{Action, ChangeRecord, ReadLimits, Returns, Write, read_changes};
use meridian_replica::options::DataDir;
use meridian_replica::partitions::barrier::Urgency;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_storage::EngineKind;
use meridian_transactions::transact_at;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const ACCOUNTS: u64 = 12;
const EACH: u64 = 100;

fn key(n: u64) -> Key {
    Key { partition: AttributeValue::S(format!("account-{n}")), sort: None }
}

fn number(value: u64) -> AttributeValue {
    AttributeValue::N(Number::from(value))
}

fn placeholders(value: u64) -> Placeholders {
    let values = BTreeMap::from([(":x".to_owned(), number(value))]);
    Placeholders::new(None, Some(values)).unwrap()
}

fn act(node: &Node, n: u64, action: Action, condition: Option<&str>) -> TransactWrite {
    let condition = condition.map(|text| {
        Condition::parse(ExpressionKind::Condition, text, &mut placeholders(1)).unwrap()
    });
    let returns = Returns::default();
    let write = Write { key: key(n), action, condition, returns };
    TransactWrite { table: node.table("t").unwrap(), write }
}

fn set(node: &Node, n: u64, balance: u64) -> TransactWrite {
    let mut item = Item::from([("balance".to_owned(), number(balance))]);
    item.insert("pk".to_owned(), key(n).partition);
    act(node, n, Action::Put(item.into()), None)
}

fn change(node: &Node, n: u64, expression: &str, condition: Option<&str>) -> TransactWrite {
    let update = Update::parse(expression, &mut placeholders(1)).unwrap();
    act(node, n, Action::Update(update), condition)
}

fn transfer(node: &Node, from: u64, to: u64) -> Vec<TransactWrite> {
    vec![
        change(node, from, "SET balance = balance - :x", Some("balance >= :x")),
        change(node, to, "SET balance = balance + :x", None),
    ]
}

async fn fill(node: &Node) {
    for n in 0..ACCOUNTS {
        eventually("an account is made", async || {
            let made = node.transact_write(vec![set(node, n, EACH)], None, None).await;
            matches!(made, Ok(TransactWriteOutcome::Done(_)))
        })
        .await;
    }
}

/// All balances of one moment; none when there was no such moment.
async fn balances(node: &Node) -> Option<Vec<u64>> {
    balances_in(node, "t").await
}

async fn balances_in(node: &Node, table: &str) -> Option<Vec<u64>> {
    let table = node.table(table)?;
    let reads = (0..ACCOUNTS).map(|n| (Arc::clone(&table), key(n))).collect();
    let Ok(TransactGetOutcome::Items(items)) = node.transact_get(reads, None).await else {
        return None;
    };
    let of = |item: &Item| match item.get("balance") {
        Some(AttributeValue::N(number)) => number.floor_u64().unwrap(),
        other => panic!("no balance: {other:?}"),
    };
    Some(items.into_iter().map(|found| of(&found.item.unwrap().into_item().unwrap())).collect())
}

/// All balances of one moment, as soon as there is one.
async fn balances_now(node: &Node, table: &str) -> Vec<u64> {
    answered(async || balances_in(node, table).await.ok_or("there was no such moment")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_is_done_whole_once_or_not_at_all() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    fill(node).await;
    let all = |condition| {
        let mut writes: Vec<TransactWrite> = (0..5).map(|n| set(node, n, 7)).collect();
        writes.push(act(node, 5, Action::Check, Some(condition)));
        writes
    };
    let refused = node.transact_write(all("attribute_not_exists(balance)"), None, None).await;
    let Ok(TransactWriteOutcome::Cancelled(reasons)) = refused else { panic!("{refused:?}") };
    let mut wanted = vec![None; 5];
    wanted.push(Some(CancelReason::ConditionFailed(None)));
    assert_eq!(reasons, wanted);
    // What it held may be let go a little later.
    assert_eq!(balances_now(node, "t").await, vec![EACH; 12]);

    let token = |fingerprint| Some(TransactToken { token: "once".to_owned(), fingerprint });
    let first = node.transact_write(transfer(node, 0, 1), token(1), None).await;
    assert!(matches!(first, Ok(TransactWriteOutcome::Done(_))), "{first:?}");
    for other in [1, 2, 3] {
        use TransactWriteOutcome::{AlreadyApplied, InProgress};
        eventually("it is known to be done", async || {
            let again =
                region.node(other).transact_write(transfer(node, 0, 1), token(1), None).await;
            // That it ended may be noted a little later.
            assert!(matches!(again, Ok(AlreadyApplied | InProgress)), "{again:?}");
            again == Ok(AlreadyApplied)
        })
        .await;
    }
    let other = node.transact_write(transfer(node, 3, 4), token(2), None).await;
    assert_eq!(other, Ok(TransactWriteOutcome::ParameterMismatch));
    let now = balances_now(node, "t").await;
    assert_eq!(now[..5], [EACH - 1, EACH + 1, EACH, EACH, EACH]);
    region.stop().await;
}

/// Times at which some partition had written its part of a transfer and another had not.
fn amid_transfers(region: &Region) -> Vec<u64> {
    let mut logs: BTreeMap<PartitionId, Vec<ChangeRecord>> = BTreeMap::new();
    for hosted in region.nodes.values().flat_map(|node| node.context.hosting.partitions()) {
        let limits = ReadLimits { records: 100_000, bytes: 1 << 28 };
        let engine = hosted.engine.as_ref();
        let partition = hosted.spec.partition;
        let log = read_changes(engine, partition, Position(0), limits).unwrap().records;
        let known = logs.entry(partition).or_default();
        if known.len() < log.len() {
            *known = log;
        }
    }
    // When the first and the last part of each transfer was written.
    let mut written: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    for record in logs.values().flatten() {
        let Some(transacted_ms) = record.transacted_ms else { continue };
        let range = written.entry(transacted_ms).or_insert((u64::MAX, 0));
        *range = (range.0.min(record.commit_ms), range.1.max(record.commit_ms));
    }
    written.into_values().filter(|(first, last)| first < last).map(|(first, _)| first).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_moment_amid_transfers_comes_back_whole() {
    let store = Arc::new(object_store::memory::InMemory::new());
    // Longer than the test takes: it reads the change logs.
    let readback_interval = Duration::from_secs(600);
    let region = Region::start_with(EngineKind::Memory, store, readback_interval).await;
    let node = region.node(1);
    fill(node).await;
    set_recovery(node, Some(1)).await;
    eventually("the archive has begun", async || latest_ms(node).await > 0).await;
    let ends = Arc::new(AtomicBool::new(false));
    let done = Arc::new(AtomicU64::new(0));
    let client = |number: u64| {
        let node = Arc::clone(region.node(1));
        let ends = Arc::clone(&ends);
        let done = Arc::clone(&done);
        tokio::spawn(async move {
            let mut step = number;
            while !ends.load(Ordering::Relaxed) {
                step += 7;
                let from = step % ACCOUNTS;
                let to = (step * 5 + 1) % ACCOUNTS;
                let transfer = transfer(&node, from, to);
                if from != to
                    && let Ok(TransactWriteOutcome::Done(_)) =
                        node.transact_write(transfer, None, None).await
                {
                    done.fetch_add(1, Ordering::Relaxed);
                }
            }
        })
    };
    let clients: Vec<_> = (0..4).map(client).collect();
    eventually("there are transfers", async || done.load(Ordering::Relaxed) > 300).await;
    ends.store(true, Ordering::Relaxed);
    for client in clients {
        client.await.unwrap();
    }
    let ended_ms = node.now_ms();
    eventually("the transfers are archived", async || latest_ms(node).await > ended_ms).await;
    let amid = amid_transfers(&region);
    assert!(amid.len() > 10, "transfers came one by one: {amid:?}");
    let mut all = Vec::new();
    for at_ms in amid.iter().copied().step_by(amid.len() / 4).take(4) {
        let name = format!("amid-{at_ms}");
        restore(node, &name, at_ms).await;
        all.push(balances_now(node, &name).await);
    }
    for balances in &all {
        assert_eq!(balances.iter().sum::<u64>(), ACCOUNTS * EACH, "{all:?}");
    }
    assert!(all.windows(2).all(|two| two[0] != two[1]), "not amid transfers: {all:?}");
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_coordinator_leaves_behind_is_finished_even_on_full_disks() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    fill(node).await;
    let table = node.table("t").unwrap();
    let place_of = |n| {
        let encoded = key(n).encode().into_bytes();
        let partition = node.context.catalog().partition_at(table.id, &encoded).unwrap().id;
        Participant { table: table.id, partition }
    };
    let home = place_of(0);
    let elsewhere = (1..ACCOUNTS).find(|n| place_of(*n) != home).unwrap();
    let send = async |place: Participant, step: Transact| {
        transact_at(&node.context, place, step).await.unwrap()
    };
    let set_short_of_disk = async |is_short: bool| {
        (1..=3).for_each(|id| region.set_free(id, if is_short { 0 } else { 100 * FREE_MIN }));
        let all = async || {
            region.nodes.values().all(|node| node.context.disk_space.refuses_writes() == is_short)
        };
        eventually("every node has checked its disk", all).await;
    };
    for (id, commits) in [(1u128, true), (2, false)] {
        let began_ms = node.context.options.clock.now_ms();
        let head = TransactRef { id: TransactId(id), home, began_ms };
        for n in [0, elsewhere] {
            let write = set(node, n, 5).write;
            let held = send(place_of(n), Transact::Prepare(head, vec![write])).await;
            assert!(matches!(held, TransactResponse::Prepared(..)), "{held:?}");
        }
        let plain = node.write(&table, set(node, 0, 9).write, None).await;
        assert_eq!(plain, Ok(meridian_partition::WriteOutcome::Conflict));
        if commits {
            let places = vec![home, place_of(elsewhere)];
            let committed = send(home, Transact::Commit(head, None, places, began_ms)).await;
            assert!(matches!(committed, TransactResponse::Committed(_)), "{committed:?}");
        }
        set_short_of_disk(true).await;
        // Nobody resolves it; the coordinator is gone.
        let wanted = if commits { [5, 5] } else { [6, 6] };
        eventually("it is finished", async || {
            let now = balances(node).await;
            now.is_some_and(|now| [now[0], now[usize::try_from(elsewhere).unwrap()]] == wanted)
        })
        .await;
        set_short_of_disk(false).await;
        for n in [0, elsewhere] {
            let done = node.transact_write(vec![set(node, n, 6)], None, None).await;
            assert!(matches!(done, Ok(TransactWriteOutcome::Done(_))), "{done:?}");
        }
    }
    set_short_of_disk(true).await;
    answered(async || transact_at(&node.context, home, Transact::Close).await).await;
    region.stop().await;
}

/// One node with a disk, and the only partition of its table.
pub(super) async fn single_partition(dir: &Path) -> (Cluster, Arc<HostedPartition>) {
    let cluster = Cluster::start_with(1, |options| {
        options.options.data = DataDir::Path(dir.join("node"));
        options.options.partitions = 1;
    });
    let cluster = cluster.await;
    cluster.make_table().await;
    cluster.put(1, "k", "v").await;
    let hosted = cluster.node(1).context.hosting.partitions().remove(0);
    (cluster, hosted)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_sees_no_decision_before_it_is_committed() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, hosted) = single_partition(dir.path()).await;
    let home = Participant { table: hosted.spec.table, partition: hosted.spec.partition };
    let head = TransactRef { id: TransactId(1), home, began_ms: cluster.node(1).now_ms() };
    let disk = HungDisk::of(cluster.node(1));
    let observe = async {
        let listed =
            tokio::time::timeout(Duration::from_secs(1), hosted.abandoned_transactions(u64::MAX))
                .await;
        assert!(!matches!(&listed, Ok(Ok(left)) if !left.unfinished.is_empty()), "{listed:?}");
        drop(disk);
    };
    let commit = hosted.transact(Transact::Commit(head, None, vec![home], head.began_ms));
    let (committed, ()) = tokio::join!(biased; commit, observe);
    assert!(matches!(committed, Ok(TransactResponse::Committed(_))), "{committed:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_result_is_confirmed_only_in_the_term_that_computed_it() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, hosted) = single_partition(dir.path()).await;
    let term = hosted.group.leader_term().unwrap();
    for urgency in [Urgency::Immediate, Urgency::Batched] {
        answered(async || hosted.barrier.pass_in_term(term, urgency).await).await;
        assert!(hosted.barrier.pass_in_term(term - 1, urgency).await.is_err());
    }
    cluster.stop().await;
}
