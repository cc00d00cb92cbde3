//! Assumes roles with the providers of `aws-config`, which send their requests through a [`Transport`].
//!
//! # Invariants
//!
//! - Every call has a timeout, and none is repeated here.
//! - The library's log is discarded, because it can contain a token. The caller reports each error.
//!
//! Tested by `tests.rs`.

use super::expiring_key::ExpiringKey;
use super::transport::Transport;
use crate::aws_profile::Profile;
use crate::{AccessKey, now_ms};
use anyhow::{Context, anyhow, ensure};
use aws_config::provider_config::ProviderConfig;
use aws_config::sts::AssumeRoleProvider;
use aws_config::web_identity_token::{StaticConfiguration, WebIdentityTokenCredentialsProvider};
use aws_config::{BehaviorVersion, Region, SdkConfig};
use aws_credential_types::Credentials;
use aws_credential_types::provider::ProvideCredentials;
use aws_credential_types::provider::error::CredentialsError;
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_types::body::SdkBody;
use aws_smithy_types::error::ErrorMetadata;
use aws_smithy_types::retry::RetryConfig;
use aws_types::sdk_config::SharedTimeSource;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{Request, Uri};
use http_body_util::BodyExt;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tracing::Dispatch;
use tracing::instrument::WithSubscriber;

const STS_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Sts {
    pub url: String,
    pub region: String,
    pub transport: Arc<dyn Transport>,
}

impl Sts {
    pub async fn web_identity(
        &self,
        role: &str,
        session: Option<&str>,
        token_file: &str,
    ) -> anyhow::Result<ExpiringKey> {
        // This provider cannot be given an endpoint. Its request is not signed, so the connector can redirect it.
        let url: Uri = self.url.parse().context("the URL of STS is invalid")?;
        let config = ProviderConfig::without_region()
            .with_region(Some(Region::new(self.region.clone())))
            .with_retry_config(RetryConfig::disabled())
            .with_http_client(self.http_client(Some(url)));
        let identity = StaticConfiguration {
            web_identity_token_file: token_file.into(),
            role_arn: role.to_owned(),
            session_name: session_name(session),
        };
        let builder = WebIdentityTokenCredentialsProvider::builder().configure(&config);
        let provider = builder.static_configuration(identity).build();
        let loading = async move { provider.provide_credentials().await };
        load(loading.boxed()).await.with_context(|| {
            format!("cannot assume {role} at {} with the web identity token {token_file}", self.url)
        })
    }

    pub async fn assume_role(
        &self,
        role: &str,
        profile: &Profile,
        key: AccessKey,
    ) -> anyhow::Result<ExpiringKey> {
        let config = SdkConfig::builder()
            .behavior_version(BehaviorVersion::latest())
            .region(Region::new(self.region.clone()))
            .endpoint_url(self.url.as_str())
            .retry_config(RetryConfig::disabled())
            .time_source(SharedTimeSource::default())
            .http_client(self.http_client(None))
            .build();
        let session = session_name(profile.get("role_session_name"));
        let mut builder =
            AssumeRoleProvider::builder(role).configure(&config).session_name(session);
        if let Some(id) = profile.get("external_id") {
            builder = builder.external_id(id);
        }
        if let Some(seconds) = profile.get("duration_seconds") {
            let seconds: u16 = seconds.parse().context("`duration_seconds` is invalid")?;
            builder = builder.session_length(Duration::from_secs(seconds.into()));
        }
        let source = Credentials::new(key.id, key.secret, key.token, None, "profile");
        let loading = async move {
            let provider = builder.build_from_provider(source).await;
            provider.provide_credentials().await
        };
        load(loading.boxed()).await.with_context(|| format!("cannot assume {role} at {}", self.url))
    }

    fn http_client(&self, redirect: Option<Uri>) -> SharedHttpClient {
        let transport = Arc::clone(&self.transport);
        let log = tracing::dispatcher::get_default(Dispatch::clone);
        let connector = SharedHttpConnector::new(Connector { transport, redirect, log });
        http_client_fn(move |_, _| connector.clone())
    }
}

fn session_name(configured: Option<&str>) -> String {
    configured.map_or_else(|| format!("meridian-{}", now_ms()), str::to_owned)
}

async fn load(
    loading: BoxFuture<'static, Result<Credentials, CredentialsError>>,
) -> anyhow::Result<ExpiringKey> {
    let issued = loading.with_subscriber(Dispatch::none()).await.map_err(root_cause)?;
    let key = AccessKey {
        id: issued.access_key_id().to_owned(),
        secret: issued.secret_access_key().to_owned(),
        token: issued.session_token().map(str::to_owned),
    };
    let expiry = issued.expiry().context("the response has no Expiration")?;
    let expires_ms = expiry.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    Ok(ExpiringKey { key, expires_ms: expires_ms.try_into().unwrap_or(u64::MAX) })
}

/// Omits the library's generic outer errors, and the message of a general error of STS, which may quote the request.
fn root_cause(error: CredentialsError) -> anyhow::Error {
    let error = anyhow::Error::new(error);
    let cause = error.root_cause();
    match cause.downcast_ref::<ErrorMetadata>() {
        Some(refusal) => anyhow!("STS refused ({:.80})", refusal.code().unwrap_or("no error code")),
        None => anyhow!("{cause}"),
    }
}

#[derive(Clone)]
struct Connector {
    transport: Arc<dyn Transport>,
    /// Replaces the URL that the library chose.
    redirect: Option<Uri>,
    /// The caller's log, which the transport keeps.
    log: Dispatch,
}

impl Connector {
    async fn exchange(self, request: HttpRequest) -> anyhow::Result<HttpResponse> {
        let (mut head, body) = request.try_into_http1x()?.into_parts();
        if let Some(url) = self.redirect {
            head.uri = url;
        }
        let body = BodyExt::collect(body).await.map_err(anyhow::Error::from_boxed)?.to_bytes();
        let response = self.transport.send(Request::from_parts(head, body), STS_TIMEOUT).await?;
        // The library would report only that the body is not XML.
        let status = response.status();
        ensure!(
            status.is_success() || response.body().starts_with(b"<"),
            "status {}",
            status.as_u16()
        );
        Ok(HttpResponse::try_from(response.map(SdkBody::from))?)
    }
}

impl HttpConnector for Connector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let exchange = self.clone().exchange(request).with_subscriber(self.log.clone());
        HttpConnectorFuture::new(async move {
            exchange.await.map_err(|error| ConnectorError::io(format!("{error:#}").into()))
        })
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connector")
    }
}
