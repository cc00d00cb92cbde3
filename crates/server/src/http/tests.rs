//! Tests of `http`.

mod sts;

use super::*;
use crate::listener::{HttpServer, ListenLimits};
use http_body_util::Full;
use meridian_client::http::Endpoint;
use meridian_transport::Switch;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Answers with the target and the size of the body.
struct Echo;

#[async_trait]
impl RequestHandler for Echo {
    async fn handle(
        &self,
        target: &str,
        body: Bytes,
        _: Option<Sender>,
        resources: Option<&mut BTreeSet<String>>,
        _: Option<&meridian_routing::fencing::Tokens>,
    ) -> OperationResponse {
        assert_ne!(target, "DynamoDB_20120810.Panic");
        if let Some(resources) = resources {
            resources.insert("notes".to_owned());
        }
        if target == "DynamoDB_20120810.DeleteItem" {
            return OperationResponse::of(&ApiError::AccessDenied("no right".to_owned()));
        }
        for stage in [timing::Stage::Queued, timing::Stage::Admitted] {
            if target == format!("{stage:?}") {
                timing::record(|timing| timing.stage = stage);
                let wait_ms = if stage == timing::Stage::Queued { 60_000 } else { 400 };
                tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            }
        }
        let status = if target.is_empty() { 400 } else { 200 };
        OperationResponse {
            status,
            body: Bytes::from(format!("{target} {}", body.len())),
            error: None,
            resend_to: None,
            hold: None,
        }
    }

    async fn ready(&self) -> Result<(), String> {
        Err("waiting for a leader".to_owned())
    }

    fn health(&self) -> Option<ProbeHealth> {
        Some(ProbeHealth { degraded_ms: Some(3_200), ..ProbeHealth::default() })
    }

    async fn region_ready(&self) -> Result<(), String> {
        Err("the region is Lost".to_owned())
    }
}

async fn serve(edge: DynamoEdge) -> HttpServer {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    HttpServer::start(listener, Switch::new(), ListenLimits::default(), Arc::new(edge)).unwrap()
}

async fn start(limits: EdgeLimits) -> HttpServer {
    serve(DynamoEdge::new("us-east-1", Arc::new(Echo), limits)).await
}

#[tokio::test]
async fn where_keys_are_known_only_signed_requests_pass() {
    use crate::credentials::tests::{signatures, signed_for};
    let edge = DynamoEdge::new("us-east-1", Arc::new(Echo), EdgeLimits::default());
    let server = serve(edge.with_signatures(Some(signatures()))).await;
    let ask = async |secret: &str| {
        let (head, ()) = signed_for("ListTables", secret, "{}").into_parts();
        let request = Request::from_parts(head, Full::new(Bytes::from_static(b"{}")));
        let endpoint = Endpoint::new(server.local().to_string());
        let answer = endpoint.call(request, Duration::from_secs(20)).await.unwrap();
        (answer.status().as_u16(), String::from_utf8_lossy(answer.body()).into_owned())
    };
    assert_eq!(ask("hush").await, (200, "DynamoDB_20120810.ListTables 2".to_owned()));
    let (status, body) = ask("wrong").await;
    assert!(status == 400 && body.contains("InvalidSignatureException"), "{body}");
    // The body is not parsed, even if it is not JSON.
    let (head, body) = raw(&server, &post("x-amz-target: DynamoDB_20120810.X\r\n", "}{")).await;
    assert!(head.starts_with("http/1.1 400"), "{head}");
    assert!(body.contains("MissingAuthenticationToken"), "{body}");
    let (head, _) = raw(&server, b"GET / HTTP/1.1\r\nhost: t\r\nconnection: close\r\n\r\n").await;
    assert!(head.starts_with("http/1.1 200"), "{head}");
}

#[tokio::test]
async fn who_cannot_be_right_is_refused_without_their_body() {
    use crate::credentials::tests::signatures;
    let edge = DynamoEdge::new("us-east-1", Arc::new(Echo), EdgeLimits::default());
    let server = serve(edge.with_signatures(Some(signatures()))).await;
    // The body never comes.
    let head = "POST / HTTP/1.1\r\nhost: t\r\ncontent-length: 16000000\r\n\r\n{";
    let (head, body) = raw(&server, head.as_bytes()).await;
    assert!(head.contains("connection: close"), "{head}");
    assert!(body.contains("MissingAuthenticationToken"), "{body}");
}

#[tokio::test]
async fn only_a_queued_request_is_dropped_when_its_client_leaves() {
    let server = start(EdgeLimits::default()).await;
    for (stage, expected) in [("Queued", "x-amz-retry-after: 250"), ("Admitted", "Admitted 2")] {
        let mut client = TcpStream::connect(server.local()).await.unwrap();
        client.write_all(&post(&format!("x-amz-target: {stage}\r\n"), "{}")).await.unwrap();
        client.shutdown().await.unwrap();
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert!(response.contains(expected), "{response}");
    }
}

#[tokio::test]
async fn what_finds_no_memory_is_throttled() {
    let limits = EdgeLimits { memory_bytes_max: 1000, ..EdgeLimits::default() };
    let server = serve(DynamoEdge::new("us-east-1", Arc::new(Echo), limits)).await;
    let (head, body) = raw(&server, &post("x-amz-target: A.B\r\n", &"x".repeat(999))).await;
    assert!(head.starts_with("http/1.1 400"), "{head}");
    assert!(body.contains("#ThrottlingException"), "{body}");
    // The client cannot send this much unless the server reads it.
    let (_, body) = raw(&server, &post("x-amz-target: A.B\r\n", &"x".repeat(15 << 20))).await;
    assert!(body.contains("#ThrottlingException"), "{body}");
    // All of it was given back.
    for _ in 0..10 {
        let (_, body) = raw(&server, &post("x-amz-target: A.B\r\n", &"x".repeat(300))).await;
        assert_eq!(body, "A.B 300");
    }
}

#[tokio::test]
async fn refusals_and_management_are_in_the_audit_log() {
    use crate::audit::AuditConfig;
    use crate::credentials::tests::{signatures, signed_for};
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("audit.log");
    let tables = vec!["music".to_owned()];
    let config = AuditConfig { file: file.clone(), file_bytes_max: 0, files_max: 1, tables };
    let audit = AuditLog::open(&config).unwrap();
    let edge = DynamoEdge::new("us-east-1", Arc::new(Echo), EdgeLimits::default());
    let edge = edge.with_signatures(Some(signatures())).with_audit(Some(audit.clone()));
    let server = serve(edge).await;
    let mut ids = Vec::new();
    for (operation, secret) in
        [("GetItem", "hush"), ("ListTables", "hush"), ("GetItem", "wrong"), ("DeleteItem", "hush")]
    {
        let (head, ()) = signed_for(operation, secret, "{}").into_parts();
        let request = Request::from_parts(head, Full::new(Bytes::from_static(b"{}")));
        let endpoint = Endpoint::new(server.local().to_string());
        let answer = endpoint.call(request, Duration::from_secs(20)).await.unwrap();
        ids.push(answer.headers()["x-amzn-requestid"].to_str().unwrap().to_owned());
    }
    audit.settle(Duration::from_secs(20)).await;
    let text = std::fs::read_to_string(file).unwrap();
    let read = |line: &str| serde_json::from_str::<serde_json::Value>(line).unwrap();
    let lines: Vec<serde_json::Value> = text.lines().map(read).collect();
    let told = |line: &serde_json::Value| {
        let part = |name: &str| line[name].as_str().unwrap_or("none").to_owned();
        [part("request_id"), part("operation"), part("user"), part("result")].join(" ")
    };
    let alice = "arn:aws:iam::000000000000:user/AKID";
    let expected = [
        format!("{} ListTables {alice} ok", ids[1]),
        format!("{} GetItem none InvalidSignatureException", ids[2]),
        format!("{} DeleteItem {alice} AccessDeniedException", ids[3]),
    ];
    assert_eq!(lines.iter().map(told).collect::<Vec<_>>(), expected);
    assert!(lines.iter().all(|line| line["access_key_id"] == "AKID"), "{text}");
    assert_eq!(lines[2]["resources"], serde_json::json!(["notes"]));
}

/// The status line and the headers, lower case, then the body.
async fn raw(server: &HttpServer, request: &[u8]) -> (String, String) {
    let mut stream = TcpStream::connect(server.local()).await.unwrap();
    stream.write_all(request).await.unwrap();
    let mut answer = String::new();
    let reading = stream.read_to_string(&mut answer);
    tokio::time::timeout(Duration::from_secs(20), reading).await.unwrap().unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_ascii_lowercase(), body.to_owned())
}

fn post(headers: &str, body: &str) -> Vec<u8> {
    format!(
        "POST / HTTP/1.1\r\nhost: t\r\nconnection: close\r\n{headers}content-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

#[tokio::test]
async fn an_operation_is_answered_as_dynamodb_does() {
    let server = start(EdgeLimits::default()).await;
    let headers = "x-amz-target: DynamoDB_20120810.GetItem\r\n\
                   content-type: application/x-amz-json-1.0\r\n";
    let (head, body) = raw(&server, &post(headers, "{}")).await;
    assert_eq!(body, "DynamoDB_20120810.GetItem 2");
    assert!(head.starts_with("http/1.1 200"), "{head}");
    assert!(head.contains("content-type: application/x-amz-json-1.0"), "{head}");
    let crc = format!("x-amz-crc32: {}", crc32fast::hash(body.as_bytes()));
    assert!(head.contains(&crc), "{head}");
    let id = head.lines().find_map(|l| l.strip_prefix("x-amzn-requestid: ")).unwrap();
    assert_eq!(id.len(), 52);
    assert!(head.contains("\r\nserver: server\r\n"), "{head}");
}

#[tokio::test]
async fn a_panic_is_an_internal_server_error_with_an_id() {
    let server = start(EdgeLimits::default()).await;
    let (head, body) = raw(&server, &post("x-amz-target: DynamoDB_20120810.Panic\r\n", "{}")).await;
    assert!(head.starts_with("http/1.1 500"), "{head}");
    assert!(head.contains("x-amzn-requestid: "), "{head}");
    assert!(body.contains("#InternalServerError"), "{body}");
}

#[tokio::test]
async fn too_large_bodies_are_refused_announced_or_not() {
    let server = start(EdgeLimits::default()).await;
    let announced = "POST / HTTP/1.1\r\nhost: t\r\ncontent-length: 99999999999\r\n\r\n";
    let (head, body) = raw(&server, announced.as_bytes()).await;
    assert!(head.starts_with("http/1.1 413"), "{head}");
    assert_eq!(body, "");

    let mut stream = TcpStream::connect(server.local()).await.unwrap();
    let (mut reader, mut writer) = stream.split();
    let chunk = vec![b'x'; 1 << 20];
    let sending = async {
        let head = b"POST / HTTP/1.1\r\nhost: t\r\ntransfer-encoding: chunked\r\n\r\n";
        writer.write_all(head).await?;
        for _ in 0..(limits::BODY_BYTES_MAX >> 20) + 2 {
            writer.write_all(format!("{:x}\r\n", chunk.len()).as_bytes()).await?;
            writer.write_all(&chunk).await?;
            writer.write_all(b"\r\n").await?;
        }
        std::io::Result::Ok(())
    };
    let mut line = [0u8; 12];
    let (_, read) = tokio::join!(sending, reader.read_exact(&mut line));
    read.unwrap();
    assert_eq!(&line, b"HTTP/1.1 413");
}

#[tokio::test]
async fn a_half_sent_body_times_out() {
    let server =
        start(EdgeLimits { body: Duration::from_millis(50), ..EdgeLimits::default() }).await;
    let half = "POST / HTTP/1.1\r\nhost: t\r\ncontent-length: 10\r\n\r\n{\"a\"";
    let (head, body) = raw(&server, half.as_bytes()).await;
    assert!(head.starts_with("http/1.1 408"), "{head}");
    assert!(body.contains("did not arrive in time"), "{body}");
}

#[tokio::test]
async fn other_methods_and_paths() {
    let server = start(EdgeLimits::default()).await;
    let endpoint = Endpoint::new(server.local().to_string());
    let ask = |method: Method, path: &str| {
        let request = Request::builder().method(method).uri(path).header("origin", "http://a");
        let request = request.body(Full::new(Bytes::new())).unwrap();
        let asked = endpoint.call(request, Duration::from_secs(20));
        async move {
            let answer = asked.await.unwrap();
            (answer.status().as_u16(), String::from_utf8(answer.body().to_vec()).unwrap())
        }
    };
    let healthy = "healthy: dynamodb.us-east-1.amazonaws.com ".to_owned();
    assert_eq!(ask(Method::GET, "/").await, (200, healthy));
    assert_eq!(ask(Method::GET, "/health/live").await.0, 200);
    assert_eq!(ask(Method::GET, "/health/ready").await, (503, "waiting for a leader".to_owned()));
    assert_eq!(ask(Method::GET, "/health/region").await, (503, "the region is Lost".to_owned()));
    let probe = Request::get("/health/ready").body(Full::default()).unwrap();
    let probed = endpoint.call(probe, Duration::from_secs(20)).await.unwrap();
    assert_eq!(probed.headers()["x-meridian-health"], "verdict=healthy, degraded=3200");
    assert_eq!(ask(Method::OPTIONS, "/").await.0, 200);
    for (path, status) in [("/health/live", 200), ("/health/ready", 503), ("/health/region", 503)] {
        assert_eq!(ask(Method::OPTIONS, path).await.0, status, "{path}");
        let preflight = Request::options(path).header("access-control-request-method", "GET");
        let preflight = preflight.body(Full::default()).unwrap();
        let response = endpoint.call(preflight, Duration::from_secs(20)).await.unwrap();
        assert_eq!(response.status(), 200, "{path}");
        assert_eq!(response.headers()["access-control-allow-methods"], "POST, GET");
    }
    let unknown = (404, "<UnknownOperationException/>\n".to_owned());
    assert_eq!(ask(Method::PUT, "/").await, unknown);
    assert_eq!(ask(Method::POST, "/").await, (400, " 0".to_owned()));
}

#[tokio::test]
async fn a_response_names_its_region_unless_a_router_does() {
    let server = start(EdgeLimits::default()).await;
    for (fencing, is_named) in [("", true), ("x-meridian-fencing: \r\n", false)] {
        let request = format!(
            "POST / HTTP/1.1\r\nhost: t\r\nx-amz-target: D.GetItem\r\n{fencing}content-length: 2\r\n\
             connection: close\r\n\r\n{{}}"
        );
        let (head, _) = raw(&server, request.as_bytes()).await;
        assert_eq!(head.contains("x-meridian-region: us-east-1"), is_named, "{head}");
    }
}

#[tokio::test]
async fn what_is_no_operation_has_a_checksum_too() {
    let server = start(EdgeLimits::default()).await;
    let get = b"GET / HTTP/1.1\r\nhost: t\r\nconnection: close\r\n\r\n";
    let (head, _) = raw(&server, get).await;
    assert!(head.contains("x-amz-crc32: 3128867991"), "{head}");
    let of_another = "x-amz-target: DynamoDB_20120810.GetItem\r\n\
                      content-type: application/x-amz-json-1.1\r\n";
    let (head, body) = raw(&server, &post(of_another, "{}")).await;
    assert!(head.starts_with("http/1.1 404"), "{head}");
    assert!(head.contains("x-amz-crc32: 3552371480"), "{head}");
    assert_eq!(body, "<UnknownOperationException/>\n");
}

#[tokio::test]
async fn bytes_that_are_no_http_are_refused() {
    let server = start(EdgeLimits::default()).await;
    let (head, _) = raw(&server, b"\x16\x03\x01\x02\x00\x01\x00\r\n\r\n").await;
    assert!(head.starts_with("http/1.1 400"), "{head}");
}
