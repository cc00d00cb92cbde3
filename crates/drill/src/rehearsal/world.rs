//! An in-memory cluster of two regions, which behaves as the drills expect unless a bug is planted.
//!
//! Size: its nodes and its router share one state.
//!
//! Each region has one node, one partition, and one register for each key. Writes reach the other region after a delay,
//! and the later version wins. The router fails over from an unresponsive region after a delay.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use meridian_admin::Body;
use meridian_admin::types::{
    self, ClusterStatus, Digest, DrillLease, Evacuation, Failback, ItemPage, LeaseHolder,
    NodeState, NodeStatus, Partition, PartitionStatus, RegionState, RegionSummary, Regions,
    RouterStatus, StrandedOutcome, StrandedWrite, Table, Tables, VersionedItem,
};
use meridian_client::http::{NODE_HEADER, REGION_HEADER};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use super::bystander::Bystander;
use super::plant::Plant;

/// Time from a write to its arrival in the other region.
const REPLICATION: Duration = Duration::from_millis(300);
/// Time from a region's silence to the router's move.
const FAILOVER_DELAY: Duration = Duration::from_millis(300);
/// Time from a request for a failback to the router's return.
const FAILBACK_DELAY: Duration = Duration::from_millis(300);
/// How long [`Plant::GradualBalancer`] uses both regions.
const GRADUAL_MOVE_TIME: Duration = Duration::from_secs(1);
/// [`Plant::OverloadedSurvivor`] stays overloaded for this long after a read of the load.
const OVERLOAD_TIME: Duration = Duration::from_secs(1);
/// The application's stranded write is this much older than the mock cluster.
const APPLICATION_LAG_MS: u128 = 5_000;

#[derive(Clone)]
struct Stored {
    version: u64,
    item: Value,
    before: Option<Value>,
}

struct Change {
    due: Instant,
    key: String,
    stored: Stored,
}

struct Region {
    name: &'static str,
    state: &'static str,
    epoch: u64,
    items: BTreeMap<String, Stored>,
    outgoing: Vec<Change>,
    hole_since: Option<Instant>,
    evacuated: bool,
}

pub(super) struct World {
    regions: Vec<Region>,
    routed: usize,
    began_ms: u128,
    version: u64,
    reads: u64,
    plant: Plant,
    /// The table of the most recent request. A drill uses only one.
    table: String,
    has_table: bool,
    /// The table is described as strong, although it replicates asynchronously, and so slowly that clients must notice.
    claims_strong: bool,
    pub(super) transactions: u64,
    /// When the router failed over.
    moved_at: Option<Instant>,
    evacuated_at: Option<Instant>,
    balanced_requests: usize,
    /// The requests that the router has received under overload, and the time of the load's last read among them.
    overload_requests: usize,
    overloaded_at: Option<Instant>,
    /// The response that [`Plant::LosesFailbackResponse`] has withheld.
    lost_response: Option<Failback>,
    lease_holder: Option<LeaseHolder>,
}

pub(super) type Shared = Arc<Mutex<World>>;

#[derive(Clone, Copy)]
enum Role {
    Client(usize),
    Admin(usize),
    Router,
    RouterAdmin,
    /// A load balancer in front of the nodes.
    Balancer,
}

impl World {
    /// Serves a world until the test ends; also returns the cluster file's content and the process that it names.
    pub(super) async fn serve(plant: Plant) -> (Shared, Value, Bystander) {
        // The drill and the mock share this process, whose `main` does not raise the limit as the program's does.
        meridian_client::open_files::raise_limit();
        let region = |name| Region {
            name,
            state: "Active",
            epoch: 1,
            items: BTreeMap::new(),
            outgoing: Vec::new(),
            hole_since: None,
            evacuated: false,
        };
        let regions = vec![region("home"), region("away")];
        let world = World {
            regions,
            routed: 0,
            began_ms: std::time::UNIX_EPOCH.elapsed().unwrap().as_millis(),
            version: 0,
            reads: 0,
            plant,
            table: String::new(),
            has_table: false,
            claims_strong: false,
            transactions: 0,
            moved_at: None,
            evacuated_at: None,
            lost_response: None,
            lease_holder: None,
            balanced_requests: 0,
            overload_requests: 0,
            overloaded_at: None,
        };
        let world = Arc::new(Mutex::new(world));
        let process = Bystander::start();
        let mut listed = Vec::new();
        for (at, name) in ["home", "away"].into_iter().enumerate() {
            let endpoint = listen(&world, Role::Client(at)).await;
            let admin = listen(&world, Role::Admin(at)).await;
            let pid = process.pid();
            listed.push(json!({ "name": name, "endpoints": [endpoint], "nodes": [
                { "id": at, "pid": pid, "endpoint": endpoint, "admin": admin, "data_dir": "" }] }));
        }
        let router = listen(&world, Role::Router).await;
        let router_admin = listen(&world, Role::RouterAdmin).await;
        tokio::spawn(tick(world.clone()));
        (
            world,
            json!({ "router": router, "router_admin": router_admin, "regions": listed }),
            process,
        )
    }

    /// Serves a load balancer in front of the nodes, and returns its URL.
    pub(super) async fn serve_balancer(world: &Shared) -> String {
        listen(world, Role::Balancer).await
    }

    /// The region of the load balancer's next request.
    fn balance(&mut self) -> usize {
        self.balanced_requests += 1;
        let is_moving = self.evacuated_at.is_some_and(|time| time.elapsed() < GRADUAL_MOVE_TIME);
        match self.plant {
            Plant::BlindBalancer => 0,
            Plant::GradualBalancer if is_moving && self.balanced_requests.is_multiple_of(3) => 0,
            Plant::SpreadingBalancer => self.balanced_requests % 2,
            _ => self.routed,
        }
    }

    /// The state of the first region, and whether a fault or the drill's table is there.
    pub(super) fn state(world: &Shared) -> (&'static str, bool, bool) {
        let world = lock(world);
        (world.regions[0].state, world.regions[0].hole_since.is_some(), world.has_table)
    }

    pub(super) fn epoch(world: &Shared) -> u64 {
        lock(world).regions[0].epoch
    }

    /// Whether the router throttles this request.
    fn throttles(&mut self, operation: &str) -> bool {
        if self.plant != Plant::OverloadedSurvivor || self.routed == 0 {
            return false;
        }
        if operation == "GetItem" {
            self.overloaded_at = Some(Instant::now());
        }
        self.overload_requests += 1;
        operation == "BatchGetItem" || !self.overload_requests.is_multiple_of(3)
    }

    fn is_overloaded(&self) -> bool {
        self.overloaded_at.is_some_and(|time| time.elapsed() < OVERLOAD_TIME)
    }

    fn is_redundant(&self) -> bool {
        matches!(self.plant, Plant::Redundant | Plant::StaleReads)
    }

    fn operate(&mut self, at: usize, operation: &str, body: &Value) -> (u16, Value) {
        match operation {
            _ if matches!(self.plant, Plant::Denies(denied) if denied == operation) => {
                (400, json!({ "__type": "x#AccessDeniedException", "Message": "not authorized" }))
            }
            "CreateTable" => {
                self.has_table = true;
                (200, json!({}))
            }
            "DeleteTable" if !std::mem::take(&mut self.has_table) => {
                (400, json!({ "__type": "x#ResourceNotFoundException" }))
            }
            "UpdateTable" => {
                self.claims_strong = body["MultiRegionConsistency"] == "STRONG";
                (200, json!({}))
            }
            "ProbeTable" => (200, json!({})),
            "DeleteTable" | "ListBackups" | "UpdateContinuousBackups" => (200, json!({})),
            "DescribeTable" => (200, description(self.claims_strong)),
            "PutItem" => self.put(at, body),
            "UpdateItem" => self.increment(body),
            "TransactWriteItems" => {
                self.transactions += 1;
                for item in body["TransactItems"].as_array().unwrap() {
                    self.increment(&item["Update"]);
                }
                (200, json!({}))
            }
            "GetItem" => (200, self.get(at, &text(&body["Key"]["pk"]["S"]))),
            "BatchGetItem" => (200, self.batch_get(at, body)),
            "Scan" => {
                let items = self.regions[at].items.values().map(|stored| stored.item.clone());
                (200, json!({ "Items": items.collect::<Vec<_>>() }))
            }
            other => panic!("{other}"),
        }
    }

    fn put(&mut self, at: usize, body: &Value) -> (u16, Value) {
        self.version += 1;
        if self.plant == Plant::LeavesAtWrite(self.version) {
            self.routed = 1;
        }
        let item = body["Item"].clone();
        let key = text(&body["Item"]["pk"]["S"]);
        let region = &mut self.regions[at];
        let before = region.items.get(&key).map(|stored| stored.item.clone());
        if let Some(values) = body.get("ExpressionAttributeValues") {
            let holds = before.as_ref().is_some_and(|old| old["v"] == values[":expected"]);
            if !holds {
                let code = "x#ConditionalCheckFailedException";
                return (400, json!({ "__type": code, "Item": before }));
            }
        }
        let stored = Stored { version: self.version, item, before: before.clone() };
        region.items.insert(key.clone(), stored.clone());
        let delay = if self.claims_strong { 8 * REPLICATION } else { REPLICATION };
        region.outgoing.push(Change { due: Instant::now() + delay, key, stored });
        match (body["ReturnValues"].as_str(), before) {
            (Some("ALL_OLD"), Some(before)) => (200, json!({ "Attributes": before })),
            _ => (200, json!({})),
        }
    }

    /// Counters are updated only through the router, whose region is chosen here so that a move is atomic.
    fn increment(&mut self, body: &Value) -> (u16, Value) {
        let at = self.routed;
        let key = &body["Key"]["pk"];
        let before = self.regions[at].items.get(&text(&key["S"])).map(|stored| stored.item.clone());
        let before = before.unwrap_or_default();
        let expected = &body["ExpressionAttributeValues"][":expected"];
        if body.get("ConditionExpression").is_some() && before["n"] != *expected {
            return (400, json!({ "__type": "x#ConditionalCheckFailedException", "Item": before }));
        }
        let value = before["n"]["N"].as_str().map_or(0, |value| value.parse::<u64>().unwrap());
        let item = json!({ "pk": key, "n": { "N": (value + 1).to_string() } });
        self.put(at, &json!({ "Item": item }));
        (200, json!({ "Attributes": item }))
    }

    fn get(&mut self, at: usize, key: &str) -> Value {
        self.reads += 1;
        let stale = self.plant == Plant::StaleReads && self.reads.is_multiple_of(10);
        match self.regions[at].items.get(key) {
            Some(Stored { before: Some(before), .. }) if stale => json!({ "Item": before }),
            Some(stored) => json!({ "Item": stored.item }),
            None => json!({}),
        }
    }

    fn batch_get(&self, at: usize, body: &Value) -> Value {
        let (table, request) = body["RequestItems"].as_object().unwrap().iter().next().unwrap();
        let keys = request["Keys"].as_array().unwrap().iter().map(|key| text(&key["pk"]["S"]));
        let items = keys.filter_map(|key| self.regions[at].items.get(&key));
        let items: Vec<&Value> = items.map(|stored| &stored.item).collect();
        json!({ "Responses": { table: items }, "UnprocessedKeys": {} })
    }

    /// Null for a route that does not exist.
    fn admin(&mut self, at: usize, path: &str, body: &Value) -> Value {
        let words: Vec<&str> = path.trim_matches('/').split('/').collect();
        match words.as_slice() {
            ["health", _] => json!({}),
            ["admin", "status"] => self.status(at).to_json(),
            ["admin", "regions"] => {
                let regions = self.status(at).regions.into_iter().map(
                    |RegionSummary { name, state, epoch }| types::Region {
                        name,
                        state,
                        epoch,
                        ..Default::default()
                    },
                );
                let region_failure_policy = types::FailurePolicy::Auto;
                Regions { regions: regions.collect(), region_failure_policy, ..Default::default() }
                    .to_json()
            }
            ["admin", "tables"] if self.plant == Plant::Unprepared => {
                let tables = vec![Table { name: "orders".into(), ..Default::default() }];
                Tables { tables, ..Default::default() }.to_json()
            }
            ["admin", "tables"] if self.plant == Plant::StuckTable => {
                let table = |name: &str| Table { name: name.into(), ..Default::default() };
                let mut tables = vec![table("carts"), table("orders")];
                tables.extend((at == 0).then(|| table("regional")));
                Tables { tables, ..Default::default() }.to_json()
            }
            ["admin", "tables"] if self.plant == Plant::DeniesApplication => {
                let tables = vec![Table { name: "carts".into(), ..Default::default() }];
                Tables { tables, ..Default::default() }.to_json()
            }
            ["admin", "tables"] => Tables::default().to_json(),
            ["admin", "faults", verb @ ..] => {
                let is_change = matches!(verb, ["start" | "stop"]) && body["dry_run"] != true;
                if is_change && self.plant != Plant::IgnoresFaults {
                    self.regions[at].hole_since = (verb == ["start"]).then(Instant::now);
                }
                let region = self.regions[at].name;
                let is_set = !matches!(self.plant, Plant::NoFaultSetting | Plant::Unprepared);
                json!({
                    "node": at, "region": region, "zone": "a", "pid": 0, "faults": [],
                    "allow_faults": is_set && self.plant != Plant::ForbidsFaults,
                    "is_allow_faults_set": is_set,
                })
            }
            ["admin", "drill", verb @ ..] => self.lease(verb, body).to_json(),
            ["admin", "runs"] => types::Runs::default().to_json(),
            ["admin", "runs", "record"] => json!({}),
            ["admin", "objectives"] => types::Objectives::default().to_json(),
            ["admin", "region", name, "restore"] if self.plant == Plant::LosesFailbackResponse => {
                if let Some(previous) = &self.lost_response {
                    return Failback { unchanged: true, ..previous.clone() }.to_json();
                }
                self.lost_response = Some(self.restore(name));
                Value::Null
            }
            ["admin", "region", _, "restore"] if self.is_overloaded() => Value::Null,
            ["admin", "region", name, "restore"] => self.restore(name).to_json(),
            ["admin", "region", name, "evacuate"] => self.evacuate(name).to_json(),
            ["admin", "conflicts", _] => json!({ "conflicts": [] }),
            ["admin", "digest", _] => vec![Digest::default()].to_json(),
            ["admin", "dump", _] => self.dump(at).to_json(),
            _ => Value::Null,
        }
    }

    /// The lease never expires.
    fn lease(&mut self, verb: &[&str], body: &Value) -> DrillLease {
        let is_holder = self.lease_holder.as_ref().is_some_and(|holder| body["id"] == holder.id);
        let is_granted = match verb {
            ["acquire"] if is_holder || self.lease_holder.is_none() => {
                let id = text(&body["id"]);
                let duration_ms = body["duration_ms"].as_u64().unwrap();
                self.lease_holder = Some(LeaseHolder { id, duration_ms, ..Default::default() });
                true
            }
            ["renew"] if is_holder => {
                self.lease_holder.as_mut().unwrap().revision += 1;
                true
            }
            ["release"] if is_holder => {
                self.lease_holder = None;
                true
            }
            _ => false,
        };
        DrillLease { is_supported: true, is_granted, holder: self.lease_holder.clone() }
    }

    fn status(&self, node: usize) -> ClusterStatus {
        let nodes = self.regions.iter().enumerate().map(|(at, one)| NodeStatus {
            id: at as u64,
            region: one.name.into(),
            zone: "a".into(),
            state: NodeState::Active,
            alive: true,
            ..NodeStatus::default()
        });
        let regions = self.regions.iter().map(|one| RegionSummary {
            name: one.name.into(),
            state: one.state.to_owned().into(),
            epoch: one.epoch,
        });
        let partitions = self.regions.iter().enumerate().map(|(at, one)| {
            let info = Partition {
                region: one.name.into(),
                leader: Some(at as u64),
                replicas: vec![at as u64],
                ..Default::default()
            };
            PartitionStatus {
                info,
                table: Some(self.table.clone()),
                has_majority: true,
                ..Default::default()
            }
        });
        ClusterStatus {
            cluster_id: Some("world".into()),
            feature_level: 5,
            node: node as u64,
            nodes: nodes.collect(),
            regions: regions.collect(),
            partitions: partitions.collect(),
            ..ClusterStatus::default()
        }
    }

    /// The router's clock starts at its failover.
    fn traffic(&self) -> types::RouterTraffic {
        let Some(moved_at) = self.moved_at.filter(|_| self.plant == Plant::DeniesApplication)
        else {
            return types::RouterTraffic::default();
        };
        let now_ms = moved_at.elapsed().as_millis() as u64;
        let denied = types::Interruption {
            region: "lost".into(),
            last_failed_ms: Some(now_ms),
            failed: 20,
            error: Some("AccessDeniedException".into()),
            ..Default::default()
        };
        let carts = types::TableTraffic {
            table: "carts".into(),
            failed: denied.failed,
            interruptions: vec![denied],
            ..Default::default()
        };
        types::RouterTraffic { now_ms, tables: vec![carts], ..Default::default() }
    }

    fn dump(&self, at: usize) -> ItemPage {
        let entries = self.regions[at].items.iter().map(|(key, stored)| VersionedItem {
            key: json!({ "pk": { "S": key } }),
            item: stored.item.clone(),
            version: stored.version.to_string(),
        });
        ItemPage { items: entries.collect(), next: None, ..ItemPage::default() }
    }

    fn restore(&mut self, name: &str) -> Failback {
        let at = self.regions.iter().position(|region| region.name == name).unwrap();
        let mut listed = Vec::new();
        let table = self.table.clone();
        for change in std::mem::take(&mut self.regions[at].outgoing) {
            if self.plant == Plant::ForgetsStranded {
                self.regions[at].items.remove(&change.key);
                continue;
            }
            let key = json!({ "pk": { "S": change.key.clone() } });
            let version = change.stored.version;
            let outcome = if self.deliver(1 - at, change) {
                StrandedOutcome::Merged
            } else {
                StrandedOutcome::Overwritten
            };
            listed.push(StrandedWrite {
                table: table.clone(),
                key,
                version: version.to_string(),
                outcome,
                ..StrandedWrite::default()
            });
        }
        for change in std::mem::take(&mut self.regions[1 - at].outgoing) {
            if self.plant == Plant::NoHandover && change.due > Instant::now() {
                self.regions[1 - at].outgoing.push(change);
            } else {
                self.deliver(at, change);
            }
        }
        self.regions[at].epoch += if self.regions[at].state == "Active" { 1 } else { 2 };
        self.regions[at].state = "Active";
        self.routed = 0;
        if !std::mem::take(&mut self.regions[at].evacuated) {
            let version = format!("{}:0@1", self.began_ms - APPLICATION_LAG_MS);
            listed.push(StrandedWrite {
                table: "orders".into(),
                key: json!({"id": {"S": "o1"}}),
                version,
                outcome: StrandedOutcome::Overwritten,
                ..StrandedWrite::default()
            });
        }
        if self.plant == Plant::ListsNothing {
            listed.clear();
        }
        Failback {
            region: name.into(),
            state: RegionState::Active,
            epoch: self.regions[at].epoch,
            stranded: listed,
            ..Failback::default()
        }
    }

    fn evacuate(&mut self, name: &str) -> Evacuation {
        let at = self.regions.iter().position(|region| region.name == name).unwrap();
        for change in std::mem::take(&mut self.regions[at].outgoing) {
            self.deliver(1 - at, change);
        }
        self.regions[at].state = "Evacuated";
        self.regions[at].epoch += 2;
        self.regions[at].evacuated = true;
        self.evacuated_at = Some(Instant::now());
        self.routed = 1 - at;
        Evacuation {
            region: name.into(),
            state: RegionState::Evacuated,
            epoch: self.regions[at].epoch,
            ..Evacuation::default()
        }
    }

    /// Applies a change if it is newer; true if it was.
    fn deliver(&mut self, to: usize, mut change: Change) -> bool {
        let newer = |stored: &Stored| stored.version < change.stored.version;
        let applies = self.regions[to].items.get(&change.key).is_none_or(newer);
        if applies {
            if self.plant == Plant::Corrupts && change.stored.version.is_multiple_of(20) {
                change.stored.item["pad"] = json!({ "S": "other" });
            }
            self.regions[to].items.insert(change.key, change.stored);
        }
        applies
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

fn description(is_strong: bool) -> Value {
    let replica = |name| json!({ "RegionName": name, "ReplicaStatus": "ACTIVE" });
    json!({ "Table": { "TableStatus": "ACTIVE", "MultiRegionConsistency": is_strong.then_some("STRONG"),
                       "Replicas": [replica("home"), replica("away")] } })
}

fn lock(world: &Shared) -> MutexGuard<'_, World> {
    world.lock().unwrap()
}

/// Replicates writes and moves the router, until the test ends.
async fn tick(world: Shared) {
    loop {
        sleep(Duration::from_millis(5)).await;
        let mut world = lock(&world);
        let now = Instant::now();
        let active = |region: &Region| region.hole_since.is_none() && region.state == "Active";
        let connected = world.regions.iter().all(active);
        for at in 0..2 {
            let outgoing = std::mem::take(&mut world.regions[at].outgoing);
            let (due, later): (Vec<Change>, Vec<Change>) =
                outgoing.into_iter().partition(|change| connected && change.due <= now);
            world.regions[at].outgoing = later;
            for change in due {
                world.deliver(1 - at, change);
            }
        }
        let gone = world.regions[0].hole_since.is_some_and(|since| now >= since + FAILOVER_DELAY);
        if gone && world.routed == 0 && !world.is_redundant() {
            world.routed = 1;
            world.moved_at = Some(now);
            world.regions[0].state = "Lost";
            world.regions[0].epoch += if world.plant == Plant::Intervention { 4 } else { 1 };
        }
    }
}

async fn listen(world: &Shared, role: Role) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let world = world.clone();
    tokio::spawn(async move {
        loop {
            let (socket, _) = listener.accept().await.unwrap();
            let world = world.clone();
            let service = service_fn(move |request| answer(world.clone(), role, request));
            let connection = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(socket), service);
            tokio::spawn(connection);
        }
    });
    url
}

async fn answer(
    world: Shared,
    role: Role,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, !> {
    let path = request.uri().path().to_owned();
    let target =
        request.headers().get("x-amz-target").map(|name| name.to_str().unwrap().to_owned());
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let body: Value = serde_json::from_slice(&body).unwrap_or(Value::Null);
    let is_probe = target.as_deref().is_some_and(|name| name.ends_with("ProbeTable"));
    if let Some(table) = body["TableName"].as_str().filter(|_| !is_probe) {
        table.clone_into(&mut lock(&world).table);
    }
    let operation = target.as_deref().and_then(|name| name.rsplit('.').next()).unwrap_or_default();
    let (plant, routed) = {
        let world = lock(&world);
        (world.plant, world.routed)
    };
    if path.ends_with("/restore") {
        sleep(FAILBACK_DELAY).await;
    }
    let mut response = Response::builder();
    let (status, answer) = match role {
        Role::Client(at) => serve_client(&world, at, operation, &body).await,
        Role::Admin(at) => {
            let answer = lock(&world).admin(at, &path, &body);
            if answer.is_null() { (404, json!({})) } else { (200, answer) }
        }
        Role::Router if path == "/health/ready" => (200, json!({})),
        Role::Balancer if path == "/health/ready" => {
            response = response.header(NODE_HEADER, "0");
            (200, json!({}))
        }
        Role::Balancer => {
            let at = lock(&world).balance();
            if plant != Plant::FilteringBalancer {
                response = response.header(REGION_HEADER, lock(&world).regions[at].name);
            }
            tokio::select! {
                answer = serve_client(&world, at, operation, &body) => answer,
                () = moved(&world, at) => (502, Value::Null),
            }
        }
        Role::Router if is_probe && body["TableName"] != "carts" => {
            serve_client(&world, 0, operation, &body).await
        }
        Role::RouterAdmin if path.ends_with("/traffic") => (200, lock(&world).traffic().to_json()),
        Role::RouterAdmin => {
            let world = lock(&world);
            (
                200,
                RouterStatus {
                    region: world.regions[world.routed].name.into(),
                    ..RouterStatus::default()
                }
                .to_json(),
            )
        }
        Role::Router if lock(&world).throttles(operation) => {
            (400, json!({ "__type": "x#ThrottlingException" }))
        }
        Role::Router if lock(&world).is_redundant() => {
            response = response.header(REGION_HEADER, lock(&world).regions[0].name);
            lock(&world).operate(0, operation, &body)
        }
        Role::Router => {
            response = response.header(REGION_HEADER, lock(&world).regions[routed].name);
            tokio::select! {
                answer = serve_client(&world, routed, operation, &body) => answer,
                () = moved(&world, routed) => (500, json!({ "__type": "x#InternalServerError" })),
            }
        }
    };
    Ok(response.status(status).body(Full::new(answer.to_string().into())).unwrap())
}

async fn serve_client(world: &Shared, at: usize, operation: &str, body: &Value) -> (u16, Value) {
    while lock(world).regions[at].hole_since.is_some() {
        sleep(Duration::from_millis(5)).await;
    }
    // An evacuated region forwards the writes that it still receives.
    let at = if lock(world).regions[at].evacuated && operation == "PutItem" { 1 - at } else { at };
    lock(world).operate(at, operation, body)
}

async fn moved(world: &Shared, from: usize) {
    loop {
        let moved = {
            let world = lock(world);
            world.routed != from && world.regions[from].hole_since.is_some()
        };
        if moved {
            return;
        }
        sleep(Duration::from_millis(5)).await;
    }
}
