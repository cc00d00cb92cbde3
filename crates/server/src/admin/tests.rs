//! Tests of `admin`.

mod replays;

use super::*;
use crate::listener::{HttpServer, ListenLimits};
use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::Full;
use meridian_access::{Identity, User};
use meridian_admin::backend::{AdminCall, ArchivedSource, IdentityCall, RestoreKind};
use meridian_admin::client::{AdminClient, CallError};
use meridian_admin::notice::NOTICES_PATH;
use meridian_client::AccessKey;
use meridian_client::http::Endpoint;
use meridian_control::identities::{AdminPermission, Change, Holder, Kind};
use meridian_control::rpo_limit::RpoLimit;
use meridian_wire::sigv4::Credential;
use serde_json::json;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::net::TcpListener;

/// Answers with the call as it understood it.
struct Scripted;

#[async_trait]
impl AdminBackend for Scripted {
    async fn ready(&self) -> Result<(), String> {
        Ok(())
    }

    async fn call(&self, call: AdminCall) -> Result<Value, AdminError> {
        match call {
            AdminCall::Conflicts { table } if table == "none" => {
                Err(AdminError::TableNotFound("no table none".to_owned()))
            }
            AdminCall::NodeRemove { node: 9, .. } => {
                Err(AdminError::Refused("not drained".to_owned()))
            }
            AdminCall::Lag => Err(AdminError::Unavailable("no leader".to_owned())),
            call => Ok(json!(format!("{call:?}"))),
        }
    }
}

struct Running {
    server: HttpServer,
    switch: Switch,
    requires_nonces: Arc<AtomicBool>,
}

/// Finds an access key by the name of its only permission.
fn key_with_permission(name: &str) -> Option<Arc<KnownKey>> {
    let identity = Identity { user: User::unnamed("0", name), policies: None };
    Some(Arc::new(KnownKey {
        credential: Credential::new("hush".to_owned(), None),
        identity: Arc::new(identity),
        until_ms: None,
        admin: [AdminPermission::from_name(name)?].into(),
    }))
}

async fn start(secret: Option<Secret>) -> Running {
    start_with(secret, None).await
}

async fn start_with(secret: Option<Secret>, audit: Option<AuditLog>) -> Running {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let switch = Switch::new();
    let metrics = MetricsPage::install();
    let requires_nonces = Arc::new(AtomicBool::new(false));
    let rule = Arc::clone(&requires_nonces);
    let edge = AdminHandler::new(Arc::new(Scripted), Guard::new(secret), metrics, switch.clone())
        .with_nonce_rule(Arc::new(move || rule.load(Ordering::Relaxed)))
        .with_signatures(Signatures::for_operators(Arc::new(|id| Ok(key_with_permission(id)))))
        .with_audit(audit);
    let limits = ListenLimits::default();
    let server = HttpServer::start(listener, Switch::new(), limits, Arc::new(edge)).unwrap();
    Running { server, switch, requires_nonces }
}

impl Running {
    fn client(&self, secret: Option<&str>) -> AdminClient {
        let secret = secret.map(Secret::new);
        AdminClient::new(&format!("http://{}/", self.server.local()), secret, TIME)
    }

    async fn page(&self, path: &str) -> (u16, String) {
        let request = Request::get(path).body(Full::new(Bytes::new())).unwrap();
        let endpoint = Endpoint::new(self.server.local().to_string());
        let answer = endpoint.call(request, TIME).await.unwrap();
        (answer.status().as_u16(), String::from_utf8(answer.body().to_vec()).unwrap())
    }
}

const TIME: Duration = Duration::from_secs(20);

#[test]
fn the_role_admin_does_for_the_secret_and_no_other_does() {
    let address = "192.0.2.1:4000".parse().unwrap();
    for guard in [Guard::new(Some(Secret::new("a-secret-of-the-cluster"))), Guard::new(None)] {
        for (role, is_refused) in
            [(None, true), (Some(Role::Router), true), (Some(Role::Admin), false)]
        {
            let caller = Caller { address, is_encrypted: true, role };
            let connection_auth = ConnectionAuth::unauthenticated(address.ip());
            let admitted = guard.admit(&Request::new(()), caller, &connection_auth);
            assert_eq!(admitted.is_err(), is_refused, "{role:?}");
            assert_eq!(connection_auth.is_authenticated(), !is_refused);
        }
    }
}

fn refusal(result: Result<Value, CallError>) -> (u16, String) {
    match result {
        Err(CallError::Refused { status, text, .. }) => (status, text),
        other => panic!("not refused: {other:?}"),
    }
}

fn source(name: &str, is_backup: bool, region: Option<&str>) -> ArchivedSource {
    let region = region.map(str::to_owned);
    ArchivedSource { source: name.to_owned(), is_backup, cluster: None, region, vault: None }
}

#[tokio::test]
async fn calls_reach_the_backend() {
    let running = start(None).await;
    let client = running.client(None);
    for (path, call) in [
        ("/admin/status", AdminCall::Status),
        ("/admin/tables", AdminCall::Tables),
        ("/admin/regions", AdminCall::Regions { survivors: false }),
        ("/admin/regions?survivors=true", AdminCall::Regions { survivors: true }),
        ("/admin/replicas/t", AdminCall::Replicas { table: "t".to_owned() }),
        ("/admin/archive", AdminCall::Archived),
        ("/admin/archive?at_ms=7", AdminCall::ArchivedAt { at_ms: 7 }),
        ("/admin/restoring/t", AdminCall::Restoring { table: "t".to_owned() }),
        (
            "/admin/region/r/stranded?since_ms=5",
            AdminCall::StrandedTables { region: "r".to_owned(), since_ms: 5 },
        ),
        ("/admin/conflicts/a%2Eb", AdminCall::Conflicts { table: "a.b".to_owned() }),
        (
            "/admin/digest/t?partition=17",
            AdminCall::Digest { table: "t".to_owned(), partition: Some(17) },
        ),
        ("/admin/digest/t", AdminCall::Digest { table: "t".to_owned(), partition: None }),
        (
            "/admin/dump/t?partition=17&after=ab%3D",
            AdminCall::Dump { table: "t".into(), partition: 17, after: Some("ab=".into()) },
        ),
        ("/admin/digest/t/i", AdminCall::Digest { table: "t/i".to_owned(), partition: None }),
        (
            "/admin/entries/t/i?partition=18",
            AdminCall::Entries { table: "t".into(), index: "i".into(), partition: 18, after: None },
        ),
    ] {
        assert_eq!(client.get(path).await.unwrap(), json!(format!("{call:?}")), "{path}");
    }
    let region = "eu-west-1".to_owned();
    for (path, body, call) in [
        ("cluster/init", json!({"nodes": 9}), AdminCall::ClusterInit { nodes: Some(9) }),
        ("upgrade/finalize", Value::Null, AdminCall::FinalizeUpgrade),
        ("cluster/init", Value::Null, AdminCall::ClusterInit { nodes: None }),
        (
            "region/eu-west-1/fail",
            json!({"override_epoch": 4}),
            AdminCall::RegionFail {
                region: region.clone(),
                override_epoch: Some(4),
                without_majority: false,
                force: false,
            },
        ),
        (
            "region/eu-west-1/restore",
            json!({}),
            AdminCall::RegionRestore { region: region.clone(), force: false },
        ),
        (
            "region/eu-west-1/evacuate",
            json!({"target": "a"}),
            AdminCall::RegionEvacuate {
                region,
                target: Some("a".to_owned()),
                abort: false,
                keep_regional: false,
                force: false,
            },
        ),
        ("node/drain", json!({"node": 3}), AdminCall::NodeDrain { node: 3 }),
        (
            "restore",
            json!({"source": "t", "to": "u", "at_ms": 5, "all_settings": true, "region": "r"}),
            AdminCall::Restore {
                from: source("t", false, Some("r")),
                to: "u".to_owned(),
                at_ms: Some(5),
                kind: RestoreKind::AllSettings,
            },
        ),
        (
            "rewrap",
            json!({"cluster": "c", "region": "r", "vault": "v"}),
            AdminCall::Rewrap {
                cluster: Some("c".to_owned()),
                region: Some("r".to_owned()),
                vault: Some("v".to_owned()),
            },
        ),
        (
            "compare",
            json!({"source": "7", "backup": true, "restored": "u", "partition": 17, "at_ms": 5}),
            AdminCall::Compare {
                from: source("7", true, None),
                restored: "u".to_owned(),
                partition: 17,
                at_ms: 5,
            },
        ),
        (
            "table/swap",
            json!({"first": "t", "second": "u"}),
            AdminCall::TableSwap { first: "t".to_owned(), second: "u".to_owned() },
        ),
        ("table/drop", json!({"table": "u"}), AdminCall::TableDrop { table: "u".to_owned() }),
        (
            "table/drop",
            json!({"table": "u", "force": true}),
            AdminCall::TableForceDrop { table: "u".to_owned() },
        ),
        (
            "table/set-rpo",
            json!({"table": "t", "rpo_limit_ms": 5000}),
            set_rpo(Some(RpoLimit::MIN)),
        ),
        ("table/set-rpo", json!({"table": "t", "rpo_limit_ms": null}), set_rpo(None)),
    ] {
        let answer = client.post(&format!("/admin/{path}"), &body).await.unwrap();
        assert_eq!(answer, json!(format!("{call:?}")), "{path}");
    }
}

fn set_rpo(limit: Option<RpoLimit>) -> AdminCall {
    AdminCall::TableSetRpo { table: "t".to_owned(), limit }
}

#[tokio::test]
async fn an_rpo_limit_is_validated_and_needs_the_operate_permission() {
    let running = start(None).await;
    let client = running.client(None);
    for (body, why) in [
        (
            json!({"table": "t", "limit_ms": 5000}),
            "`rpo_limit_ms` is required; null removes the limit",
        ),
        (
            json!({"table": "t", "rpo_limit_ms": "5s"}),
            r#"`rpo_limit_ms`: invalid type: string "5s", expected u64"#,
        ),
        (
            json!({"table": "t", "rpo_limit_ms": 4999}),
            "an RPO limit must be at least 5s and at most 24h",
        ),
    ] {
        assert_eq!(
            refusal(client.post("/admin/table/set-rpo", &body).await),
            (400, why.to_owned())
        );
    }
    let uri = "/admin/table/set-rpo".parse().unwrap();
    let parsed = calls::parse(&Method::POST, &uri, &json!({"table": "t", "rpo_limit_ms": null}));
    assert_eq!(parsed.unwrap().permission, AdminPermission::Operate);
}

#[tokio::test]
async fn what_changes_something_or_is_refused_is_in_the_audit_log() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("audit.log");
    let config = crate::audit::AuditConfig {
        file: file.clone(),
        file_bytes_max: 0,
        files_max: 1,
        tables: Vec::new(),
    };
    let audit = AuditLog::open(&config).unwrap();
    let secret = "a-secret-of-the-cluster";
    let running = start_with(Some(Secret::new(secret)), Some(audit.clone())).await;
    let client = running.client(Some(secret));
    client.get("/admin/status").await.unwrap();
    client.get("/admin/dump/t?partition=17&after=a-key").await.unwrap();
    client.post("/admin/node/drain", &json!({"node": 3})).await.unwrap();
    client.post("/admin/node/remove", &json!({"node": 9})).await.unwrap_err();
    running.client(Some("another-secret-it-is")).get("/admin/status").await.unwrap_err();
    audit.settle(TIME).await;
    let text = std::fs::read_to_string(file).unwrap();
    assert!(!text.contains("secret-") && !text.contains("a-key"), "{text}");
    let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let told = lines
        .map(|line| json!([line["operation"], line["user"], line["result"], line["parameters"]]));
    let user = "cluster secret";
    let expected = [
        json!(["GET /admin/dump/t", user, "ok", null]),
        json!(["POST /admin/node/drain", user, "ok", {"node": 3}]),
        json!(["POST /admin/node/remove", user, "Conflict", {"node": 9}]),
        json!(["GET /admin/status", null, "Forbidden", null]),
    ];
    assert_eq!(told.collect::<Vec<Value>>(), expected);
}

#[tokio::test]
async fn refusals_carry_a_status_and_a_text() {
    let running = start(None).await;
    let client = running.client(None);
    let missing = (404, "no table none".to_owned());
    assert_eq!(refusal(client.get("/admin/conflicts/none").await), missing);
    assert_eq!(refusal(client.get("/admin/lag").await), (503, "no leader".to_owned()));
    assert_eq!(refusal(client.get("/admin/nothing").await).0, 404);
    assert_eq!(refusal(client.get("/admin/dump/t").await), (400, "`partition` is needed".into()));
    let removed = client.post("/admin/node/remove", &json!({"node": 9})).await;
    assert_eq!(refusal(removed), (409, "not drained".to_owned()));
    let wrong = client.post("/admin/node/add", &json!({"node": "x"})).await;
    assert_eq!(
        refusal(wrong),
        (400, r#"`node`: invalid type: string "x", expected u64"#.to_owned())
    );
    for (body, why) in [
        (json!({"to": "u"}), "missing field `source`"),
        (json!({"source": "t"}), "missing field `to`"),
        (json!({"source": 1, "to": "u"}), "`source`: invalid type: integer `1`, expected a string"),
        (
            json!({"source": "t", "to": "u", "all_settings": 1}),
            "`all_settings`: invalid type: integer `1`, expected a boolean",
        ),
        (
            json!({"source": "t", "to": "u", "at_ms": "x"}),
            r#"`at_ms`: invalid type: string "x", expected u64"#,
        ),
    ] {
        let wrong = client.post("/admin/restore", &body).await;
        assert_eq!(refusal(wrong), (400, why.to_owned()));
    }
}

#[tokio::test]
async fn the_secret_is_needed_except_for_health_and_metrics() {
    let running = start(Some(Secret::new("the-right-secret-it-is"))).await;
    for wrong in [None, Some("the-right-secret-it-i"), Some("the-right-secret-it-is-not")] {
        let (status, text) = refusal(running.client(wrong).get("/admin/status").await);
        assert_eq!((status, text.as_str()), (403, "the cluster secret is missing or wrong"));
    }
    let right = running.client(Some("the-right-secret-it-is"));
    assert!(right.get("/admin/status").await.is_ok());
    assert_eq!(running.page("/health/live").await.0, 200);
    assert_eq!(running.page("/health/ready").await, (200, "ready".to_owned()));
    metrics::counter!("meridian_admin_test_total").increment(1);
    assert!(running.page("/metrics").await.1.contains("meridian_admin_test_total 1"));
}

#[tokio::test]
async fn a_signed_call_is_limited_to_the_permissions_of_its_access_key() {
    let running = start(Some(Secret::new("the-right-secret-it-is"))).await;
    let signing = |id: &str, secret: &str| {
        let id = id.to_owned();
        let secret = secret.to_owned();
        running.client(None).with_access_key(AccessKey { id, secret, token: None })
    };
    for (right, may) in [
        ("look", [true, false, false]),
        ("operate", [true, true, false]),
        ("identities", [true, false, true]),
    ] {
        let client = signing(right, "hush");
        let read = client.get("/admin/status?a=b%2Fc").await;
        let operated = client.post("/admin/node/drain", &json!({"node": 3})).await;
        let managed = client.post("/admin/user/alice/add", &Value::Null).await;
        for (answer, may) in [read, operated, managed].into_iter().zip(may) {
            assert_eq!(answer.is_ok(), may, "{right}: {answer:?}");
            if !may {
                let (status, text) = refusal(answer);
                assert!(status == 403 && text.contains("needs the permission `"), "{text}");
            }
        }
    }
    let (status, text) = refusal(signing("look", "hash").get("/admin/status").await);
    assert!(status == 403 && text.contains("signature we calculated does not match"), "{text}");
    let (status, text) = refusal(signing("unknown", "hush").get("/admin/status").await);
    assert!(status == 403 && text.contains("security token"), "{text}");
}

#[tokio::test]
async fn notices_are_validated_and_need_the_cluster_secret() {
    const SECRET: &str = "a-secret-of-the-cluster";
    let running = start(Some(Secret::new(SECRET))).await;
    let router = running.client(Some(SECRET));
    let none = json!({"notices": []});
    assert_eq!(
        router.post(NOTICES_PATH, &none).await.unwrap(),
        "Notices(Notices { notices: [], abandoned: {} })"
    );
    let (status, text) = refusal(router.post(NOTICES_PATH, &json!({"notices": [{}]})).await);
    assert_eq!((status, text.as_str()), (400, "`notices[0]`: missing field `group`"));
    assert_eq!(refusal(running.client(None).post(NOTICES_PATH, &none).await).0, 403);
    let key = AccessKey { id: "operate".to_owned(), secret: "hush".to_owned(), token: None };
    let operator = running.client(None).with_access_key(key);
    let (status, text) = refusal(operator.post(NOTICES_PATH, &none).await);
    assert!(status == 403 && text.starts_with("only routers post notices"), "{text}");
}

#[tokio::test]
async fn calls_about_identities_are_understood() {
    let running = start(None).await;
    let client = running.client(None);
    let holder = |kind, name: &str| Holder { kind, name: name.to_owned() };
    let alice = holder(Kind::User, "alice");
    let text = |text: &str| text.to_owned();
    let admin = [AdminPermission::Read, AdminPermission::Operate];
    for (path, body, change) in [
        (
            "user/alice/add",
            json!({"admin": ["look", "operate"]}),
            Change::Add { holder: alice.clone(), admin: admin.into() },
        ),
        (
            "user/alice/add",
            json!({"admin": ["read", "operate"]}),
            Change::Add { holder: alice.clone(), admin: admin.into() },
        ),
        ("role/r/remove", Value::Null, Change::Remove { holder: holder(Kind::Role, "r") }),
        (
            "group/g/leave",
            json!({"user": "alice"}),
            Change::Join { user: text("alice"), group: text("g"), is_member: false },
        ),
        (
            "policy/p/put",
            json!({"document": "{}", "user": "alice"}),
            Change::PutPolicy {
                name: text("p"),
                document: text("{}"),
                holder: Some(alice.clone()),
            },
        ),
        (
            "policy/p/attach",
            json!({"user": "alice"}),
            Change::Attach { policy: text("p"), holder: alice.clone(), is_attached: true },
        ),
        ("key/K/off", Value::Null, Change::SwitchKey { id: text("K"), is_on: false }),
    ] {
        let answer = client.post(&format!("/admin/{path}"), &body).await.unwrap();
        let call = AdminCall::Identities(IdentityCall::Change(change));
        assert_eq!(answer, json!(format!("{call:?}")), "{path}");
    }
    for (path, body, status, why) in [
        (
            "user/alice/add",
            json!({"admin": ["root"]}),
            400,
            "it may have read, operate and identities",
        ),
        ("key/add", json!({}), 400, "`user`, `group` or `role` is required"),
        ("key/add", json!({"user": "a", "role": "b"}), 400, "only one of"),
        ("user/alice/paint", json!({}), 404, "no such admin call"),
    ] {
        let refused = refusal(client.post(&format!("/admin/{path}"), &body).await);
        assert!(refused.0 == status && refused.1.contains(why), "{refused:?}");
    }
}

#[tokio::test]
async fn a_black_hole_is_answered_first_and_shows_as_not_ready() {
    let running = start(None).await;
    let client = running.client(None);
    for on in [true, false] {
        let answer = client.post("/admin/blackhole", &json!({ "on": on })).await.unwrap();
        assert_eq!(answer, json!({ "blackhole": on }));
        let deadline = tokio::time::Instant::now() + TIME;
        while running.switch.is_on() != on {
            assert!(tokio::time::Instant::now() < deadline, "the switch was not set");
            tokio::task::yield_now().await;
        }
        assert_eq!(running.page("/health/ready").await.0, if on { 503 } else { 200 });
        let check = http::Request::options("/health/ready").body(Default::default()).unwrap();
        let endpoint = meridian_client::http::Endpoint::new(running.server.local().to_string());
        assert_eq!(endpoint.call(check, TIME).await.unwrap().status(), if on { 503 } else { 200 });
    }
    let wrong = client.post("/admin/blackhole", &json!({})).await;
    assert_eq!(refusal(wrong).0, 400);
}

#[tokio::test]
async fn errors_carry_a_code() {
    let running = start(None).await;
    for (path, code) in [
        ("/admin/conflicts/none", "table_not_found"),
        ("/admin/lag", "unavailable"),
        ("/admin/nothing", "unknown_route"),
        ("/admin/regions?survivors=yes", "invalid_request"),
    ] {
        let response: Value = serde_json::from_str(&running.page(path).await.1).unwrap();
        assert_eq!(response["code"], code, "{path}");
    }
    let protected = start(Some(Secret::new("the-right-secret-it-is"))).await;
    assert!(protected.page("/admin/status").await.1.contains(r#""code":"secret_required""#));
}

#[tokio::test]
async fn a_wrongly_typed_request_is_not_guessed_at() {
    let running = start(None).await;
    let client = running.client(None);
    let evacuate = "/admin/region/eu/evacuate";
    let fault = "/admin/faults/start";
    let in_zone = json!({"id": "f", "kind": "crash", "target": {"region": "eu", "zone": 1}, "duration_ms": 1});
    for (path, body, start) in [
        (evacuate, json!({"abort": "true"}), "`abort`: "),
        (evacuate, json!("abort"), "the body must be a JSON object"),
        (fault, in_zone, "`target.zone`: "),
    ] {
        let (status, text) = refusal(client.post(path, &body).await);
        assert!(status == 400 && text.starts_with(start), "{text}");
    }
    let lenient = client.post(evacuate, &json!({"abort": null, "added_later": 1})).await;
    assert_eq!(lenient.unwrap(), client.post(evacuate, &Value::Null).await.unwrap());
}

#[tokio::test]
async fn every_described_route_exists_and_names_each_wrongly_typed_field() {
    let running = start(None).await;
    let description = running.client(None).send(&meridian_admin::calls::openapi()).await.unwrap();
    let mut checked = 0;
    for (path, operations) in description["paths"].as_object().unwrap() {
        if path.starts_with("/admin/router/") {
            continue;
        }
        let (method, operation) = operations.as_object().unwrap().iter().next().unwrap();
        let method: Method = method.to_uppercase().parse().unwrap();
        let uri = path.replace(['{', '}'], "").parse().unwrap();
        assert_ne!(action(&method, &uri, &Value::Null), Err(Unroutable::NotFound), "{path}");
        let request = &operation["requestBody"]["content"]["application/json"]["schema"];
        let Some(reference) = request["$ref"].as_str() else { continue };
        let schema = description.pointer(&reference[1..]).unwrap();
        let parts = schema["oneOf"].as_array().into_iter().flatten().chain([schema]);
        for field in parts.flat_map(|part| part["properties"].as_object().unwrap().keys()) {
            // No field of a request takes a fraction.
            let mut body = json!({ field: 0.5 });
            body.as_object_mut().unwrap().entry("user").or_insert("alice".into());
            let result = action(&method, &uri, &body);
            let is_named = matches!(&result, Err(Unroutable::Invalid(text)) if text.starts_with(&format!("`{field}`: ")));
            assert!(is_named, "{path} {field}: {result:?}");
            checked += 1;
        }
    }
    assert!(checked > 50, "{checked}");
}
