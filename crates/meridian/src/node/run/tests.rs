//! A node and its listeners, over sockets: what it serves, what it keeps, what it refuses.

use super::*;
use crate::cli::{Cli, Command};
use crate::dev;
use clap::Parser;
use meridian_admin::client::AdminClient;
use meridian_client::http::Endpoint;
use meridian_client::tls::Trust;
use meridian_storage::{RealDisk, StorageError};
use serde_json::{Value, json};
use std::path::Path;

pub(super) const TIME: Duration = Duration::from_secs(60);

pub(super) fn config(words: &str) -> NodeConfig {
    let words = std::iter::once("meridian").chain(words.split(' '));
    match Cli::try_parse_from(words).unwrap().command {
        Command::Dev(args) => dev::config(&args).unwrap(),
        other => panic!("not dev: {other:?}"),
    }
}

/// Waits until the last task of a stopped node has dropped its files, as the end of a process does
/// at once. The engine is closed some time after the log.
async fn let_go(data: &Path) {
    let deadline = tokio::time::Instant::now() + TIME;
    for part in ["log", "engine"] {
        while let Err(StorageError::Locked { .. }) = RealDisk::open(&data.join(part)) {
            assert!(tokio::time::Instant::now() < deadline, "the {part} is not let go");
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    }
}

async fn start(words: &str) -> RunningNode {
    let running = RunningNode::start(config(words), Kind::Dev).await.unwrap();
    tokio::time::timeout(TIME, running.ready()).await.expect("not ready in time");
    running
}

impl RunningNode {
    pub(super) async fn start(config: NodeConfig, kind: Kind) -> anyhow::Result<Self> {
        meridian_client::open_files::raise_limit();
        let admin = Arc::new(AdminPort::open(&config, None).await?);
        RunningNode::launch(config, kind, &admin).await
    }

    async fn ask(&self, operation: &str, body: Value) -> (u16, Value) {
        let request = http::Request::post("/")
            .header("x-amz-target", format!("DynamoDB_20120810.{operation}"))
            .header("host", "test")
            .body(http_body_util::Full::new(body.to_string().into()))
            .unwrap();
        let endpoint = Endpoint::new(self.clients.local().to_string());
        let answer = endpoint.call(request, TIME).await.unwrap();
        (answer.status().as_u16(), serde_json::from_slice(answer.body()).unwrap())
    }

    async fn make_table(&self) {
        let table = json!({
            "TableName": "notes",
            "BillingMode": "PAY_PER_REQUEST",
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        });
        assert_eq!(self.ask("CreateTable", table).await.0, 200);
        let deadline = tokio::time::Instant::now() + TIME;
        loop {
            let (_, described) = self.ask("DescribeTable", json!({"TableName": "notes"})).await;
            if described["Table"]["TableStatus"] == "ACTIVE" {
                return;
            }
            assert!(tokio::time::Instant::now() < deadline, "{described}");
        }
    }

    async fn put(&self, id: &str) {
        let item = json!({"TableName": "notes", "Item": {"id": {"S": id}, "n": {"N": "1"}}});
        assert_eq!(self.ask("PutItem", item).await, (200, json!({})));
    }

    async fn get(&self, id: &str) -> Value {
        let key = json!({"TableName": "notes", "Key": {"id": {"S": id}}, "ConsistentRead": true});
        let (status, answer) = self.ask("GetItem", key).await;
        assert_eq!(status, 200, "{answer}");
        answer["Item"].clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_serves_the_api_and_its_operators() {
    let running = start("dev --listen 127.0.0.1:0 --in-memory").await;
    running.make_table().await;
    running.put("one").await;
    assert_eq!(running.get("one").await, json!({"id": {"S": "one"}, "n": {"N": "1"}}));
    let (status, error) = running.ask("Nothing", json!({})).await;
    let expected = json!({"__type": "com.amazon.coral.service#UnknownOperationException"});
    assert_eq!((status, error), (400, expected));
    let admin = AdminClient::new(&running.admin.local().to_string(), None, TIME);
    let status = admin.get("/admin/status").await.unwrap();
    let partitions = status["partitions"].as_array().unwrap();
    assert_eq!(partitions.len(), 4);
    assert!(partitions.iter().all(|p| p["table"] == "notes"), "{status}");
    let refused = admin.post("/admin/node/start", &json!({"node": 1})).await;
    assert!(refused.is_err(), "a node starts no other");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_node_keeps_its_port_open_for_the_lease_of_a_router() {
    let running = start("dev --listen 127.0.0.1:0 --in-memory").await;
    let probe = http::Request::get("/health/ready").header("x-meridian-lease-ms", "700");
    let probe = probe.body(http_body_util::Full::default()).unwrap();
    let address = running.clients.local();
    let begin = tokio::time::Instant::now();
    let response = Endpoint::new(address.to_string()).call(probe, TIME).await.unwrap();
    assert_eq!(response.headers()["x-meridian-lease-ms"], "700");
    let closed = async {
        while tokio::net::TcpStream::connect(address).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        begin.elapsed()
    };
    let (open_for, ()) = tokio::join!(closed, running.stop());
    assert!(open_for >= Duration::from_millis(700), "{open_for:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_serves_https_beside_http() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = config("dev --listen 127.0.0.1:0 --in-memory --tls");
    config.tls = dev::tls(folder.path()).unwrap();
    let running = RunningNode::start(config, Kind::Dev).await.unwrap();
    tokio::time::timeout(TIME, running.ready()).await.expect("not ready in time");
    assert_eq!(running.ask("ListTables", json!({})).await, (200, json!({"TableNames": []})));
    let trust = Trust::read(Some(&folder.path().join("ca.crt")), None).unwrap();
    let url = format!("https://{}", running.admin.local());
    let admin = AdminClient::new(&url, None, TIME).with_trust(trust.clone());
    assert!(admin.get("/admin/status").await.is_ok());
    let clients = Endpoint::new(format!("https://{}", running.clients.local())).with_trust(trust);
    let answer = clients.call(http::Request::default(), TIME).await.unwrap();
    assert!(answer.body().starts_with(b"healthy"));
    let page = admin.call(http::Method::GET, "/metrics", "".into(), TIME).await.unwrap();
    let page = String::from_utf8(page.body().to_vec()).unwrap();
    let left = page.lines().find_map(|l| l.strip_prefix("meridian_tls_certificate_days_left "));
    assert!((364.0..=365.0).contains(&left.unwrap().parse::<f64>().unwrap()), "{left:?}");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_on_disk_is_there_after_a_restart() {
    for engine in ["lsm", "sled"] {
        let folder = tempfile::tempdir().unwrap();
        let data = |folder: &Path| {
            let folder = folder.display();
            format!("dev --listen 127.0.0.1:0 --engine {engine} --partitions 1 --data-dir {folder}")
        };
        let running = start(&data(folder.path())).await;
        running.make_table().await;
        running.put("kept").await;
        running.stop().await;
        let_go(folder.path()).await;
        let running = start(&data(folder.path())).await;
        assert_eq!(running.get("kept").await["id"], json!({"S": "kept"}), "{engine}");
        running.stop().await;
    }
}

#[tokio::test]
async fn a_port_in_use_is_named_before_the_data_is_touched() {
    let folder = tempfile::tempdir().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let data = folder.path().join("data");
    let config = config(&format!("dev --listen {address} --data-dir {}", data.display()));
    let error = RunningNode::start(config, Kind::Dev).await.err().unwrap().to_string();
    assert!(error.contains(&format!("cannot listen on {address}")), "{error}");
    assert!(!data.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_black_hole_without_a_deadline_is_listed_and_stopped_like_other_faults() {
    let running = start("dev --listen 127.0.0.1:0 --in-memory").await;
    let admin = AdminClient::new(&running.admin.local().to_string(), None, TIME);
    admin.post("/admin/blackhole", &json!({"on": true})).await.unwrap();
    let is_listed = running.admin.faults.wait_until(|faults| !faults.list().faults.is_empty());
    tokio::time::timeout(TIME, is_listed).await.unwrap();
    let listed = admin.get("/admin/faults").await.unwrap();
    assert_eq!(listed["allow_faults"], false);
    assert_eq!(listed["faults"][0]["kind"], "blackhole");
    assert!(!admin.get_succeeds("/health/ready").await);
    let stopped = admin.post("/admin/faults/stop", &json!({})).await.unwrap();
    assert_eq!((&stopped["faults"], running.admin.switch.is_on()), (&json!([]), false));
    running.stop().await;
}
