//! The two protocols of a client port, and the form that errors take in each.

use super::{HOLD, JSON_1_0, OperationResponse, RESEND_TO, RETRY_AFTER, api_error, dynamo, sts};
use crate::listener::{HttpResponse, with_connection_close};
use crate::responses::BodyError;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, StatusCode, header};
use meridian_wire::ApiError;

const JSON_1_1: &str = "application/x-amz-json-1.1";
const JSON_PLAIN: &str = "application/json";
const THROTTLING_ERROR: &str = "ThrottlingException";
/// In this time, a standing queue has served or refused all the requests that it holds now.
const RETRY_AFTER_MS: &str = "250";
const NO_MEMORY_JSON: &str =
    "Too many requests are in progress, and there is no memory for this one. Retry later.";
const BODY_TIMEOUT_JSON: &str = r#"{"__type":"com.amazon.coral.service#RequestTimeoutException","message":"The body of the request did not arrive in time"}"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// The payload is the content type of the response.
    DynamoDb(&'static str),
    Sts,
}

impl Protocol {
    /// None for the content type of AWS's other JSON services, which DynamoDB does not accept.
    pub fn of(head: &Parts) -> Option<Self> {
        if sts::is_request(head) {
            return Some(Protocol::Sts);
        }
        let requested = head.headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
        let requested = requested.unwrap_or_default().trim_start();
        let kind = if requested.starts_with(JSON_PLAIN) { JSON_PLAIN } else { JSON_1_0 };
        (!requested.starts_with(JSON_1_1)).then_some(Protocol::DynamoDb(kind))
    }

    /// The service that the scope of a signature must name.
    pub(super) fn service(self) -> &'static str {
        match self {
            Protocol::DynamoDb(_) => "dynamodb",
            Protocol::Sts => sts::SERVICE,
        }
    }

    /// The response for an error of the request `id`.
    pub fn failure(self, error: &ApiError, id: &HeaderValue) -> OperationResponse {
        match self {
            Protocol::DynamoDb(_) => OperationResponse::of(error),
            Protocol::Sts => sts::failure(error, id),
        }
    }

    pub fn response(self, answer: OperationResponse) -> HttpResponse {
        let status = StatusCode::from_u16(answer.status);
        let kind = match self {
            Protocol::DynamoDb(kind) => kind,
            Protocol::Sts => sts::CONTENT_TYPE,
        };
        let mut response =
            dynamo(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), kind, answer.body);
        if answer.error == Some(THROTTLING_ERROR) {
            response
                .headers_mut()
                .insert(RETRY_AFTER.clone(), HeaderValue::from_static(RETRY_AFTER_MS));
        }
        if let Some(regions) = answer.resend_to {
            response.headers_mut().insert(RESEND_TO.clone(), regions);
        }
        if let Some(hold) = answer.hold {
            response.headers_mut().insert(HOLD.clone(), HeaderValue::from_static(hold.name()));
        }
        response
    }

    /// The response to a request whose body was not read. It closes the connection.
    pub fn body_error_response(self, error: BodyError, id: &HeaderValue) -> HttpResponse {
        if let Protocol::DynamoDb(kind) = self {
            return body_error_response(error, kind);
        }
        let (status, code, message) = match error {
            BodyError::TooLarge => (413, "RequestEntityTooLarge", "The request body is too large."),
            BodyError::Broken => (400, "MalformedQueryString", "The request body is incomplete."),
            BodyError::NoMemory => (400, "Throttling", NO_MEMORY_JSON),
            BodyError::Slow => (408, "RequestTimeout", "The request body did not arrive in time."),
        };
        with_connection_close(self.response(sts::error(status, code, message, id)))
    }
}

fn body_error_response(error: BodyError, kind: &'static str) -> HttpResponse {
    let response = match error {
        BodyError::TooLarge => dynamo(StatusCode::PAYLOAD_TOO_LARGE, kind, Bytes::new()),
        BodyError::Broken => api_error(&ApiError::Serialization(None), kind),
        BodyError::NoMemory => {
            let error = ApiError::Throttling(NO_MEMORY_JSON.to_owned(), Vec::new());
            Protocol::DynamoDb(kind).response(OperationResponse::of(&error))
        }
        BodyError::Slow => dynamo(
            StatusCode::REQUEST_TIMEOUT,
            kind,
            Bytes::from_static(BODY_TIMEOUT_JSON.as_bytes()),
        ),
    };
    // The unread rest of the body would be parsed as the next request.
    with_connection_close(response)
}
