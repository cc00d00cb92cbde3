//! `GetCallerIdentity` of AWS STS, which tools such as Terraform call before anything else.
//!
//! STS uses the query protocol: the parameters are in the query string or in a form, and responses are XML.
//!
//! # Invariants
//!
//! - No action changes anything, so a router may send a request twice.
//! - The action needs no permission, as in AWS.
//!
//! Source: AWS STS API Reference, "GetCallerIdentity" and "Common Errors". Tested by `http/tests/sts.rs`.

use super::{OperationResponse, TARGET};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, header};
use meridian_access::User;
use meridian_wire::arn::ACCOUNT_ID;
use meridian_wire::{ApiError, Fault};

/// The service that the scope of a signature must name.
pub(super) const SERVICE: &str = "sts";
pub(super) const CONTENT_TYPE: &str = "text/xml";
pub(super) const GET_CALLER_IDENTITY: &str = "GetCallerIdentity";
const VERSION: &str = "2011-06-15";
const FORM: &str = "application/x-www-form-urlencoded";
/// A longer form is rejected without being parsed.
const FORM_BYTES_MAX: usize = 64 * 1024;
/// How much of a parameter an error message repeats.
const ECHO_CHARACTERS_MAX: usize = 128;

/// Whether a request uses the query protocol. DynamoDB's requests have a target, whatever their content type is.
pub(super) fn is_request(head: &Parts) -> bool {
    if head.headers.contains_key(&TARGET) {
        return false;
    }
    let has_action = || parameter(head.uri.query().unwrap_or_default(), "Action").is_some();
    match head.method {
        Method::POST => has_form(head) || has_action(),
        Method::GET => head.uri.path() == "/" && has_action(),
        _ => false,
    }
}

fn has_form(head: &Parts) -> bool {
    let kind = head.headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let kind = kind.and_then(|kind| kind.split(';').next());
    kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case(FORM))
}

fn parameter(encoded: &str, name: &str) -> Option<String> {
    let (_, value) = form_urlencoded::parse(encoded.as_bytes()).find(|(key, _)| key == name)?;
    Some(value.chars().take(ECHO_CHARACTERS_MAX).collect())
}

/// Responds to an authenticated request. There is no `caller` where access keys are not required.
pub(super) fn respond(
    head: &Parts,
    body: &[u8],
    caller: Option<&User>,
    id: &HeaderValue,
) -> OperationResponse {
    if body.len() > FORM_BYTES_MAX {
        let message = format!("The request body is longer than {FORM_BYTES_MAX} bytes.");
        return failure(&ApiError::Validation(message), id);
    }
    let form = if has_form(head) { String::from_utf8_lossy(body) } else { "".into() };
    let query = head.uri.query().unwrap_or_default();
    let given = |name| parameter(query, name).or_else(|| parameter(&form, name));
    let Some(action) = given("Action") else {
        let message = "The request has neither an Action parameter, for STS, nor an X-Amz-Target \
                       header, for DynamoDB.";
        return error(400, "MissingAction", message, id);
    };
    let version = given("Version").unwrap_or_else(|| "NO_VERSION_SPECIFIED".to_owned());
    if action != GET_CALLER_IDENTITY || version != VERSION {
        let message = format!(
            "Could not find operation {action} for version {version}. Of STS, Meridian supports only \
             {GET_CALLER_IDENTITY} for version {VERSION}."
        );
        return error(400, "InvalidAction", &message, id);
    }
    let root = format!("arn:aws:iam::{ACCOUNT_ID}:root");
    let (arn, user_id) = caller.map_or((root.as_str(), ACCOUNT_ID), |user| (user.arn(), user.id()));
    let content = format!(
        "<GetCallerIdentityResult>{}{}{}</GetCallerIdentityResult>\
         <ResponseMetadata>{}</ResponseMetadata>",
        element("Arn", arn),
        element("UserId", user_id),
        element("Account", ACCOUNT_ID),
        request_id(id),
    );
    OperationResponse {
        status: 200,
        body: document("GetCallerIdentityResponse", &content),
        error: None,
        resend_to: None,
        hold: None,
    }
}

/// An error that is common to both services, under the status and the code that STS has for it.
pub(super) fn failure(failed: &ApiError, id: &HeaderValue) -> OperationResponse {
    let (status, code) = match (failed, failed.row().fault) {
        (ApiError::MissingAuthenticationToken, _) => (403, "MissingAuthenticationToken"),
        (ApiError::IncompleteSignature(_), _) => (400, "IncompleteSignature"),
        (ApiError::InvalidSignature(_), _) => (403, "SignatureDoesNotMatch"),
        (ApiError::UnrecognizedClient(_), _) => (403, "InvalidClientTokenId"),
        (ApiError::ExpiredToken(_), _) => (403, "ExpiredToken"),
        (ApiError::Throttling(..), _) => (400, "Throttling"),
        (_, Fault::Client) => (400, "ValidationError"),
        (_, Fault::Server) => (500, "InternalFailure"),
        (_, Fault::ServerUnavailable) => (503, "ServiceUnavailable"),
    };
    error(status, code, &failed.message().unwrap_or_default(), id)
}

pub(super) fn error(
    status: u16,
    code: &'static str,
    message: &str,
    id: &HeaderValue,
) -> OperationResponse {
    let content = format!(
        "<Error>{}{}{}</Error>{}",
        element("Type", if status < 500 { "Sender" } else { "Receiver" }),
        element("Code", code),
        element("Message", message),
        request_id(id),
    );
    OperationResponse {
        status,
        body: document("ErrorResponse", &content),
        error: Some(code),
        resend_to: None,
        hold: None,
    }
}

fn document(root: &str, content: &str) -> Bytes {
    format!("<{root} xmlns=\"https://sts.amazonaws.com/doc/{VERSION}/\">{content}</{root}>\n")
        .into()
}

fn request_id(id: &HeaderValue) -> String {
    element("RequestId", id.to_str().unwrap_or_default())
}

/// An element with text. Characters that XML 1.0 cannot represent are replaced.
fn element(name: &str, text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '\t' | '\n' => escaped.push(character),
            '\0'..' ' | '\u{fffe}' | '\u{ffff}' => escaped.push(char::REPLACEMENT_CHARACTER),
            _ => escaped.push(character),
        }
    }
    format!("<{name}>{escaped}</{name}>")
}
