//! The key of an S3 store that has no access key of its own. The store's options select a role, and
//! `client::aws_credentials` obtains and renews its key.
//!
//! # Invariants
//!
//! - Only the store's options select the role. Profiles do not, because they may be meant for destinations.
//! - Only STS is called through a proxy, and only over HTTPS.
//!
//! Tested below, against servers on loopback.

use crate::proxies::{Proxies, direct_client};
use anyhow::{anyhow, bail};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use meridian_client::aws_credentials::{
    ContainerToken, Credentials, ECS_AGENT_URL, INSTANCE_METADATA_URL, Role, Transport,
};
use meridian_runtime as rt;
use object_store::aws::{
    AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, AwsCredentialProvider,
};
use object_store::client::{HttpClient, HttpConnector, HttpRequestBody};
use object_store::{ClientOptions, CredentialProvider};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use url::Url;

const METADATA_TIMEOUT: Duration = Duration::from_secs(5);
/// A role's trust policy may require this name.
const SESSION_DEFAULT: &str = "WebIdentitySession";

/// The first role whose options are complete; `None` if the store has an access key.
pub fn configured_role(builder: &AmazonS3Builder, url: &Url) -> anyhow::Result<Option<Role>> {
    let option = |key: Key| builder.get_config_value(&key);
    if option(Key::AccessKeyId).is_some() || option(Key::SecretAccessKey).is_some() {
        return Ok(None);
    }
    if let Some(token_file) = option(Key::WebIdentityTokenFile)
        && let Some(arn) = option(Key::RoleArn)
    {
        let region = region_in(url).or(option(Key::Region));
        let region = region.unwrap_or_else(|| "us-east-1".to_owned());
        let sts_url = option(Key::StsEndpoint)
            .unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com"));
        let session = option(Key::RoleSessionName).unwrap_or_else(|| SESSION_DEFAULT.to_owned());
        return Ok(Some(Role::WebIdentity { sts_url, region, arn, session, token_file }));
    }
    if let Some(path) = option(Key::ContainerCredentialsRelativeUri) {
        return Ok(Some(Role::Container { url: format!("{ECS_AGENT_URL}{path}"), token: None }));
    }
    if let Some(url) = option(Key::ContainerCredentialsFullUri)
        && let Some(file) = option(Key::ContainerAuthorizationTokenFile)
    {
        return Ok(Some(Role::Container { url, token: Some(ContainerToken::File(file)) }));
    }
    let fallback = option(Key::ImdsV1Fallback).unwrap_or_default().to_ascii_lowercase();
    let allows_version_1 = match fallback.as_str() {
        "1" | "true" | "on" | "yes" | "y" => true,
        "" | "0" | "false" | "off" | "no" | "n" => false,
        _ => bail!("aws_imdsv1_fallback is {fallback}; set it to true or false"),
    };
    let url = option(Key::MetadataEndpoint).unwrap_or_else(|| INSTANCE_METADATA_URL.to_owned());
    Ok(Some(Role::Instance { url, allows_version_1, timeout: METADATA_TIMEOUT }))
}

/// The region of a URL such as `https://bucket.s3.REGION.amazonaws.com`.
fn region_in(url: &Url) -> Option<String> {
    let label = url.host_str()?.strip_suffix(".amazonaws.com")?.rsplit('.').next()?;
    if url.scheme() != "https" || label == "s3" {
        return None;
    }
    Some(label.to_owned())
}

pub fn provider(
    role: Role,
    options: &ClientOptions,
    proxies: &Proxies,
) -> anyhow::Result<AwsCredentialProvider> {
    let client = match role {
        Role::WebIdentity { .. } => proxies.connect(&options.clone().with_allow_http(false))?,
        Role::Container { .. } | Role::Instance { .. } => {
            direct_client(&options.clone().with_allow_http(true))?
        }
    };
    Ok(Arc::new(RoleKeys(Credentials::of_role(role, Arc::new(StoreClient(client))))))
}

struct RoleKeys(Credentials);

impl fmt::Debug for RoleKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RoleKeys")
    }
}

#[async_trait]
impl CredentialProvider for RoleKeys {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let key = self.0.key().await.map_err(|error| object_store::Error::Generic {
            store: "S3",
            source: format!("{error:#}").into(),
        })?;
        Ok(Arc::new(AwsCredential { key_id: key.id, secret_key: key.secret, token: key.token }))
    }
}

struct StoreClient(HttpClient);

impl StoreClient {
    async fn exchange(&self, request: Request<Bytes>) -> anyhow::Result<Response<Bytes>> {
        let response = self.0.execute(request.map(HttpRequestBody::from)).await?;
        let status = response.status();
        let body = response.into_body().bytes().await?;
        Ok(Response::builder().status(status).body(body)?)
    }
}

impl Transport for StoreClient {
    fn send(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
    ) -> BoxFuture<'_, anyhow::Result<Response<Bytes>>> {
        Box::pin(async move {
            let response = rt::timeout(timeout, self.exchange(request)).await;
            response.map_err(|_| anyhow!("no response within {} s", timeout.as_secs()))?
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxies::tests::{Server, proxies};

    const KEY: &str = r#"{"AccessKeyId":"role","SecretAccessKey":"s","Token":"t","Expiration":"2999-01-01T00:00:00Z"}"#;

    /// Describes the selected role without calling it.
    fn selected(url: &str, options: &[(&str, &str)]) -> String {
        let mut builder = AmazonS3Builder::new();
        for option in options {
            builder = builder.with_config(option.0.parse().unwrap(), option.1);
        }
        match configured_role(&builder, &url.parse().unwrap()).unwrap() {
            None => "access key".to_owned(),
            Some(Role::WebIdentity { sts_url, session, .. }) => format!("{sts_url} {session}"),
            Some(Role::Container { url, .. } | Role::Instance { url, .. }) => url,
        }
    }

    #[test]
    fn a_source_takes_precedence_once_its_options_are_complete() {
        let mut options = Vec::new();
        for (option, value, expected) in [
            ("aws_region", "r", INSTANCE_METADATA_URL),
            ("aws_metadata_endpoint", "http://metadata", "http://metadata"),
            ("aws_container_credentials_full_uri", "http://agent", "http://metadata"),
            ("aws_container_authorization_token_file", "token", "http://agent"),
            ("aws_container_credentials_relative_uri", "/a", "http://169.254.170.2/a"),
            ("aws_web_identity_token_file", "token", "http://169.254.170.2/a"),
            ("aws_role_arn", "arn", "https://sts.r.amazonaws.com WebIdentitySession"),
            ("aws_endpoint_url_sts", "https://sts", "https://sts WebIdentitySession"),
            ("aws_access_key_id", "id", "access key"),
        ] {
            options.push((option, value));
            assert_eq!(selected("s3://bucket", &options), expected, "{option}");
        }
        let identity = [("aws_web_identity_token_file", "token"), ("aws_role_arn", "arn")];
        let role = selected("https://bucket.s3.q.amazonaws.com", &identity);
        assert_eq!(role, "https://sts.q.amazonaws.com WebIdentitySession");
    }

    #[tokio::test]
    async fn the_token_of_a_container_reaches_its_agent_and_no_proxy() {
        let agent = Server::start(KEY).await;
        let proxy = Server::start(KEY).await;
        let token = Some(ContainerToken::Value("of-the-pod".to_owned()));
        let role = Role::Container { url: format!("{}/keys", agent.url), token };
        let options = ClientOptions::new().with_proxy_url(&proxy.url);
        let keys = provider(role, &options, &proxies(&[("HTTP_PROXY", &proxy.url)])).unwrap();
        for _ in 0..2 {
            assert_eq!(keys.get_credential().await.unwrap().key_id, "role");
        }
        let requests = agent.take_requests();
        assert!(requests.len() == 1 && requests[0].contains("of-the-pod"), "{requests:?}");
        assert!(proxy.take_requests().is_empty());
    }

    #[tokio::test]
    async fn a_web_identity_is_never_sent_without_tls() {
        let sts = Server::start("").await;
        let token = tempfile::NamedTempFile::new().unwrap();
        let role = Role::WebIdentity {
            sts_url: sts.url.clone(),
            region: "r".to_owned(),
            arn: "arn".to_owned(),
            session: "s".to_owned(),
            token_file: token.path().display().to_string(),
        };
        let options = ClientOptions::new().with_allow_http(true);
        let keys = provider(role, &options, &proxies(&[])).unwrap();
        let error = keys.get_credential().await.unwrap_err().to_string();
        assert!(error.contains("cannot assume arn"), "{error}");
        assert!(sts.take_requests().is_empty());
    }
}
