//! How the requests for a role's key are sent.
//!
//! Tested by `tests.rs`.

use crate::http::{Endpoint, authority};
use crate::tls::Trust;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::HOST;
use http::{Request, Response};
use http_body_util::Full;
use std::time::Duration;

/// Sends the requests for a role's key. An object store has its own, so that its options for TLS apply.
pub trait Transport: Send + Sync {
    /// Sends a request with an absolute URL once, and reads the whole response.
    fn send(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
    ) -> BoxFuture<'_, anyhow::Result<Response<Bytes>>>;
}

/// The HTTP client of this crate.
pub(super) enum OwnClient {
    /// For an agent or the metadata of this machine, which are never called through a proxy.
    Direct,
    /// For STS.
    External { trust: Option<Trust> },
}

impl Transport for OwnClient {
    fn send(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
    ) -> BoxFuture<'_, anyhow::Result<Response<Bytes>>> {
        Box::pin(self.call(request, timeout))
    }
}

impl OwnClient {
    async fn call(
        &self,
        mut request: Request<Bytes>,
        timeout: Duration,
    ) -> anyhow::Result<Response<Bytes>> {
        let mut endpoint = Endpoint::new(authority(&request.uri().to_string())?);
        if let OwnClient::External { trust } = self {
            endpoint = trust.iter().cloned().fold(endpoint.external(), Endpoint::with_trust);
        }
        let path = request.uri().path_and_query().map_or("/", |it| it.as_str()).to_owned();
        *request.uri_mut() = path.parse()?;
        request.headers_mut().insert(HOST, endpoint.host().parse()?);
        Ok(endpoint.call(request.map(Full::new), timeout).await?)
    }
}
