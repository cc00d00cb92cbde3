//! Tests of `router`.

mod degraded;
mod fast_failover;
mod handover;
mod leaders;
mod long_reads;
mod overload;
mod owners;
mod regional;
mod resend;
mod stale_tables;
mod startup;
mod table_names;
mod table_routes;
mod traffic;
mod unavailable_tables;

use super::*;
use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use meridian_admin::client::AdminClient;
use meridian_client::http::{Endpoint, REGION_HEADER};
use meridian_config::RouterRegion;
use meridian_server::listener::{Caller, ConnectionAuth, HttpHandler, HttpResponse};
use meridian_server::responses::{json, text};
use meridian_server::shutdown_notice::ShutdownNotice;
use serde_json::{Value, json};
use std::sync::atomic::AtomicU64;

const TIME: Duration = Duration::from_secs(30);

/// A node that answers with its name, or as it is told.
#[derive(Default)]
struct Script {
    name: String,
    writes: AtomicU64,
    reads: AtomicU64,
    mute: std::sync::atomic::AtomicBool,
    /// Refuses writes as an RPO limit does, and lists these regions.
    resend_to: Mutex<Option<&'static str>>,
    /// Responds with this kind of hold to requests whose fencing tokens are `a=7`.
    hold: Mutex<Option<&'static str>>,
    /// The fencing tokens of the last request.
    tokens: Mutex<String>,
    /// The hint in its responses to requests that ask for one.
    leader: Mutex<Option<String>>,
    handover_requests: AtomicU64,
    /// Probes and requests wait while a test holds these.
    probe_gate: tokio::sync::Mutex<()>,
    request_gate: tokio::sync::Mutex<()>,
    probe_delay_ms: AtomicU64,
    request_delay_ms: AtomicU64,
    /// Reports that its requests spent all their time in a queue.
    reports_queueing: std::sync::atomic::AtomicBool,
    /// Whether a request has said that the router is throttling.
    saw_throttling: std::sync::atomic::AtomicBool,
    /// Refuses its next request as expired.
    expires: std::sync::atomic::AtomicBool,
    /// The expiry of the last request, on a clock that every probe reads as zero.
    expiry_ms: Mutex<Option<u64>>,
    records: Mutex<Value>,
    tables: Mutex<Value>,
    /// Calls of `/admin/tables` wait while it is true.
    withholds_list: watch::Sender<bool>,
    /// Serves every operation, as a node that has all tables.
    has_tables: std::sync::atomic::AtomicBool,
    /// Responds to every request with this error.
    error: Mutex<Option<meridian_wire::ApiError>>,
    /// Reports the table of every `DeleteTable` as missing.
    denies_deletions: std::sync::atomic::AtomicBool,
    /// The header of its responses to probes.
    health: Mutex<Option<&'static str>>,
    /// Calls of `/admin/regions` and of `/admin/tables`.
    checks: AtomicU64,
    lists: AtomicU64,
    notice: ShutdownNotice,
}

impl HttpHandler for Script {
    async fn answer(
        &self,
        request: Request<Incoming>,
        _: Caller,
        _: &ConnectionAuth,
    ) -> HttpResponse {
        let target = request.headers().get("x-amz-target").map(|v| v.to_str().unwrap().to_owned());
        match request.uri().path() {
            "/admin/regions" => {
                self.checks.fetch_add(1, Ordering::SeqCst);
                return json(StatusCode::OK, &self.records.lock().unwrap());
            }
            meridian_admin::notice::NOTICES_PATH => {
                let body = meridian_server::admin::read_json(request.into_body()).await.unwrap();
                self.records.lock().unwrap()["notices"] = body["notices"].clone();
                return json(StatusCode::OK, &json!({}));
            }
            "/admin/region/a/handover" => {
                self.handover_requests.fetch_add(1, Ordering::SeqCst);
                return json(StatusCode::OK, &json!({}));
            }
            "/admin/tables" => {
                self.lists.fetch_add(1, Ordering::SeqCst);
                drop(self.withholds_list.subscribe().wait_for(|it| !it).await);
                return json(StatusCode::OK, &self.tables.lock().unwrap());
            }
            "/health/ready" => {
                drop(self.probe_gate.lock().await);
                let delay = Duration::from_millis(self.probe_delay_ms.load(Ordering::SeqCst));
                tokio::time::sleep(delay).await;
                let mut response = text(StatusCode::OK, "ready");
                self.notice.respond(request.headers(), response.headers_mut());
                response.headers_mut().insert("x-meridian-clock", "1.0".parse().unwrap());
                if let Ok(id) = u64::from_str_radix(&self.name, 16) {
                    response.headers_mut().insert(&meridian_server::http::NODE, id.into());
                }
                if let Some(health) = *self.health.lock().unwrap() {
                    let name = meridian_control::health::HEALTH_HEADER;
                    response.headers_mut().insert(name, health.parse().unwrap());
                }
                return response;
            }
            _ => {}
        }
        let expiry = request.headers().get(&meridian_server::write_expiry::EXPIRES);
        *self.expiry_ms.lock().unwrap() =
            expiry.and_then(|it| it.to_str().ok()?.strip_prefix("1.")?.parse().ok());
        if self.expires.swap(false, Ordering::SeqCst) {
            let mut response = text(StatusCode::SERVICE_UNAVAILABLE, self.name.clone());
            response.headers_mut().insert(&meridian_server::write_expiry::EXPIRED, 1.into());
            return response;
        }
        let read = target.as_deref() == Some("D.GetItem");
        if read { &self.reads } else { &self.writes }.fetch_add(1, Ordering::SeqCst);
        drop(self.request_gate.lock().await);
        if let delay_ms @ 1.. = self.request_delay_ms.load(Ordering::SeqCst) {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        }
        if self.mute.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        let tokens = request.headers().get(&meridian_server::http::FENCING);
        *self.tokens.lock().unwrap() = tokens.map_or("", |it| it.to_str().unwrap()).to_owned();
        if let Some(hold) =
            self.hold.lock().unwrap().filter(|_| tokens.is_some_and(|it| it == "a=7"))
        {
            let mut response = text(StatusCode::SERVICE_UNAVAILABLE, self.name.clone());
            response.headers_mut().insert(&meridian_server::http::HOLD, hold.parse().unwrap());
            return response;
        }
        if let Some(regions) = self.resend_to.lock().unwrap().filter(|_| !read) {
            let mut response = text(StatusCode::SERVICE_UNAVAILABLE, self.name.clone());
            response
                .headers_mut()
                .insert(&meridian_server::http::RESEND_TO, regions.parse().unwrap());
            return response;
        }
        if let Some(error) = &*self.error.lock().unwrap() {
            return meridian_server::http::api_error(error, meridian_server::http::JSON_1_0);
        }
        if let Some(operation) = target.as_deref().and_then(meridian_wire::Operation::from_target)
            && !self.has_tables.load(Ordering::SeqCst)
        {
            if operation == meridian_wire::Operation::DeleteTable
                && self.denies_deletions.load(Ordering::SeqCst)
            {
                return unavailable_tables::without_tables(meridian_wire::Operation::DescribeTable);
            }
            return unavailable_tables::without_tables(operation);
        }
        let mut response = text(StatusCode::OK, self.name.clone());
        response.headers_mut().insert("x-amz-crc32", 7.into());
        if self.reports_queueing.load(Ordering::SeqCst) {
            response.headers_mut().insert(&meridian_server::http::WORK, 0.into());
        }
        let is_throttling = request.headers().contains_key(&meridian_server::http::THROTTLING);
        self.saw_throttling.fetch_or(is_throttling, Ordering::SeqCst);
        if let Some(hint) = &*self.leader.lock().unwrap()
            && request.headers().contains_key(&meridian_server::http::LEADER)
        {
            response.headers_mut().insert(&meridian_server::http::LEADER, hint.parse().unwrap());
        }
        response
    }

    fn panic_response(&self) -> HttpResponse {
        text(StatusCode::INTERNAL_SERVER_ERROR, "panicked")
    }
}

struct FakeNode {
    script: Arc<Script>,
    server: HttpServer,
    switch: Switch,
}

impl FakeNode {
    async fn start(name: &str, address: &str) -> Self {
        meridian_client::open_files::raise_limit();
        let deadline = Instant::now() + TIME;
        let listener = loop {
            match TcpListener::bind(address).await {
                Ok(listener) => break listener,
                Err(error) => assert!(Instant::now() < deadline, "{address}: {error}"),
            }
            tokio::task::yield_now().await;
        };
        let script = Arc::new(Script { name: name.to_owned(), ..Script::default() });
        let switch = Switch::new();
        let limits = ListenLimits::default();
        let server = HttpServer::start(listener, switch.clone(), limits, script.clone()).unwrap();
        FakeNode { script, server, switch }
    }

    fn writes(&self) -> u64 {
        self.script.writes.load(Ordering::SeqCst)
    }
}

/// Regions `a` and `b` with two nodes each and a router before them.
struct World {
    nodes: Vec<FakeNode>,
    router: Router,
    config: RouterConfig,
}

fn config(nodes: &[FakeNode]) -> RouterConfig {
    let region = |name: &str, nodes: &[FakeNode]| {
        let address = |n: &FakeNode| n.server.local().into();
        RouterRegion {
            name: name.to_owned(),
            endpoints: nodes.iter().map(address).collect(),
            admin_endpoints: nodes.iter().map(address).collect(),
        }
    };
    let table = "listen = \"127.0.0.1:0\"\nlisten_admin = \"127.0.0.1:0\"\n\
                 probe_interval_ms = 20\nleave_after_ms = 300\nrequest_timeout_ms = 20000\n\
                 [[regions]]\nname = \"x\"\nendpoints = [\"127.0.0.1:1\"]\nadmin_endpoints = []\n";
    let mut config = RouterConfig::from_table(toml::from_str(table).unwrap()).unwrap();
    config.regions = vec![region("a", &nodes[..2]), region("b", &nodes[2..])];
    config
}

/// Keeps a pause of the test process from counting as the silence of a region.
fn tolerate_pauses(config: &mut RouterConfig) {
    config.leave_after = Duration::from_secs(2);
}

impl World {
    /// Returns as soon as the router serves, before it may move to another region.
    async fn start_unproven(change: impl FnOnce(&mut RouterConfig)) -> Self {
        let mut nodes = Vec::new();
        for name in ["a0", "a1", "b0", "b1"] {
            nodes.push(FakeNode::start(name, "127.0.0.1:0").await);
        }
        let mut config = config(&nodes);
        change(&mut config);
        let router = Router::start(config.clone()).await.unwrap();
        tokio::time::timeout(TIME, router.ready()).await.unwrap();
        World { nodes, router, config }
    }

    async fn start(change: impl FnOnce(&mut RouterConfig)) -> Self {
        let world = World::start_unproven(change).await;
        // Every region has proven itself, so that it may be moved to.
        world.until(|s| s["nodes"].as_array().unwrap().iter().all(|n| n["healthy"] == true)).await;
        let shared = &world.router.shared;
        world.until(|_| shared.selector().next(shared.uptime()).is_some()).await;
        world
    }

    async fn ask(&self, operation: &str) -> (u16, String) {
        ask(self.router.local(), operation).await
    }

    fn admin(&self) -> AdminClient {
        AdminClient::new(&self.router.local_admin().to_string(), None, TIME)
    }

    /// Waits until the router's status is as wanted.
    async fn until(&self, wanted: impl Fn(&Value) -> bool) {
        let deadline = Instant::now() + TIME;
        loop {
            let status = self.admin().get("/admin/router/status").await.unwrap();
            if wanted(&status) {
                return;
            }
            assert!(Instant::now() < deadline, "still {status}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    fn blackhole(&self, on: bool) {
        self.nodes[..2].iter().for_each(|n| n.switch.set(on));
    }
}

async fn respond_to(router: SocketAddr, target: &str, body: &str) -> http::Response<Bytes> {
    let request = Request::post("/").header("x-amz-target", target);
    let request = request.body(Full::new(Bytes::from(body.to_owned()))).unwrap();
    Endpoint::new(router.to_string()).call(request, TIME).await.unwrap()
}

async fn ask(router: SocketAddr, operation: &str) -> (u16, String) {
    let answer = respond_to(router, &format!("D.{operation}"), "{}").await;
    (answer.status().as_u16(), String::from_utf8(answer.body().to_vec()).unwrap())
}

#[tokio::test]
async fn requests_are_spread_over_the_nodes_of_the_preferred_region() {
    let world = World::start(tolerate_pauses).await;
    for _ in 0..8 {
        assert!(world.ask("PutItem").await.1.starts_with('a'));
    }
    assert_eq!((world.nodes[0].writes(), world.nodes[1].writes()), (4, 4));
}

#[tokio::test]
async fn a_dead_node_costs_no_request() {
    let mut world = World::start(|_| ()).await;
    drop(world.nodes.remove(0));
    for _ in 0..50 {
        assert_eq!(world.ask("PutItem").await, (200, "a1".to_owned()));
    }
}

#[tokio::test]
async fn a_black_holed_region_is_left_and_entered_again_only_when_returned() {
    let world = World::start(|c| c.request_timeout = Duration::from_secs(60)).await;
    world.blackhole(true);
    let begin = Instant::now();
    let (write, read) = tokio::join!(world.ask("PutItem"), world.ask("GetItem"));
    assert_eq!(write.0, 500, "a write that may have been received is unknown");
    assert!(write.1.contains("InternalServerError"));
    assert!(read.1.starts_with('b'), "a read may be repeated: {read:?}");
    assert!(begin.elapsed() < Duration::from_secs(20), "long before the request timeout");
    assert_eq!(world.ask("PutItem").await.1.chars().next(), Some('b'));

    world.blackhole(false);
    let healthy = |s: &Value| s["nodes"].as_array().unwrap().iter().all(|n| n["healthy"] == true);
    world.until(healthy).await;
    world.until(|s| s["region"] == "b" && s["regions"][0]["abandoned"] == true).await;
    let refused = world.admin().post("/admin/router/return", &json!({"region": "c"})).await;
    assert!(refused.is_err());
    let mistyped = world.admin().post("/admin/router/return", &json!({"region": 1})).await;
    assert!(mistyped.unwrap_err().to_string().contains("`region`: invalid type"));
    world.admin().post("/admin/router/return", &json!({"region": "a"})).await.unwrap();
    world.until(|s| s["region"] == "a").await;
    assert!(world.ask("PutItem").await.1.starts_with('a'));
}

#[tokio::test]
async fn a_killed_region_is_left_and_waiting_requests_succeed() {
    let mut world = World::start(|_| ()).await;
    let killed: Vec<FakeNode> = world.nodes.drain(..2).collect();
    drop(killed);
    let (status, body) = world.ask("PutItem").await;
    assert_eq!((status, body.chars().next()), (200, Some('b')));
}

#[tokio::test]
async fn a_write_that_was_received_is_not_sent_again() {
    let world = World::start(|c| c.request_timeout = Duration::from_secs(2)).await;
    world.nodes.iter().for_each(|n| n.script.mute.store(true, Ordering::SeqCst));
    assert_eq!(world.ask("PutItem").await.0, 500);
    let received: u64 = world.nodes.iter().map(FakeNode::writes).sum();
    assert_eq!(received, 1);
}

#[tokio::test]
async fn a_read_is_repeated_when_its_node_falls() {
    let mut world = World::start(|_| ()).await;
    world.nodes[..2].iter().for_each(|n| n.script.mute.store(true, Ordering::SeqCst));
    let router = world.router.local();
    let asking = tokio::spawn(async move { ask(router, "GetItem").await });
    let reads = |n: &FakeNode| n.script.reads.load(Ordering::SeqCst);
    let deadline = Instant::now() + TIME;
    while world.nodes[..2].iter().map(reads).sum::<u64>() == 0 {
        assert!(Instant::now() < deadline, "the read did not arrive");
        tokio::task::yield_now().await;
    }
    let index = usize::from(reads(&world.nodes[0]) == 0);
    world.nodes[1 - index].script.mute.store(false, Ordering::SeqCst);
    let other = format!("a{}", 1 - index);
    drop(world.nodes.remove(index));
    assert_eq!(asking.await.unwrap(), (200, other));
}

#[tokio::test]
async fn the_clusters_records_move_the_traffic() {
    let world = World::start(|_| ()).await;
    let record = |state: &str, epoch: u64| {
        let regions = json!({"regions": [
            {"name": "a", "state": state, "epoch": epoch},
            {"name": "b", "state": "Active", "epoch": 1},
        ]});
        world.nodes.iter().for_each(|n| *n.script.records.lock().unwrap() = regions.clone());
    };
    record("Active", 1);
    world.until(|s| s["regions"][0]["state"] == "Active").await;
    record("Draining", 2);
    world.until(|s| s["regions"][0]["state"] == "Draining" && s["region"] == "a").await;
    record("Evacuated", 3);
    world.until(|s| s["region"] == "b").await;
    record("Recovering", 4);
    world.until(|s| s["regions"][0]["state"] == "Recovering" && s["region"] == "b").await;
    record("Active", 5);
    world.until(|s| s["region"] == "a").await;
}

#[tokio::test]
async fn other_regions_are_a_round_trip_away() {
    let latency = Duration::from_millis(80);
    let mut world = World::start(|c| c.latency = latency).await;
    let deadline = Instant::now() + TIME;
    loop {
        let near = Instant::now();
        world.ask("PutItem").await;
        if near.elapsed() < latency {
            break;
        }
        assert!(Instant::now() < deadline, "the preferred region is as far away");
    }
    drop(world.nodes.drain(..2).collect::<Vec<_>>());
    world.until(|s| s["region"] == "b").await;
    let far = Instant::now();
    assert!(world.ask("PutItem").await.1.starts_with('b'));
    assert!(far.elapsed() >= latency, "{:?}", far.elapsed());
}

#[tokio::test]
async fn a_restarted_router_remembers_what_it_abandoned() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("router.json");
    let world = World::start(|c| c.state_file = Some(file.clone())).await;
    world.blackhole(true);
    world.until(|s| s["region"] == "b").await;
    world.blackhole(false);
    let World { nodes: _nodes, router, config } = world;
    router.stop(Duration::ZERO).await;
    let router = Router::start(config).await.unwrap();
    tokio::time::timeout(TIME, router.ready()).await.unwrap();
    assert!(ask(router.local(), "PutItem").await.1.starts_with('b'));
}

#[tokio::test]
async fn nodes_that_come_and_go_are_followed() {
    let world = World::start(|_| ()).await;
    let new = FakeNode::start("a2", "127.0.0.1:0").await;
    let local = new.server.local().to_string();
    let tell = |applied: u64, endpoints: Value| {
        let regions = json!([{"name": "a", "endpoints": endpoints}, {"name": "unknown"}]);
        for node in &world.nodes {
            *node.script.records.lock().unwrap() = json!({"applied": applied, "regions": regions});
        }
    };
    let is_listed = |status: &Value, healthy: bool| {
        let endpoint = format!("http://{local}");
        let nodes = status["nodes"].as_array().unwrap();
        nodes.iter().any(|node| node["endpoint"] == endpoint && node["healthy"] == healthy)
    };
    tell(5, json!([{"node": 9, "client": local, "admin": local}]));
    world.until(|status| is_listed(status, true)).await;
    let mut answered = false;
    for _ in 0..6 {
        answered |= world.ask("PutItem").await.1 == "a2";
    }
    assert!(answered, "it gets its share of the requests");
    tell(4, json!([]));
    tell(6, json!([]));
    world.until(|status| !is_listed(status, true) && !is_listed(status, false)).await;
    world.until(|status| status["nodes"].as_array().unwrap().len() == 4).await;
    world.router.stop(Duration::ZERO).await;
}

#[tokio::test]
async fn both_listeners_stay_ready_for_one_hold_after_the_last_node() {
    let mut world = World::start(|config| {
        tolerate_pauses(config);
        config.request_timeout = Duration::from_secs(8);
    })
    .await;
    let listeners = [world.router.local(), world.router.local_admin()];
    let check = async |listener: SocketAddr| {
        let request = Request::options("/health/ready").body(Full::default()).unwrap();
        Endpoint::new(listener.to_string()).call(request, TIME).await.unwrap().status()
    };
    for listener in listeners {
        assert_eq!(check(listener).await, StatusCode::OK);
    }
    world.nodes.clear();
    world.until(|s| s["nodes"].as_array().unwrap().iter().all(|n| n["healthy"] == false)).await;
    for listener in listeners {
        assert_eq!(check(listener).await, StatusCode::OK);
    }
    world.until(|_| world.router.shared.readiness().is_err()).await;
    for listener in listeners {
        assert_eq!(check(listener).await, StatusCode::SERVICE_UNAVAILABLE);
    }
}
