//! Decides for each request of a cloud store whether it goes through a proxy.
//!
//! # Invariants
//!
//! - A request to the machine's metadata service never goes through a proxy, because its response has a token.
//! - The option `proxy_url` replaces the proxy variables.
//! - Existing configurations rely on three differences from destinations: uppercase variables take precedence, an
//!   invalid one is ignored, and only `NO_PROXY` exempts a host.
//!
//! Tested below, against servers on loopback.

use async_trait::async_trait;
use meridian_client::proxy::ProxyVariables;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions, Result};

/// The headers that the metadata services of Azure and Google Cloud require.
const METADATA_HEADERS: [&str; 2] = ["metadata", "metadata-flavor"];
const EVERY_HOST: &str = "*,0.0.0.0/0,::/0";

#[derive(Debug, Clone)]
pub struct Proxies {
    variables: ProxyVariables,
    exemptions: String,
}

/// A client that uses no proxy. The library reads the proxy variables unless it is given a proxy, so it gets one that
/// applies to no host.
pub fn direct_client(options: &ClientOptions) -> Result<HttpClient> {
    let options = options.clone().with_proxy_url("http://proxy.invalid");
    ReqwestConnector::default().connect(&options.with_proxy_excludes(EVERY_HOST))
}

impl HttpConnector for Proxies {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient> {
        let direct = direct_client(options)?;
        let client = if options.get_config_value(&ClientConfigKey::ProxyUrl).is_some() {
            let proxied = ReqwestConnector::default().connect(options)?;
            Client { direct, http: Some(proxied.clone()), https: Some(proxied) }
        } else {
            let http = self.client_for("http", options);
            Client { direct, http, https: self.client_for("https", options) }
        };
        Ok(HttpClient::new(client))
    }
}

impl Proxies {
    /// An uppercase variable hides the lowercase one, even if it is empty.
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> Proxies {
        let get = |name: &str| variable(&name.to_ascii_uppercase()).or_else(|| variable(name));
        let exemptions = get("no_proxy").unwrap_or_default();
        Proxies { variables: ProxyVariables::read(get), exemptions }
    }

    /// The client for the first variable that names a usable proxy for the scheme.
    fn client_for(&self, scheme: &str, options: &ClientOptions) -> Option<HttpClient> {
        let urls = [self.variables.url(scheme), self.variables.fallback_url()];
        urls.into_iter().flatten().find_map(|url| {
            let options = options.clone().with_proxy_url(url);
            let options = options.with_proxy_excludes(self.exemptions.as_str());
            ReqwestConnector::default().connect(&options).ok()
        })
    }
}

#[derive(Debug)]
struct Client {
    direct: HttpClient,
    http: Option<HttpClient>,
    https: Option<HttpClient>,
}

impl Client {
    fn select(&self, request: &HttpRequest) -> &HttpClient {
        if METADATA_HEADERS.iter().any(|name| request.headers().contains_key(*name)) {
            return &self.direct;
        }
        let is_encrypted = request.uri().scheme_str() == Some("https");
        let proxied = if is_encrypted { &self.https } else { &self.http };
        proxied.as_ref().unwrap_or(&self.direct)
    }
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> std::result::Result<HttpResponse, HttpError> {
        self.select(&request).execute(request).await
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use object_store::client::HttpRequestBody;
    use std::sync::{Arc, Mutex};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// A server that records the heads of its requests, and gives each the same response.
    pub struct Server {
        pub url: String,
        requests: Arc<Mutex<Vec<String>>>,
    }

    impl Server {
        pub async fn start(body: &'static str) -> Server {
            let _ = meridian_client::tls::provider().install_default();
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap());
            let requests = Arc::new(Mutex::new(Vec::new()));
            let recorded = Arc::clone(&requests);
            tokio::spawn(async move {
                loop {
                    let mut socket = listener.accept().await.unwrap().0;
                    let mut head = Vec::new();
                    while !head.ends_with(b"\r\n\r\n") {
                        assert!(socket.read_buf(&mut head).await.unwrap() > 0);
                    }
                    recorded.lock().unwrap().push(String::from_utf8(head).unwrap());
                    let length = body.len();
                    let response = format!(
                        "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
                    );
                    socket.write_all(response.as_bytes()).await.unwrap();
                }
            });
            Server { url, requests }
        }

        pub fn take_requests(&self) -> Vec<String> {
            std::mem::take(&mut *self.requests.lock().unwrap())
        }
    }

    pub fn proxies(variables: &[(&str, &str)]) -> Proxies {
        Proxies::read(|name| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned()))
    }

    async fn get(client: &HttpClient, url: &str, header: &str) -> String {
        let request = http::Request::get(url).header(header, "true");
        match client.execute(request.body(HttpRequestBody::empty()).unwrap()).await {
            Ok(response) => {
                String::from_utf8(response.into_body().bytes().await.unwrap().to_vec()).unwrap()
            }
            Err(error) => error.to_string(),
        }
    }

    #[tokio::test]
    async fn the_variables_select_the_proxy() {
        let proxy = Server::start("proxy").await;
        let local = Server::start("direct").await;
        let options = ClientOptions::new().with_allow_http(true);
        let url = proxy.url.as_str();
        for (variables, expected) in [
            (vec![("http_proxy", url)], "proxy"),
            (vec![("HTTPS_PROXY", url)], "direct"),
            (vec![("HTTP_PROXY", url), ("http_proxy", local.url.as_str())], "proxy"),
            (vec![("HTTP_PROXY", ""), ("http_proxy", url)], "direct"),
            (vec![("HTTP_PROXY", url), ("no_proxy", "127.0.0.1")], "direct"),
            (vec![("HTTP_PROXY", "http://[")], "direct"),
            (vec![("HTTP_PROXY", "http://["), ("all_proxy", url)], "proxy"),
        ] {
            let client = proxies(&variables).connect(&options).unwrap();
            assert_eq!(get(&client, &local.url, "x-other").await, expected, "{variables:?}");
        }
    }

    #[tokio::test]
    async fn the_proxy_of_an_option_gets_every_request_except_those_for_metadata() {
        let proxy = Server::start("proxy").await;
        let local = Server::start("direct").await;
        let options = ClientOptions::new().with_allow_http(true).with_proxy_url(&proxy.url);
        let client = proxies(&[("NO_PROXY", "*")]).connect(&options).unwrap();
        assert_eq!(get(&client, &local.url, "x-other").await, "proxy");
        for header in ["Metadata", "Metadata-Flavor"] {
            assert_eq!(get(&client, &local.url, header).await, "direct");
        }
    }
}
