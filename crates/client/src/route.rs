//! Connections to endpoints outside the cluster: through the environment's proxy, and with TCP keep-alive.
//!
//! # Invariants
//!
//! - A proxy sees only the host and the port of an HTTPS endpoint, and that endpoint never sees the proxy's password.
//! - No error quotes the proxy's URL, which may contain a password.
//!
//! Tested below, and by `tests/operations/triggers/test_aws_settings.py`.

use crate::aws_profile::Environment;
use crate::proxy::{ProxyVariables, invalid_proxy_error};
use crate::tls::{MaybeTls, Trust};
use bytes::Bytes;
use http::{HeaderValue, Request, Uri, header};
use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use rustix::net::sockopt;
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;

/// AWS's NAT gateways and load balancers drop a connection that is idle for 350 s, as during a long Lambda invocation.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

pub(crate) struct Route {
    /// `host:port`.
    address: String,
    is_encrypted: bool,
    /// An invalid variable fails each call instead of the start of the process.
    proxy: Result<Option<Proxy>, String>,
}

struct Proxy {
    address: String,
    is_encrypted: bool,
    authorization: Option<HeaderValue>,
}

impl Route {
    pub fn find(environment: &Environment, address: &str, is_encrypted: bool) -> Route {
        let proxy = Proxy::find(environment, address, if is_encrypted { "https" } else { "http" });
        Route { address: address.to_owned(), is_encrypted, proxy }
    }

    /// The proxy that receives the requests themselves, instead of opening a tunnel.
    fn forwarding_proxy(&self) -> Option<&Proxy> {
        self.proxy.as_ref().ok()?.as_ref().filter(|_| !self.is_encrypted)
    }

    /// Rewrites a request into the form that a forwarding proxy needs.
    pub fn prepare<B>(&self, request: &mut Request<B>) -> io::Result<()> {
        let Some(proxy) = self.forwarding_proxy() else { return Ok(()) };
        // The proxy derives `Host` from the URL, and the signature covers it.
        let host = request.headers().get(header::HOST).and_then(|it| it.to_str().ok());
        let url = format!("http://{}{}", host.unwrap_or(&self.address), request.uri());
        *request.uri_mut() = url.parse().map_err(io::Error::other)?;
        if let Some(value) = &proxy.authorization {
            request.headers_mut().insert(header::PROXY_AUTHORIZATION, value.clone());
        }
        Ok(())
    }

    /// Returns an error if the status comes from a forwarding proxy, so that the caller does not attribute it to its
    /// request.
    pub fn check(&self, status: u16) -> io::Result<()> {
        match self.forwarding_proxy().filter(|_| matches!(status, 407 | 502 | 504)) {
            Some(proxy) => Err(proxy.explain(proxy_refusal_error(status))),
            None => Ok(()),
        }
    }

    pub async fn connect(&self, trust: Option<Trust>) -> io::Result<MaybeTls<MaybeTls<TcpStream>>> {
        let stream = match self.proxy.as_ref().map_err(|text| io::Error::other(text.clone()))? {
            None => MaybeTls::Plain(connect_kept_alive(&self.address).await?),
            Some(proxy) => {
                let tunnel = self.is_encrypted.then_some(self.address.as_str());
                proxy.connect(tunnel).await.map_err(|error| proxy.explain(error))?
            }
        };
        if !self.is_encrypted {
            return Ok(MaybeTls::Plain(stream));
        }
        let trust = trust.map_or_else(|| Trust::of_address(&self.address), Ok)?;
        trust.encrypt(stream, &self.address).await
    }
}

impl Proxy {
    fn find(
        environment: &Environment,
        address: &str,
        scheme: &str,
    ) -> Result<Option<Proxy>, String> {
        let variables = ProxyVariables::read(|name| environment.get(name));
        let Some(url) = variables.url(scheme) else { return Ok(None) };
        let target = format!("{scheme}://{address}").parse::<Uri>().map_err(|it| it.to_string())?;
        if variables.exempts(&target) {
            return Ok(None);
        }
        let proxy = Matcher::builder()
            .all(url.to_owned())
            .build_lossy()
            .intercept(&target)
            .and_then(|found| {
                let (is_encrypted, port) = match found.uri().scheme_str()? {
                    "http" => (false, 80),
                    "https" => (true, 443),
                    _ => return None,
                };
                let address =
                    format!("{}:{}", found.uri().host()?, found.uri().port_u16().unwrap_or(port));
                Some(Proxy { address, is_encrypted, authorization: found.basic_auth().cloned() })
            });
        proxy.map(Some).ok_or_else(|| invalid_proxy_error(scheme))
    }

    async fn connect(&self, tunnel: Option<&str>) -> io::Result<MaybeTls<TcpStream>> {
        let stream = connect_kept_alive(&self.address).await?;
        let stream = if self.is_encrypted {
            Trust::of_process()?.encrypt(stream, &self.address).await?
        } else {
            MaybeTls::Plain(stream)
        };
        match tunnel {
            Some(target) => self.open_tunnel(stream, target).await,
            None => Ok(stream),
        }
    }

    /// This does not use hyper-util's `Tunnel`, whose error omits the status with which a proxy refuses.
    async fn open_tunnel(
        &self,
        stream: MaybeTls<TcpStream>,
        target: &str,
    ) -> io::Result<MaybeTls<TcpStream>> {
        let mut request = Request::connect(target).header(header::HOST, target);
        if let Some(value) = &self.authorization {
            request = request.header(header::PROXY_AUTHORIZATION, value.clone());
        }
        let request = request.body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        let accepted = async {
            let response = sender.send_request(request).await.map_err(io::Error::other)?;
            match response.status().as_u16() {
                200..300 => Ok(()),
                status => Err(proxy_refusal_error(status)),
            }
        };
        let released = async { connection.without_shutdown().await.map_err(io::Error::other) };
        // Nothing follows a successful response until the client begins the handshake, so no bytes remain buffered.
        let ((), parts) = tokio::try_join!(accepted, released)?;
        Ok(parts.io.into_inner())
    }

    fn explain(&self, error: io::Error) -> io::Error {
        io::Error::other(format!("proxy {}: {error}", self.address))
    }
}

fn proxy_refusal_error(status: u16) -> io::Error {
    let hint = match status {
        407 => "check the user and the password in its URL",
        _ => "if the endpoint needs no proxy, add its host to NO_PROXY",
    };
    io::Error::other(format!("status {status}; {hint}"))
}

async fn connect_kept_alive(address: &str) -> io::Result<TcpStream> {
    let stream = crate::tcp::connect(address).await?;
    // A socket that is already closed fails at the first write.
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_tcp_keepidle(&stream, KEEPALIVE_IDLE);
    let _ = sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL);
    let _ = sockopt::set_socket_keepalive(&stream, true);
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[test]
    fn the_variables_select_the_proxy() {
        let list = "a.test, *.b.test,c.test:8000,10.0.0.0/8";
        for (address, no_proxy, is_proxied) in [
            ("a.test:443", "", true),
            ("x.a.test:443", list, false),
            ("xa.test:443", list, true),
            ("x.b.test:443", list, false),
            ("c.test:8000", list, false),
            ("c.test:443", list, true),
            ("10.1.2.3:443", list, false),
            ("192.0.2.1:443", "*", false),
            ("localhost:443", "", false),
            ("[::1]:443", "", false),
        ] {
            let variables =
                [("https_proxy", "p:1"), ("HTTPS_PROXY", "q:1"), ("NO_PROXY", no_proxy)];
            let find = |scheme| Proxy::find(&Environment::of(&variables), address, scheme).unwrap();
            assert_eq!(
                find("https").map(|it| it.address).as_deref(),
                is_proxied.then_some("p:1"),
                "{address}"
            );
            assert!(find("http").is_none());
        }
        let socks = Environment::of(&[("HTTP_PROXY", "socks5://u:s3cr3t@p")]);
        assert!(Proxy::find(&socks, "a.test:80", "http").is_err_and(|it| !it.contains("s3cr3t")));
    }

    #[test]
    fn only_a_forwarding_proxy_changes_a_request() {
        let url = "http://u:p%40@proxy.test";
        let environment = Environment::of(&[("HTTP_PROXY", url), ("HTTPS_PROXY", url)]);
        for (is_encrypted, uri) in [(false, "http://a.test/b?c"), (true, "/b?c")] {
            let route = Route::find(&environment, "a.test:80", is_encrypted);
            let mut request = Request::post("/b?c").header("host", "a.test").body(()).unwrap();
            route.prepare(&mut request).unwrap();
            assert_eq!(request.uri(), uri);
            let password = request.headers().get(header::PROXY_AUTHORIZATION);
            assert_eq!(
                password.map(|it| it.to_str().unwrap()),
                (!is_encrypted).then_some("Basic dTpwQA==")
            );
            assert_eq!(route.check(407).is_ok(), is_encrypted);
        }
    }

    #[tokio::test]
    async fn a_refused_tunnel_names_the_proxy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let environment = Environment::of(&[("HTTPS_PROXY", &format!("http://u:p@{address}"))]);
        let route = Route::find(&environment, "127.0.0.2:1", true);
        let proxy = async {
            let mut socket = listener.accept().await.unwrap().0;
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                assert!(socket.read_buf(&mut head).await.unwrap() > 0);
            }
            socket.write_all(b"HTTP/1.1 407 No\r\n\r\nbody").await.unwrap();
            String::from_utf8(head).unwrap()
        };
        let (connected, head) = tokio::join!(route.connect(None), proxy);
        assert!(head.starts_with("CONNECT 127.0.0.2:1 HTTP/1.1") && head.contains("Basic dTpw"));
        assert!(
            connected.is_err_and(|it| it
                .to_string()
                .starts_with(&format!("proxy {address}: status 407")))
        );
    }

    #[tokio::test]
    async fn an_accepted_tunnel_carries_bytes_in_both_directions() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let proxy = Proxy { address, is_encrypted: false, authorization: None };
        let echo = async {
            let mut socket = listener.accept().await.unwrap().0;
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                assert!(socket.read_buf(&mut head).await.unwrap() > 0);
            }
            socket.write_all(b"HTTP/1.0 200 Connection established\r\n\r\n").await.unwrap();
            let byte = socket.read_u8().await.unwrap();
            socket.write_u8(byte).await.unwrap();
        };
        let client = async {
            let mut stream = proxy.connect(Some("a.test:443")).await.unwrap();
            stream.write_u8(7).await.unwrap();
            stream.read_u8().await.unwrap()
        };
        assert_eq!(tokio::join!(client, echo).0, 7);
    }

    #[tokio::test]
    async fn a_connection_is_kept_alive() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let route =
            Route::find(&Environment::of(&[]), &listener.local_addr().unwrap().to_string(), false);
        let Ok(MaybeTls::Plain(MaybeTls::Plain(stream))) = route.connect(None).await else {
            panic!()
        };
        assert!(sockopt::socket_keepalive(&stream).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&stream).unwrap(), KEEPALIVE_IDLE);
    }
}
