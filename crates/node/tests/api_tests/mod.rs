//! Whole operations over nodes in memory: the transcripts, and what they cannot show because it needs a state
//! that passes, is random, or differs by region.

mod authorization;
mod backups;
mod damaged;
mod golden;
mod index_reads;
mod jobs;
mod legacy;
mod memory;
mod partiql;
mod probes;
mod streams;
mod tables;

use crate::cluster_tests::harness::testing::suspend_planner;
use crate::cluster_tests::harness::testing::{Cluster, TIMEOUT, eventually};
use meridian_api::{RequestContext, handle};
use meridian_archive::MasterKey;
use meridian_backup::archive::ArchiveOptions;
use meridian_backup::buckets::Buckets;
use meridian_base::Clock;
use meridian_control::region::{IndexRecord, TableSettings};
use meridian_control::table::{IndexStatus, ReplicaStatus, TableStatus};
use meridian_node::Node;
use meridian_runtime as rt;
use meridian_wire::{ApiError, Operation};
use object_store::ObjectStore;
use object_store::memory::InMemory;
use serde_json::Value;
use std::sync::Arc;

/// The regions of these clusters.
pub(super) const REGIONS: [&str; 3] = ["eu-test-1", "us-test-1", "ap-test-1"];

/// The initial time of these nodes' clocks, in ms since the Unix epoch. It is long before midnight,
/// so that daily counters do not reset during a test.
const BEGIN_MS: u64 = 1_770_000_000_123;

struct SinceBegin(rt::Instant);

impl Clock for SinceBegin {
    fn now_ms(&self) -> u64 {
        BEGIN_MS + u64::try_from(self.0.elapsed().as_millis()).unwrap()
    }
}

/// A cluster with one node in each of its regions. Before each request it is waited for that no table changes.
struct Served {
    cluster: Cluster,
}

impl Served {
    /// Its regions share an archive in memory.
    async fn start(regions: u64) -> Served {
        Served::start_with(regions, Some(Arc::new(InMemory::new()))).await
    }

    async fn start_with(regions: u64, store: Option<Arc<dyn ObjectStore>>) -> Served {
        Served::start_with_keys(regions, store, &[]).await
    }

    /// All nodes have named keys of these names.
    async fn start_with_keys(
        regions: u64,
        store: Option<Arc<dyn ObjectStore>>,
        names: &[&str],
    ) -> Served {
        let clock = Arc::new(SinceBegin(rt::now()));
        let cluster = Cluster::start_with(regions, |options| {
            options.options.clock = Arc::clone(&clock) as Arc<dyn Clock>;
            let number = usize::try_from(options.options.node.0).unwrap() - 1;
            options.options.region = REGIONS[number].to_owned();
            options.options.partitions = 4;
            options.named_keys = names
                .iter()
                .map(|name| ((*name).to_owned(), MasterKey::derived("", name)))
                .collect();
            options.archive =
                store.clone().map(|store| ArchiveOptions::new(store, MasterKey::new([7; 32])));
            options.buckets = Buckets::in_memory();
            // None is ever late, however busy the machine is.
            options.options.index_read_wait = TIMEOUT;
        });
        Served { cluster: cluster.await }
    }

    /// The node of the region that is asked where none is named.
    fn node(&self) -> &Arc<Node> {
        self.cluster.node(1)
    }

    /// Lets no change of a table settle that begins from now on.
    async fn hold(&self) {
        self.settled().await;
        self.cluster.nodes.iter().for_each(|node| suspend_planner(node, true));
    }

    fn is_held(&self) -> bool {
        self.cluster.nodes.iter().any(|node| node.context.tasks.is_suspended("planner"))
    }

    /// Ends that.
    fn go_on(&self) {
        self.cluster.nodes.iter().for_each(|node| suspend_planner(node, false));
    }

    async fn settled(&self) {
        if !self.is_held() {
            let nodes = &self.cluster.nodes;
            eventually("every table is settled", async || {
                // A region that has not applied the last global change would appear settled.
                let states: Vec<_> =
                    nodes.iter().map(|one| one.context.control.global_state()).collect();
                states.windows(2).all(|pair| pair[0].tables() == pair[1].tables())
                    && nodes.iter().all(|one| is_settled(one))
            })
            .await;
        }
    }
}

/// Whether no table of a region changes, and each is what it is in all regions.
fn is_settled(node: &Node) -> bool {
    let region = node.context.control.region_state();
    let global = node.context.control.global_state();
    let catalog = node.context.catalog();
    region.tables().values().all(|table| {
        let is_active = |index: &IndexRecord| index.status == IndexStatus::Active;
        let replicas = table.global.iter().flat_map(|global| global.replicas.values());
        let everywhere = global.tables().get(&table.name).filter(|_| table.global.is_some());
        // Requests see the catalog, which follows the state.
        catalog.table(&table.name).is_some_and(|shown| **shown == **table)
            && table.status == TableStatus::Active
            && table.indexes.len() == table.definition.global_indexes.len()
            && table.indexes.iter().all(is_active)
            && replicas.into_iter().all(|status| *status == ReplicaStatus::Active)
            && everywhere.is_none_or(|all| {
                TableSettings::between(&table.definition, &all.definition).is_empty()
            })
    })
}

/// Asks a region, by its place among [`REGIONS`].
async fn ask_in(
    served: &Served,
    region: usize,
    operation: Operation,
    body: &str,
) -> Result<String, ApiError> {
    served.settled().await;
    let context = context(region);
    let node = served.cluster.node(region + 1);
    let answer =
        handle(&**node, &context, None, &operation.target(), body.as_bytes(), None).await?;
    Ok(String::from_utf8(answer).expect("answers are JSON"))
}

pub(crate) fn context(region: usize) -> RequestContext {
    RequestContext {
        region: REGIONS[region].to_owned(),
        endpoint: "localhost:8000".to_owned(),
        require_s3_permissions: true,
    }
}

/// Asks the first region.
async fn ask(served: &Served, operation: Operation, body: &str) -> Result<String, ApiError> {
    ask_in(served, 0, operation, body).await
}

async fn told(served: &Served, operation: Operation, body: &str) -> Value {
    let answer = ask(served, operation, body).await;
    serde_json::from_str(&answer.expect("it is answered")).unwrap_or(Value::Null)
}

/// Turns recovery of a table on in a region, and waits until a time of it can be restored.
async fn recover(served: &Served, region: usize, name: &str) {
    let body = format!(
        r#"{{"TableName":"{name}","PointInTimeRecoverySpecification":{{"PointInTimeRecoveryEnabled":true}}}}"#
    );
    let on = ask_in(served, region, Operation::UpdateContinuousBackups, &body).await;
    on.expect("there is an archive");
    let body = format!(r#"{{"TableName":"{name}"}}"#);
    eventually("a time can be restored", async || {
        let shown = ask_in(served, region, Operation::DescribeContinuousBackups, &body).await;
        shown.is_ok_and(|shown| shown.contains("LatestRestorableDateTime"))
    })
    .await;
}

/// Backs a table up in a region; gives the ARN of the backup when it is there.
async fn back_up(served: &Served, region: usize, name: &str) -> String {
    let body = format!(r#"{{"TableName":"{name}","BackupName":"backup"}}"#);
    let made = ask_in(served, region, Operation::CreateBackup, &body).await;
    let made: Value = serde_json::from_str(&made.expect("there is an archive")).unwrap();
    let arn = made["BackupDetails"]["BackupArn"].as_str().expect("it has one").to_owned();
    let body = format!(r#"{{"BackupArn":"{arn}"}}"#);
    eventually("the backup is available", async || {
        let shown = ask_in(served, region, Operation::DescribeBackup, &body).await;
        shown.is_ok_and(|shown| shown.contains("AVAILABLE"))
    })
    .await;
    arn
}

/// Makes a table with a string partition key `a`.
async fn make_table(served: &Served, name: &str) {
    let body = format!(
        r#"{{"TableName":"{name}","BillingMode":"PAY_PER_REQUEST",
            "KeySchema":[{{"AttributeName":"a","KeyType":"HASH"}}],
            "AttributeDefinitions":[{{"AttributeName":"a","AttributeType":"S"}}]}}"#
    );
    ask(served, Operation::CreateTable, &body).await.expect("the table is made");
}
