//! Tests of `GetCallerIdentity` over sockets.

use super::*;
use crate::audit::AuditConfig;
use crate::credentials::tests::{signatures, signed_now};
use http::request::Builder;
use meridian_access::User;

const FORM: &str = "Action=GetCallerIdentity&Version=2011-06-15";
const TIME: Duration = Duration::from_secs(20);

fn form() -> Builder {
    Request::post("/").header("content-type", "application/x-www-form-urlencoded; charset=utf-8")
}

fn edge_with_keys() -> DynamoEdge {
    let edge = DynamoEdge::new("us-east-1", Arc::new(Echo), EdgeLimits::default());
    edge.with_signatures(Some(signatures()))
}

/// The status and the body, with `ID` in place of the request id.
async fn send(server: &HttpServer, request: Builder, body: &str) -> (u16, String) {
    let request = request.body(Full::new(Bytes::from(body.to_owned()))).unwrap();
    let response = Endpoint::new(server.local().to_string()).call(request, TIME).await.unwrap();
    let id = response.headers()["x-amzn-requestid"].to_str().unwrap();
    let text = String::from_utf8_lossy(response.body()).replace(id, "ID");
    assert_eq!(response.headers()["content-type"] == "text/xml", text.starts_with('<'), "{text}");
    (response.status().as_u16(), text)
}

#[tokio::test]
async fn without_access_keys_the_caller_is_the_root_of_the_account() {
    let server = start(EdgeLimits::default()).await;
    let expected = "<GetCallerIdentityResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\">\
        <GetCallerIdentityResult><Arn>arn:aws:iam::000000000000:root</Arn>\
        <UserId>000000000000</UserId><Account>000000000000</Account></GetCallerIdentityResult>\
        <ResponseMetadata><RequestId>ID</RequestId></ResponseMetadata></GetCallerIdentityResponse>\n";
    let query = format!("/?{FORM}");
    for (request, body) in [(form(), FORM), (Request::get(&query), ""), (Request::post(&query), "")]
    {
        assert_eq!(send(&server, request, body).await, (200, expected.to_owned()));
    }
}

#[tokio::test]
async fn a_request_with_a_target_is_for_dynamodb_even_as_a_form() {
    let server = start(EdgeLimits::default()).await;
    let request = form().header("x-amz-target", "A.B");
    assert_eq!(send(&server, request, "{}").await, (200, "A.B 2".to_owned()));
}

#[tokio::test]
async fn other_actions_are_refused_by_name() {
    let server = start(EdgeLimits::default()).await;
    let expected = "<ErrorResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><Error>\
        <Type>Sender</Type><Code>InvalidAction</Code><Message>Could not find operation AssumeRole for \
        version 2011-06-15. Of STS, Meridian supports only GetCallerIdentity for version 2011-06-15.\
        </Message></Error><RequestId>ID</RequestId></ErrorResponse>\n";
    let refused = send(&server, form(), "Action=AssumeRole&Version=2011-06-15").await;
    assert_eq!(refused, (400, expected.to_owned()));
    for (body, part) in [
        ("Version=2011-06-15", "<Code>MissingAction</Code>"),
        ("Action=GetCallerIdentity", "for version NO_VERSION_SPECIFIED"),
        ("Action=%3Ca%3E%26%00%FF", "operation &lt;a&gt;&amp;\u{fffd}\u{fffd} for"),
        (&"&".repeat(70_000), "<Code>ValidationError</Code>"),
    ] {
        let (status, text) = send(&server, form(), body).await;
        assert!(status == 400 && text.contains(part), "{text}");
    }
}

#[tokio::test]
async fn a_signature_is_valid_only_for_its_service() {
    let server = serve(edge_with_keys()).await;
    let (status, text) = send(&server, signed_now(form(), "hush", "sts", FORM), FORM).await;
    let caller = "<Arn>arn:aws:iam::000000000000:user/AKID</Arn><UserId>AKID</UserId>";
    assert!(status == 200 && text.contains(caller), "{text}");
    let get = signed_now(Request::get(format!("/?{FORM}")), "hush", "sts", "");
    assert_eq!(send(&server, get, "").await, (200, text));

    for (request, part) in [
        (form(), "<Code>MissingAuthenticationToken</Code>"),
        (signed_now(form(), "wrong", "sts", FORM), "<Code>SignatureDoesNotMatch</Code>"),
        (signed_now(form(), "hush", "dynamodb", FORM), "correct service: 'sts'"),
    ] {
        let (status, text) = send(&server, request, FORM).await;
        assert!(status == 403 && text.contains(part), "{text}");
    }
    // The target is not among the signed headers, so that anybody who holds the request could add it.
    let request = signed_now(form(), "hush", "sts", "{}");
    let request = request.header("x-amz-target", "DynamoDB_20120810.ListTables");
    let (status, text) = send(&server, request, "{}").await;
    assert!(status == 400 && text.contains("correct service: 'dynamodb'"), "{text}");
}

#[test]
fn a_role_session_has_the_arn_and_the_user_id_that_policies_see() {
    let (head, ()) = form().body(()).unwrap().into_parts();
    let session = User::of_role("000000000000", "deploy", "night");
    let id = HeaderValue::from_static("ID");
    let answer = crate::http::sts::respond(&head, FORM.as_bytes(), Some(&session), &id);
    let caller = "<Arn>arn:aws:sts::000000000000:assumed-role/deploy/night</Arn>\
                  <UserId>deploy:night</UserId>";
    assert!(String::from_utf8_lossy(&answer.body).contains(caller), "{answer:?}");
}

#[tokio::test]
async fn calls_and_refused_signatures_are_in_the_audit_log() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("audit.log");
    let config =
        AuditConfig { file: file.clone(), file_bytes_max: 0, files_max: 1, tables: vec![] };
    let audit = AuditLog::open(&config).unwrap();
    let server = serve(edge_with_keys().with_audit(Some(audit.clone()))).await;
    for secret in ["hush", "wrong"] {
        send(&server, signed_now(form(), secret, "sts", FORM), FORM).await;
    }
    audit.settle(TIME).await;
    let summary = |line: &str| {
        let entry: serde_json::Value = serde_json::from_str(line).unwrap();
        ["operation", "user", "result"].map(|name| entry[name].as_str().unwrap_or("none")).join(" ")
    };
    let lines: Vec<String> = std::fs::read_to_string(file).unwrap().lines().map(summary).collect();
    let called = "GetCallerIdentity arn:aws:iam::000000000000:user/AKID ok";
    assert_eq!(lines, [called, "none none SignatureDoesNotMatch"]);
}
