//! Temporary keys from STS, a container's agent and EC2's instance metadata.
//!
//! The providers of `object_store` do not return a key's expiry, drop a valid key if its renewal fails, and can neither
//! assume a role with a key nor use every form of a container's address. Those of `aws-config` cannot serve an object
//! store's options: they take a container's address only from the process's variables, and lack version 1 of the metadata.
//!
//! # Invariants
//!
//! - Only STS is called through a proxy.
//! - Every call has a timeout, and none is repeated here.
//!
//! Source: AWS SDKs and Tools Reference Guide, "Standardized credential providers". Tested by `tests.rs`.

use super::expiring_key::ExpiringKey;
use super::sts::Sts;
use super::transport::{OwnClient, Transport};
use crate::aws_profile::{Environment, Profile};
use crate::http::NoResponse;
use crate::operator_file;
use anyhow::{Context, ensure};
use bytes::Bytes;
use http::{Method, Request, Response, Uri};
use serde_json::Value;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

const CONTAINER_TIMEOUT: Duration = Duration::from_secs(5);
const METADATA_TIMEOUT_DEFAULT_S: u64 = 2;
pub(super) const METADATA_ENDPOINT: &str = "ec2_metadata_service_endpoint";
/// The agents of ECS and EKS.
const CONTAINER_HOSTS: [&str; 4] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23", "localhost"];
const CONTAINER_ERROR: &str = "cannot get the container's role";
/// The address of ECS's agent, to which a relative URI is appended.
pub const ECS_AGENT_URL: &str = "http://169.254.170.2";
pub const INSTANCE_METADATA_URL: &str = "http://169.254.169.254";

/// A role that a workload or its machine has, and where its keys are issued.
#[derive(Clone)]
pub enum Role {
    WebIdentity {
        sts_url: String,
        region: String,
        arn: String,
        session: String,
        token_file: String,
    },
    Container {
        url: String,
        token: Option<ContainerToken>,
    },
    Instance {
        url: String,
        allows_version_1: bool,
        timeout: Duration,
    },
}

/// What a container presents to its agent.
#[derive(Clone)]
pub enum ContainerToken {
    /// The file is read for every request, because the token is rotated.
    File(String),
    Value(String),
}

impl Role {
    pub(super) async fn load(&self, transport: Arc<dyn Transport>) -> anyhow::Result<ExpiringKey> {
        match self {
            Role::WebIdentity { sts_url, region, arn, session, token_file } => {
                let sts = Sts { url: sts_url.clone(), region: region.clone(), transport };
                sts.web_identity(arn, Some(session.as_str()), token_file).await
            }
            Role::Container { url, token } => {
                container_key(&*transport, url, token.as_ref()).await.context(CONTAINER_ERROR)
            }
            Role::Instance { url, allows_version_1, timeout } => {
                let base = url.trim_end_matches('/');
                let key = instance_key(&*transport, base, *allows_version_1, *timeout).await;
                key.with_context(|| format!("cannot get the instance's role from {base}"))
            }
        }
    }
}

fn key_in_json(response: Response<Bytes>) -> anyhow::Result<ExpiringKey> {
    let value: Value = serde_json::from_str(&text_of(response)?).unwrap_or_default();
    ExpiringKey::parse(|name| value[name].as_str()).context("the response")
}

pub(super) fn container_url(environment: &Environment) -> Option<String> {
    let relative = environment.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
    let ecs_url = relative.map(|path| format!("{ECS_AGENT_URL}{path}"));
    ecs_url.or_else(|| environment.get("AWS_CONTAINER_CREDENTIALS_FULL_URI"))
}

/// Whether it is safe to exchange a container's token and key with this address.
pub(super) fn is_container_agent(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    uri.scheme_str() == Some("https")
        || CONTAINER_HOSTS.contains(&host)
        || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

pub(super) async fn load_container_key(environment: &Environment) -> anyhow::Result<ExpiringKey> {
    let role = container_role(environment).context(CONTAINER_ERROR)?;
    role.load(Arc::new(OwnClient::Direct)).await
}

fn container_role(environment: &Environment) -> anyhow::Result<Role> {
    let url =
        container_url(environment).context("AWS_CONTAINER_CREDENTIALS_FULL_URI is not set")?;
    ensure!(
        is_container_agent(&url.parse()?),
        "its URI must use HTTPS, or name a loopback address or the agent of ECS or EKS"
    );
    let file = environment.get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").map(ContainerToken::File);
    let value = environment.get("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(ContainerToken::Value);
    Ok(Role::Container { url, token: file.or(value) })
}

async fn container_key(
    transport: &dyn Transport,
    url: &str,
    token: Option<&ContainerToken>,
) -> anyhow::Result<ExpiringKey> {
    let token = match token {
        Some(ContainerToken::File(file)) => {
            Some(operator_file::read(file).with_context(|| format!("cannot read {file}"))?)
        }
        Some(ContainerToken::Value(token)) => Some(token.clone()),
        None => None,
    };
    let header = token.as_deref().map(|token| ("authorization", token.trim()));
    key_in_json(call(transport, Method::GET, url, header, CONTAINER_TIMEOUT).await?)
}

pub(super) async fn load_instance_key(profile: &Profile) -> anyhow::Result<ExpiringKey> {
    ensure!(!profile.is_enabled("ec2_metadata_disabled"), "the instance metadata is disabled");
    let mode = profile.setting("ec2_metadata_service_endpoint_mode").unwrap_or_default();
    let default_url = if mode.eq_ignore_ascii_case("ipv6") {
        "http://[fd00:ec2::254]"
    } else {
        INSTANCE_METADATA_URL
    };
    let timeout_s = profile.setting("metadata_service_timeout").and_then(|it| it.parse().ok());
    let role = Role::Instance {
        url: profile.setting(METADATA_ENDPOINT).unwrap_or_else(|| default_url.to_owned()),
        allows_version_1: !profile.is_enabled("ec2_metadata_v1_disabled"),
        timeout: Duration::from_secs(timeout_s.unwrap_or(METADATA_TIMEOUT_DEFAULT_S)),
    };
    role.load(Arc::new(OwnClient::Direct)).await
}

async fn instance_key(
    transport: &dyn Transport,
    base: &str,
    allows_version_1: bool,
    timeout: Duration,
) -> anyhow::Result<ExpiringKey> {
    let token = metadata_token(transport, base, allows_version_1, timeout).await?;
    let header = token.as_deref().map(|token| ("x-aws-ec2-metadata-token", token.trim()));
    let roles = format!("{base}/latest/meta-data/iam/security-credentials/");
    let role = text_of(call(transport, Method::GET, &roles, header, timeout).await?)?;
    let url = format!("{roles}{}", role.trim());
    key_in_json(call(transport, Method::GET, &url, header, timeout).await?)
}

/// Requests an IMDSv2 token. Returns `None` if only IMDSv1 is available, as when the response cannot reach a container.
async fn metadata_token(
    transport: &dyn Transport,
    base: &str,
    allows_version_1: bool,
    timeout: Duration,
) -> anyhow::Result<Option<String>> {
    let lifetime = Some(("x-aws-ec2-metadata-token-ttl-seconds", "600"));
    let url = format!("{base}/latest/api/token");
    let response = call(transport, Method::PUT, &url, lifetime, timeout).await;
    let is_unavailable = match &response {
        Ok(response) => matches!(response.status().as_u16(), 403..=405),
        Err(error) => matches!(error.downcast_ref(), Some(NoResponse::Unknown(_))),
    };
    if is_unavailable && allows_version_1 {
        return Ok(None);
    }
    text_of(response?).map(Some)
}

async fn call(
    transport: &dyn Transport,
    method: Method,
    url: &str,
    header: Option<(&str, &str)>,
    timeout: Duration,
) -> anyhow::Result<Response<Bytes>> {
    let length = (method == Method::PUT).then_some(("content-length", "0"));
    let mut request = Request::builder().method(method).uri(url);
    for (name, value) in header.into_iter().chain(length) {
        request = request.header(name, value);
    }
    let request = request.body(Bytes::new())?;
    transport.send(request, timeout).await
}

fn text_of(response: Response<Bytes>) -> anyhow::Result<String> {
    ensure!(response.status().is_success(), "status {}", response.status().as_u16());
    Ok(String::from_utf8_lossy(response.body()).into_owned())
}
