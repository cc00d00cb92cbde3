//! The stop condition of `--abort-unless`: a URL, or a shell command.
//!
//! # Invariants
//!
//! - A request carries neither the cluster's secret nor a client certificate.
//! - No message quotes the query of a URL, because it can contain a token and reports are shared.
//!
//! Tested below, by `rehearsal.rs`, and with TLS by `tests/deploy/schedules/test_scheduled_drills.py`.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use http::{Request, Uri, header};
use http_body_util::Full;
use meridian_client::http::{Endpoint, NoResponse, authority};
use meridian_client::tls::Trust;

use crate::cluster::process::{self, ProcessGroup};

/// Time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// A check that takes longer has failed.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) enum StopCondition {
    Always,
    Url(HealthUrl),
    Command(String),
}

/// A URL whose GET must return a status of 2xx.
pub(super) struct HealthUrl {
    uri: Uri,
    /// As [`Endpoint::new`] takes it.
    target: String,
    /// Present for HTTPS.
    trust: Option<Trust>,
}

impl StopCondition {
    /// Fails for a condition that could never be checked. That is an error even in an unattended drill, because
    /// waiting does not correct it.
    pub(super) async fn new(text: Option<&str>) -> anyhow::Result<StopCondition> {
        let Some(text) = text else { return Ok(StopCondition::Always) };
        if text.starts_with("http://") || text.starts_with("https://") {
            let url = HealthUrl::new(text).context("the URL of --abort-unless is not valid")?;
            return Ok(StopCondition::Url(url));
        }
        let advice = "give a URL instead, such as --abort-unless https://shop.example/health";
        process::ensure_shell("--abort-unless", advice).await?;
        Ok(StopCondition::Command(text.to_owned()))
    }

    pub(super) async fn check(&self) -> anyhow::Result<()> {
        match self {
            StopCondition::Always => Ok(()),
            StopCondition::Url(url) => url.check(TIMEOUT).await,
            StopCondition::Command(command) => {
                process::shell(command, None, TIMEOUT, ProcessGroup::Inherited).await
            }
        }
    }

    /// Checks the condition repeatedly, and returns its error once it fails.
    pub(super) async fn await_failure(&self) -> anyhow::Error {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if let Err(error) = self.check().await {
                return error;
            }
        }
    }
}

impl HealthUrl {
    fn new(text: &str) -> anyhow::Result<HealthUrl> {
        let uri: Uri = text.parse()?;
        ensure!(uri.host().is_some_and(|host| !host.is_empty()), "it has no host");
        ensure!(
            uri.authority().is_some_and(|it| !it.as_str().contains('@')),
            "it cannot contain a user or a password"
        );
        let mut trust = None;
        if uri.scheme_str() == Some("https") {
            trust = Some(Trust::of_system_and_process().map_err(anyhow::Error::msg)?);
        }
        Ok(HealthUrl { target: authority(text)?, uri, trust })
    }

    /// Uses a new connection, because a server that closes an idle one at the wrong moment would abort the drill.
    async fn check(&self, timeout: Duration) -> anyhow::Result<()> {
        let mut endpoint = Endpoint::new(self.target.as_str()).external();
        if let Some(trust) = &self.trust {
            endpoint = endpoint.with_trust(trust.clone());
        }
        let path = self.uri.path();
        let query = self.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let request = Request::get(format!("{path}{query}"))
            .header(header::HOST, endpoint.host())
            .header(header::USER_AGENT, "meridian-drill")
            .body(Full::default())?;
        let label = format!("GET {}{path}", endpoint.url());
        let status = match endpoint.call(request, timeout).await {
            Ok(response) => response.status(),
            Err(NoResponse::NotSent(error) | NoResponse::Unknown(error)) => {
                anyhow::bail!("{label} got no response: {error}")
            }
        };
        ensure!(status.is_success(), "{label} returned {status}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    /// Checks a URL whose server responds with `status`. Returns the request and the outcome.
    async fn exchange(path: &str, status: u16) -> (String, anyhow::Result<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}{path}", listener.local_addr().unwrap());
        let condition = StopCondition::new(Some(&url)).await.unwrap();
        let server = async {
            let mut socket = listener.accept().await.unwrap().0;
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                assert!(socket.read_buf(&mut head).await.unwrap() > 0);
            }
            let response = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
            socket.write_all(response.as_bytes()).await.unwrap();
            String::from_utf8(head).unwrap()
        };
        tokio::join!(server, condition.check())
    }

    #[tokio::test]
    async fn only_a_status_of_2xx_passes() {
        for (status, passes) in [(200, true), (204, true), (302, false), (503, false)] {
            let (request, outcome) = exchange("/health?token=s3cr3t", status).await;
            assert!(request.starts_with("GET /health?token=s3cr3t HTTP/1.1\r\n"), "{request}");
            assert_eq!(outcome.is_ok(), passes, "{status}");
            if let Err(error) = outcome {
                let error = format!("{error:#}");
                assert!(error.contains(&format!("/health returned {status}")), "{error}");
                assert!(!error.contains("s3cr3t"), "{error}");
            }
        }
        let (request, _) = exchange("", 200).await;
        assert!(request.starts_with("GET / HTTP/1.1\r\n"), "{request}");
    }

    #[tokio::test]
    async fn a_server_that_does_not_respond_fails_the_check() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = HealthUrl::new(&format!("http://{}/", listener.local_addr().unwrap())).unwrap();
        let error = url.check(Duration::from_millis(100)).await.unwrap_err();
        assert!(error.to_string().contains("got no response"), "{error}");
    }

    #[tokio::test]
    async fn a_url_that_cannot_be_requested_is_refused() {
        for text in ["http://", "http://:80/", "http://a b/", "https://user:s3cr3t@localhost/"] {
            let error = format!("{:#}", StopCondition::new(Some(text)).await.err().unwrap());
            assert!(error.contains("is not valid") && !error.contains("s3cr3t"), "{error}");
        }
    }

    #[tokio::test]
    async fn other_text_is_a_command() {
        for (command, passes) in [("true http://localhost/", true), ("exit 3", false)] {
            let condition = StopCondition::new(Some(command)).await.unwrap();
            assert_eq!(condition.check().await.is_ok(), passes, "{command}");
        }
    }
}
