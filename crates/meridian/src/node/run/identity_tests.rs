//! Identities that a cluster of two regions keeps, over sockets: who signs with them, and what that is good for.

use super::tests::{TIME, config};
use super::*;
use meridian_admin::client::{AdminClient, CallError};
use meridian_client::http::Endpoint;
use meridian_client::{AccessKey, Secret};
use serde_json::{Value, json};

const SECRET: &str = "the-secret-of-the-cluster";
/// Lets a user reach the items of its own partition key (AWS: fine-grained access control).
const TENANT: &str = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow",
    "Action":["dynamodb:GetItem","dynamodb:PutItem"],
    "Resource":"arn:aws:dynamodb:*:000000000000:table/shared",
    "Condition":{"ForAllValues:StringEquals":{"dynamodb:LeadingKeys":"${aws:username}"}}}}"#;
const ALL: &str = r#"{"Statement":{"Effect":"Allow","Action":"*","Resource":"*"}}"#;

/// The only node of a region.
async fn start(id: u64, region: &str, seeds: Vec<meridian_config::Address>) -> RunningNode {
    let config = NodeConfig {
        node_id: id,
        region: region.to_owned(),
        seeds,
        cluster_secret: Some(Secret::new(SECRET)),
        require_access_keys: true,
        require_s3_permissions: true,
        require_admin_nonces: id != 1,
        ..config("dev --listen 127.0.0.1:0 --in-memory --partitions 1")
    };
    RunningNode::start(config, Kind::Cluster).await.unwrap()
}

async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + TIME;
    while !holds().await {
        assert!(tokio::time::Instant::now() < deadline, "in vain: {what}");
        tokio::time::sleep(READY_POLL_INTERVAL).await;
    }
}

fn key(made: &Value) -> AccessKey {
    let field = |name: &str| made[name].as_str().map(str::to_owned);
    let id = field("access_key_id").unwrap();
    let secret = field("secret_access_key").unwrap();
    AccessKey { id, secret, token: field("session_token") }
}

impl RunningNode {
    fn operator(&self) -> AdminClient {
        AdminClient::new(&self.admin.local().to_string(), Some(Secret::new(SECRET)), TIME)
    }

    /// Sends a signed request; gives the kind of the error, or the answer.
    async fn ask_as(
        &self,
        key: &AccessKey,
        operation: &str,
        body: &Value,
    ) -> Result<Value, String> {
        let host = self.clients.local().to_string();
        let body = body.to_string();
        let scope = meridian_client::SigningScope { service: "dynamodb", region: "eu-test-1" };
        let mut request = http::Request::post("/").header("host", &host);
        for (name, value) in key.headers(scope, &[("host", &host)], "POST", "/", body.as_bytes()) {
            request = request.header(name, value);
        }
        let request = request.header("x-amz-target", format!("DynamoDB_20120810.{operation}"));
        let request = request.body(http_body_util::Full::new(body.into())).unwrap();
        let answer = Endpoint::new(host).call(request, TIME).await.unwrap();
        let value: Value = serde_json::from_slice(answer.body()).unwrap();
        let kind = value["__type"].as_str().and_then(|kind| kind.rsplit('#').next());
        kind.map_or(Ok(value.clone()), |kind| Err(kind.to_owned()))
    }
}

/// Makes a user with a policy, and an access key.
async fn make_user(operator: &AdminClient, name: &str, policy: &str) -> AccessKey {
    let post = async |path: String, body: Value| operator.post(&path, &body).await.unwrap();
    post(format!("/admin/user/{name}/add"), Value::Null).await;
    post("/admin/policy/own/put".to_owned(), json!({"user": name, "document": policy})).await;
    key(&post("/admin/key/add".to_owned(), json!({"user": name})).await)
}

fn item(tenant: &str) -> Value {
    json!({"TableName": "shared", "Item": {"tenant": {"S": tenant}, "note": {"S": "n"}}})
}

fn key_of(tenant: &str) -> Value {
    json!({"TableName": "shared", "Key": {"tenant": {"S": tenant}}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_access_key_of_one_region_signs_in_the_other_until_it_is_turned_off() {
    let one = start(1, "us-test-1", Vec::new()).await;
    let seed = one.node.context.options.addresses.peer.parse().unwrap();
    let two = start(2, "eu-test-1", vec![seed]).await;
    let operator = one.operator();
    eventually("bootstrap completes", async || {
        // The other node has called by then.
        operator.post("/admin/cluster/init", &json!({"nodes": 2})).await.is_ok()
    })
    .await;
    eventually("both are ready", async || one.node.ready().is_ok() && two.node.ready().is_ok())
        .await;
    // The first identity needs a connection to the other node.
    eventually("there is a first identity", async || {
        operator.post("/admin/group/first/add", &Value::Null).await.is_ok()
    })
    .await;
    let root = make_user(&operator, "root", ALL).await;
    let alice = make_user(&operator, "alice", TENANT).await;

    let table = json!({
        "TableName": "shared", "BillingMode": "PAY_PER_REQUEST",
        "AttributeDefinitions": [{"AttributeName": "tenant", "AttributeType": "S"}],
        "KeySchema": [{"AttributeName": "tenant", "KeyType": "HASH"}],
    });
    eventually("the other region knows the key", async || {
        two.ask_as(&root, "CreateTable", &table).await.is_ok()
    })
    .await;
    eventually("the table serves", async || {
        two.ask_as(&root, "PutItem", &item("bob")).await.is_ok()
    })
    .await;
    let importer = make_user(&operator, "importer", &ALL.replacen('*', "dynamodb:*", 1)).await;
    let import = json!({"S3BucketSource": {"S3Bucket": "lake"}, "InputFormat": "CSV",
        "TableCreationParameters": table});
    eventually("an import needs a permission on its bucket", async || {
        two.ask_as(&importer, "ImportTable", &import).await == Err("AccessDeniedException".into())
    })
    .await;
    eventually("the tenant writes", async || {
        two.ask_as(&alice, "PutItem", &item("alice")).await.is_ok()
    })
    .await;
    let own = two.ask_as(&alice, "GetItem", &key_of("alice")).await.unwrap();
    assert_eq!(own["Item"]["note"]["S"], "n");
    for (operation, body) in [
        ("GetItem", key_of("bob")),
        ("PutItem", item("bob")),
        ("Scan", json!({"TableName": "shared"})),
    ] {
        let refused = two.ask_as(&alice, operation, &body).await;
        assert_eq!(refused, Err("AccessDeniedException".to_owned()), "{operation}");
    }

    let listed = two.operator().get("/admin/identities").await.unwrap().to_string();
    assert!(listed.contains(&alice.id) && !listed.contains(&alice.secret), "{listed}");
    operator.post(&format!("/admin/key/{}/off", alice.id), &Value::Null).await.unwrap();
    let refusal = Err("UnrecognizedClientException".to_owned());
    eventually("the key is refused", async || {
        two.ask_as(&alice, "GetItem", &key_of("alice")).await == refusal
    })
    .await;
    assert!(two.ask_as(&root, "GetItem", &key_of("alice")).await.is_ok());

    temporary_keys_have_an_end_and_a_token(&two).await;
    operators_are_limited_to_their_permissions(&two).await;
    for (region, expected) in [(&one, json!(true)), (&two, Value::Null)] {
        eventually("only a node that requires no nonces reports it", async || {
            let status = region.operator().get("/admin/status").await;
            status.is_ok_and(|status| status["identities"][0]["accepts_replays"] == expected)
        })
        .await;
    }
    a_node_that_has_not_joined_refuses_no_key(&two, &root).await;
    two.stop().await;
    one.stop().await;
}

async fn a_node_that_has_not_joined_refuses_no_key(seed: &RunningNode, key: &AccessKey) {
    let new =
        start(3, "eu-test-1", vec![seed.node.context.options.addresses.peer.parse().unwrap()])
            .await;
    let early = new.ask_as(key, "GetItem", &key_of("bob")).await;
    assert_eq!(early, Err("ServiceUnavailableException".to_owned()));
    let signer =
        AdminClient::new(&new.admin.local().to_string(), None, TIME).with_access_key(key.clone());
    let early = signer.get("/admin/status").await;
    assert!(matches!(early, Err(CallError::Refused { status: 503, .. })), "{early:?}");
    new.stop().await;
}

async fn temporary_keys_have_an_end_and_a_token(region: &RunningNode) {
    let operator = region.operator();
    operator.post("/admin/role/batch/add", &Value::Null).await.unwrap();
    let put = json!({"role": "batch", "document": ALL});
    operator.post("/admin/policy/own/put", &put).await.unwrap();
    let endless = operator.post("/admin/key/add", &json!({"role": "batch"})).await;
    assert!(matches!(endless, Err(CallError::Refused { status: 400, .. })), "{endless:?}");
    let ask = async |key: &AccessKey| region.ask_as(key, "GetItem", &key_of("bob")).await;
    let issue = async |seconds: u64| {
        let body = json!({"role": "batch", "seconds": seconds});
        key(&operator.post("/admin/key/add", &body).await.unwrap())
    };
    let long = issue(600).await;
    eventually("the temporary key signs", async || ask(&long).await.is_ok()).await;
    let without = AccessKey { token: None, ..long.clone() };
    assert_eq!(ask(&without).await, Err("UnrecognizedClientException".to_owned()));
    let short = issue(1).await;
    eventually("the temporary key ends", async || {
        ask(&short).await == Err("ExpiredTokenException".to_owned())
    })
    .await;
}

async fn operators_are_limited_to_their_permissions(region: &RunningNode) {
    let operator = region.operator();
    operator.post("/admin/user/watch/add", &json!({"admin": ["look"]})).await.unwrap();
    let made = operator.post("/admin/key/add", &json!({"user": "watch"})).await.unwrap();
    let watch =
        AdminClient::new(&region.admin.local().to_string(), None, TIME).with_access_key(key(&made));
    eventually("a reader may read", async || watch.get("/admin/status").await.is_ok()).await;
    let refused = watch.post("/admin/node/drain", &json!({"node": 1})).await;
    assert!(matches!(refused, Err(CallError::Refused { status: 403, .. })), "{refused:?}");
}
