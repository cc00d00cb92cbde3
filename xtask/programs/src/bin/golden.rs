//! `cargo xtask golden`: the golden transcripts of `tests/golden`, in process by the test of the
//! `api` crate, or against whatever answers at a URL.
//!
//! # Invariants
//!
//! - Files are rewritten only when asked to (`--bless`).
//! - Against a URL the tables of a file are deleted before and after it.

use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use clap::Parser;
use meridian_transcripts::{Part, Responder, differences, parse, render, run as play};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

/// How long a table may take to change its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(60);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a file is played at most: an election leaves calls undone and followers behind.
const ATTEMPTS: usize = 3;
/// How long one answer may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The folder of the workspace.
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// The golden transcripts.
#[derive(Parser)]
#[command(name = "cargo xtask golden", disable_version_flag = true)]
struct Arguments {
    /// Asks this endpoint, such as `http://127.0.0.1:8000`, instead of the code in process.
    #[arg(long)]
    url: Option<String>,
    /// Writes the answers into the files.
    #[arg(long)]
    bless: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let same = match &arguments.url {
        None => in_process(arguments.bless),
        Some(url) => against(url, arguments.bless),
    };
    match same {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn in_process(bless: bool) -> Result<bool> {
    let mut command = Command::new("cargo");
    command.args(["test", "--workspace", "--test", "cluster", "api_tests::golden"]);
    command.current_dir(ROOT);
    if bless {
        command.env("MERIDIAN_GOLDEN", "rewrite");
    }
    Ok(command.status().context("cargo test does not start")?.success())
}

fn against(url: &str, bless: bool) -> Result<bool> {
    let authority = url.strip_prefix("http://").context("only http:// is supported")?;
    let authority = authority.trim_end_matches('/').to_owned();
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let mut good = true;
    for path in files()? {
        let text = std::fs::read_to_string(&path)?;
        let parts = parse(&text).with_context(|| path.display().to_string())?;
        let mut endpoint =
            Endpoint { authority: authority.clone(), last: String::new(), asked: None };
        let tables = tables(&parts);
        let mut attempt = || {
            runtime.block_on(endpoint.drop_tables(&tables))?;
            let now = runtime.block_on(play(&parts, &mut endpoint));
            runtime.block_on(endpoint.drop_tables(&tables))?;
            let now = now?;
            let found = differences(&parts, &now);
            anyhow::Ok((now, found))
        };
        let mut played = attempt();
        for _ in 1..ATTEMPTS {
            let why = match &played {
                Ok((now, found)) if was_served(&parts, now) && (bless || found.is_empty()) => break,
                Ok((_, found)) => found.clone(),
                Err(error) => format!("{error:#}"),
            };
            println!("{}: once more, because of\n{why}", path.display());
            played = attempt();
        }
        let (now, found) = played.with_context(|| path.display().to_string())?;
        if bless {
            std::fs::write(&path, render(&now))?;
        } else if !found.is_empty() {
            println!("{}\n{found}", path.display());
            good = false;
        }
    }
    Ok(good)
}

/// False when an answer is 5xx, or none came, where that was not expected.
fn was_served(want: &[Part], got: &[Part]) -> bool {
    let failed = |status| status == 0 || status >= 500;
    want.iter().zip(got).all(|both| match both {
        (Part::Exchange(want), Part::Exchange(got)) => failed(want.status) || !failed(got.status),
        _ => true,
    })
}

fn files() -> Result<Vec<PathBuf>> {
    let folder = PathBuf::from(ROOT).join("tests/golden");
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "txt") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// The tables that a file creates or imports.
fn tables(parts: &[Part]) -> BTreeSet<String> {
    let mut tables = BTreeSet::new();
    for part in parts {
        if let Part::Exchange(exchange) = part
            && ["CreateTable", "ImportTable"].contains(&exchange.target.as_str())
            && let Ok(request) = serde_json::from_str::<serde_json::Value>(&exchange.full_request())
            && let imported = &request["TableCreationParameters"]["TableName"]
            && let Some(name) = request["TableName"].as_str().or(imported.as_str())
        {
            tables.insert(name.to_owned());
        }
    }
    tables
}

/// An endpoint on the network.
struct Endpoint {
    authority: String,
    /// The last request.
    last: String,
    /// Since when it is waited for another answer to it.
    asked: Option<Instant>,
}

impl Endpoint {
    async fn drop_tables(&mut self, tables: &BTreeSet<String>) -> Result<()> {
        for table in tables {
            let name = serde_json::json!({ "TableName": table }).to_string();
            let unprotect = serde_json::json!({
                "TableName": table,
                "DeletionProtectionEnabled": false,
            });
            let deadline = Instant::now() + STATUS_TIMEOUT;
            loop {
                let (status, shown) = self.ask("DynamoDB_20120810.DescribeTable", &name)?;
                // Not found, or no name that a table can have.
                if (400..500).contains(&status) {
                    break;
                }
                if Instant::now() > deadline {
                    bail!("table {table} is not deleted");
                }
                if shown.contains("\"DeletionProtectionEnabled\":true") {
                    self.ask("DynamoDB_20120810.UpdateTable", &unprotect.to_string())?;
                }
                self.ask("DynamoDB_20120810.DeleteTable", &name)?;
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    fn ask(&self, target: &str, body: &str) -> Result<(u16, String)> {
        let mut stream = TcpStream::connect(&self.authority)
            .with_context(|| format!("nothing answers at {}", self.authority))?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let head = format!(
            "POST / HTTP/1.1\r\nHost: {}\r\nX-Amz-Target: {target}\r\n\
             Content-Type: application/x-amz-json-1.0\r\nContent-Length: {}\r\n\
             X-Amz-Date: 20260101T000000Z\r\nAuthorization: AWS4-HMAC-SHA256 \
             Credential=golden/20260101/us-east-1/dynamodb/aws4_request, \
             SignedHeaders=host;x-amz-date;x-amz-target, Signature={}\r\nConnection: close\r\n\r\n",
            self.authority,
            body.len(),
            "0".repeat(64),
        );
        stream.write_all(head.as_bytes())?;
        // A server may answer and close before it has read a body that it refuses.
        let sent = stream.write_all(body.as_bytes());
        let mut answer = Vec::new();
        let read = stream.read_to_end(&mut answer);
        if answer.is_empty() {
            sent.and(read.map(drop))?;
        }
        parse_answer(&answer)
    }
}

fn parse_answer(answer: &[u8]) -> Result<(u16, String)> {
    let split = answer.windows(4).position(|window| window == b"\r\n\r\n");
    let (head, body) = answer.split_at(split.context("an answer without a head")?);
    let head = String::from_utf8_lossy(head);
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    let chunked = head.to_ascii_lowercase().contains("transfer-encoding: chunked");
    let body = &body[4..];
    let body = if chunked { unchunked(body)? } else { body.to_vec() };
    Ok((status.context("an answer without a status")?, String::from_utf8(body)?))
}

fn unchunked(mut rest: &[u8]) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let line = rest.windows(2).position(|window| window == b"\r\n");
        let line = line.context("a chunk without a length")?;
        let length = std::str::from_utf8(&rest[..line])?;
        let length = usize::from_str_radix(length.trim(), 16)?;
        if length == 0 {
            return Ok(body);
        }
        let start = line + 2;
        body.extend(rest.get(start..start + length).context("a chunk that is cut short")?);
        rest = rest.get(start + length + 2..).context("a chunk that is cut short")?;
    }
}

#[async_trait]
impl Responder for Endpoint {
    async fn call(&mut self, target: &str, body: &str) -> (u16, String) {
        // Whoever waits sends one request again and again.
        let request = format!("{target} {body}");
        if self.last != request {
            (self.last, self.asked) = (request, None);
        }
        self.ask(target, body).unwrap_or_else(|error| (0, format!("{error:#}")))
    }

    async fn pause(&mut self) -> bool {
        let asked = *self.asked.get_or_insert_with(Instant::now);
        std::thread::sleep(POLL_INTERVAL);
        asked.elapsed() < STATUS_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_read_whole_or_in_chunks() {
        let plain = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";
        assert_eq!(parse_answer(plain).unwrap(), (200, "{}".to_owned()));
        let chunked =
            b"HTTP/1.1 400 Bad\r\nTransfer-Encoding: chunked\r\n\r\n3\r\n{\"a\r\n2\r\n\":\r\n0\r\n\r\n";
        assert_eq!(parse_answer(chunked).unwrap(), (400, "{\"a\":".to_owned()));
        assert!(parse_answer(b"").is_err());
    }
}
