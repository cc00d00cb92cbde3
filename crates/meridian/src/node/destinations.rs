//! Calls HTTP endpoints, Lambda's Invoke API and Kinesis for triggers and Kinesis destinations.
//!
//! # Invariants
//!
//! - Redirects are not followed, so only configured addresses are called.
//! - A response counts as the handler's failure only if the records can have caused it.
//!
//! Tested below, and by `tests/operations/triggers/`.

use anyhow::Context;
use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use meridian_client::aws_credentials::{Credentials, REJECTED_KEY};
use meridian_client::aws_endpoint::{self, AwsService};
use meridian_client::http::{self as client, NoResponse, authority};
use meridian_client::tls::Trust;
use meridian_client::{AccessKey, operator_file};
use meridian_config::{DestinationConfig, DestinationKind, NodeConfig};
use meridian_node::{CallError, Destination, Endpoint};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

/// The path of Lambda's Invoke API, up to the function's name.
pub const LAMBDA_PATH_PREFIX: &str = "/2015-03-31/functions/";
const VARIABLE_PREFIX: &str = "DESTINATION";

pub fn from_config(node: &NodeConfig) -> anyhow::Result<BTreeMap<String, Destination>> {
    let open = |(name, config): (&String, &DestinationConfig)| {
        let endpoint = HttpEndpoint::new(config, &node.region)
            .with_context(|| format!("destinations.{name}"))?;
        let destination =
            Destination::new(Arc::new(endpoint), config.streams.clone(), config.concurrency);
        Ok((name.clone(), destination.with_double_base64(config.double_base64)))
    };
    node.destinations.iter().map(open).collect()
}

struct HttpEndpoint {
    config: DestinationConfig,
    client: client::Endpoint,
    host: String,
    path: String,
    region: String,
    /// None for the kind `http`.
    credentials: Option<Credentials>,
}

impl HttpEndpoint {
    fn new(config: &DestinationConfig, own_region: &str) -> anyhow::Result<HttpEndpoint> {
        let is_kinesis = config.kind == DestinationKind::Kinesis;
        let service = if is_kinesis { AwsService::Kinesis } else { AwsService::Lambda };
        let url = aws_endpoint::resolve(&config.url, service, config.profile.as_deref())?;
        let uri: http::Uri = url.parse()?;
        let is_encrypted = uri.scheme_str() == Some("https");
        let trust = is_encrypted.then(|| Trust::read(config.ca_file.as_deref(), None));
        let trust = trust.transpose().map_err(anyhow::Error::msg)?;
        let client = client::Endpoint::new(authority(&url)?).external();
        let client = trust.iter().cloned().fold(client, client::Endpoint::with_trust);
        let host = uri.authority().map(ToString::to_string).unwrap_or_default();
        let path = match (&config.function, uri.query()) {
            (Some(name), _) => {
                format!(
                    "{LAMBDA_PATH_PREFIX}{}/invocations",
                    name.replace(':', "%3A").replace('$', "%24")
                )
            }
            (None, Some(query)) => format!("{}?{query}", uri.path()),
            (None, None) => uri.path().to_owned(),
        };
        let credentials = match (config.kind, config.profile.as_deref()) {
            (DestinationKind::Http, _) => None,
            // An emulator must not receive, or depend on, the user's AWS session.
            (_, None) if !is_encrypted => Some(Credentials::of_prefix(VARIABLE_PREFIX)?),
            (_, profile) => {
                Some(Credentials::find(profile, VARIABLE_PREFIX)?.for_url(&config.url, trust))
            }
        };
        let url_region = aws_endpoint::region_of(&config.url);
        let profile_region = credentials.as_ref().and_then(|it| it.region.as_deref());
        let region = config
            .region
            .as_deref()
            .or(url_region.as_deref())
            .or(profile_region)
            .unwrap_or(own_region)
            .to_owned();
        Ok(HttpEndpoint { config: config.clone(), client, host, path, region, credentials })
    }

    fn request(
        &self,
        operation: Option<&str>,
        key: Option<&AccessKey>,
        body: Bytes,
    ) -> anyhow::Result<Request<Full<Bytes>>> {
        let content_type = operation.map_or("application/json", |_| "application/x-amz-json-1.1");
        let target = operation.map(|name| format!("Kinesis_20131202.{name}"));
        let mut signed_headers = vec![("host", self.host.as_str()), ("content-type", content_type)];
        signed_headers.extend(target.as_deref().map(|target| ("x-amz-target", target)));
        let mut request = Request::post(&self.path);
        for (name, value) in &signed_headers {
            request = request.header(*name, *value);
        }
        if let Some(file) = &self.config.token_file {
            let token = operator_file::read(file).context("cannot read `token_file`")?;
            request = request.header("authorization", format!("Bearer {}", token.trim()));
        }
        let service = if operation.is_some() { "kinesis" } else { "lambda" };
        let scope = meridian_client::SigningScope { service, region: &self.region };
        for (name, value) in key
            .into_iter()
            .flat_map(|it| it.headers(scope, &signed_headers, "POST", &self.path, &body))
        {
            request = request.header(name, value);
        }
        request
            .body(Full::new(body))
            .context("the token or the access key has an invalid character")
    }

    /// Returns the response, and whether the endpoint rejected an access key that can be renewed.
    async fn send(
        &self,
        operation: Option<&str>,
        body: Bytes,
    ) -> Result<(Response<Bytes>, bool), CallError> {
        let unavailable = |error: anyhow::Error| CallError::Unavailable(format!("{error:#}"));
        let key = match &self.credentials {
            Some(credentials) => Some(credentials.key().await.map_err(unavailable)?),
            None => None,
        };
        let timeout_s = self.config.timeout_s();
        let request = self.request(operation, key.as_ref(), body).map_err(unavailable)?;
        let response = self.client.call(request, Duration::from_secs(timeout_s)).await;
        let response = response.map_err(|error| match error {
            NoResponse::NotSent(error) => {
                CallError::Unavailable(format!("cannot connect: {error}"))
            }
            NoResponse::Unknown(error) if error.kind() == ErrorKind::TimedOut => {
                CallError::Failed(format!("no response within {timeout_s} s"))
            }
            // A proxy closes connections while the handler restarts.
            NoResponse::Unknown(error) => {
                CallError::Unavailable(format!("the connection broke: {error}"))
            }
        })?;
        let is_key_rejected =
            error_name(&response).is_some_and(|it| REJECTED_KEY.contains(&it.as_str()));
        let is_renewable = match self.credentials.as_ref().zip(key) {
            Some((credentials, key)) if is_key_rejected || response.status() == 403 => {
                credentials.discard(&key).await
            }
            _ => false,
        };
        Ok((response, is_key_rejected && is_renewable))
    }
}

#[async_trait]
impl Endpoint for HttpEndpoint {
    async fn call(&self, operation: Option<&str>, body: Bytes) -> Result<Bytes, CallError> {
        let (mut response, is_key_stale) = self.send(operation, body.clone()).await?;
        // Retry with the renewed key, because a single rejection would make enabling a Kinesis destination fail.
        if is_key_stale {
            (response, _) = self.send(operation, body).await?;
        }
        check(self.config.kind, &response).map(|()| response.into_body())
    }
}

/// The name of an error of an AWS service.
fn error_name(response: &Response<Bytes>) -> Option<String> {
    if response.status().is_success() {
        return None;
    }
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let header = response.headers().get("x-amzn-errortype").and_then(|it| it.to_str().ok());
    let name = header.or(body["__type"].as_str())?.rsplit('#').next()?;
    Some(name.chars().take_while(char::is_ascii_alphanumeric).take(80).collect())
}

fn check(kind: DestinationKind, response: &Response<Bytes>) -> Result<(), CallError> {
    let status = response.status().as_u16();
    let name = error_name(response);
    let is_failure = match (kind, status) {
        (DestinationKind::Lambda, 200..300) if is_function_error(response) => {
            return Err(CallError::Failed(
                "the function returned an error or timed out".to_owned(),
            ));
        }
        (_, 200..300) => return Ok(()),
        (DestinationKind::Http, _) => {
            !matches!(status, 300..=399 | 401 | 403..=405 | 429 | 502 | 503)
        }
        // The emulator reports a crashed runtime as 502.
        (DestinationKind::Lambda, _) => status == 413 || status == 502 && name.is_none(),
        (DestinationKind::Kinesis, _) => {
            status < 500 && name.as_deref() != Some("LimitExceededException")
        }
    };
    let is_stream_missing =
        kind == DestinationKind::Kinesis && name.as_deref() == Some("ResourceNotFoundException");
    let text = format!("status {status}{}", name.map(|it| format!(" ({it})")).unwrap_or_default());
    if !is_failure {
        Err(CallError::Unavailable(text))
    } else if is_stream_missing {
        Err(CallError::StreamNotFound(text))
    } else {
        Err(CallError::Failed(text))
    }
}

/// Lambda's emulator sets neither of the headers, and shows an error only in the body.
fn is_function_error(response: &Response<Bytes>) -> bool {
    let headers = response.headers();
    let body = response.body();
    let is_error = |it: Value| it["errorMessage"].is_string() || it["errorType"].is_string();
    headers.contains_key("x-amz-function-error")
        || !headers.contains_key("x-amz-executed-version")
            && (body.starts_with(b"Task timed out")
                || serde_json::from_slice(body).is_ok_and(is_error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use DestinationKind::{Http, Kinesis, Lambda};

    #[test]
    fn a_request_to_kinesis_is_signed_whole() {
        let url = "http://127.0.0.1:1".to_owned();
        let config = DestinationConfig { kind: Kinesis, url, ..Default::default() };
        let key = AccessKey { id: "a".into(), secret: "b".into(), token: None };
        let endpoint = HttpEndpoint::new(&config, "r").unwrap();
        let request = endpoint.request(Some("PutRecords"), Some(&key), Bytes::new()).unwrap();
        let names =
            "/r/kinesis/aws4_request, SignedHeaders=content-type;host;x-amz-date;x-amz-target,";
        assert!(request.headers()["authorization"].to_str().unwrap().contains(names));
    }

    #[test]
    fn only_failures_that_records_can_cause_count_as_retries() {
        let error = r#"{"errorMessage":"ITEM"}"#;
        for (kind, status, header, body, counts) in [
            (Http, 204, "a", error, None),
            (Http, 500, "a", error, Some(true)),
            (Http, 307, "a", "", Some(false)),
            (Http, 401, "a", "", Some(false)),
            (Http, 503, "a", "", Some(false)),
            (Lambda, 200, "a", "null", None),
            (Lambda, 200, "x-amz-function-error", "{}", Some(true)),
            (Lambda, 200, "x-amz-executed-version", error, None),
            (Lambda, 200, "a", error, Some(true)),
            (Lambda, 200, "a", "Task timed out after 3.00 seconds", Some(true)),
            (Lambda, 502, "a", "", Some(true)),
            (Lambda, 502, "x-amzn-errortype", "", Some(false)),
            (Lambda, 429, "a", "", Some(false)),
            (Kinesis, 400, "a", r#"{"__type":"ResourceNotFoundException"}"#, Some(true)),
            (Kinesis, 400, "a", r#"{"__type":"a#LimitExceededException"}"#, Some(false)),
        ] {
            let response =
                Response::builder().status(status).header(header, "x").body(body.into()).unwrap();
            let error = check(kind, &response).err();
            assert!(!format!("{error:?}").contains("ITEM"));
            let is_stream_missing = matches!(error, Some(CallError::StreamNotFound(_)));
            assert_eq!(is_stream_missing, body.contains("ResourceNotFoundException"));
            let is_failure = error.map(|it| !matches!(it, CallError::Unavailable(_)));
            assert_eq!(is_failure, counts, "{response:?}");
        }
    }
}
