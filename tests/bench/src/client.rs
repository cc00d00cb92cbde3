//! Connections that send one request after the other.

use anyhow::{Context, Result, bail, ensure};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// How long one answer may take.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A connection that is kept.
pub struct Client {
    stream: TcpStream,
    buffer: Vec<u8>,
}

/// A request as it goes over the wire.
pub fn request(operation: &str, body: &str) -> Vec<u8> {
    format!(
        "POST / HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/x-amz-json-1.0\r\n\
         x-amz-target: DynamoDB_20120810.{operation}\r\nx-amz-date: 20260101T000000Z\r\n\
         authorization: AWS4-HMAC-SHA256 Credential=any/20260101/us-east-1/dynamodb/aws4_request, \
         SignedHeaders=host, Signature=0\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

/// A request to etcd's HTTP gateway.
pub fn post(path: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!("POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n{body}")
        .into()
}

impl Client {
    pub fn connect(address: SocketAddr) -> Result<Client> {
        let stream =
            TcpStream::connect(address).with_context(|| format!("no answer at {address}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Client { stream, buffer: vec![0; 256 * 1024] })
    }

    /// Sends a request; gives the answer's body. Anything but status 200 is an error.
    pub fn call(&mut self, request: &[u8]) -> Result<&[u8]> {
        self.stream.write_all(request)?;
        let mut filled = 0;
        let mut body = None;
        loop {
            if self.buffer.len() == filled {
                self.buffer.resize(filled * 2, 0);
            }
            let read = self.stream.read(&mut self.buffer[filled..])?;
            ensure!(read > 0, "the connection was closed");
            filled += read;
            if body.is_none() {
                body = body_of(&self.buffer[..filled])?;
            }
            if let Some((start, length)) = body.filter(|(start, length)| filled >= start + length) {
                let (head, all) = self.buffer.split_at(start);
                let answer = &all[..length];
                if !head.starts_with(b"HTTP/1.1 200") {
                    bail!("{}", String::from_utf8_lossy(&self.buffer[..start + length]));
                }
                return Ok(answer);
            }
        }
    }
}

/// Where the body starts, and its length.
fn body_of(bytes: &[u8]) -> Result<Option<(usize, usize)>> {
    let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") else { return Ok(None) };
    let head = std::str::from_utf8(&bytes[..end])?;
    let length = head.split("\r\n").find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>())
    });
    Ok(Some((end + 4, length.context("an answer without a length")??)))
}

/// What was counted of some requests.
pub struct Counted {
    pub requests: u64,
    pub latencies: Vec<Duration>,
}

/// Sends requests for a while on as many connections; each is made from a number that no other has.
pub fn load(
    addresses: &[SocketAddr],
    connections: usize,
    duration: Duration,
    make: impl Fn(u64) -> Vec<u8> + Sync,
) -> Result<Counted> {
    load_over(Client::connect, addresses, connections, duration, make)
}

/// A connection of either protocol.
pub trait Connection {
    /// Sends a request, and waits for its successful response.
    fn send(&mut self, request: &[u8]) -> Result<()>;
}

impl Connection for Client {
    fn send(&mut self, request: &[u8]) -> Result<()> {
        self.call(request).map(drop)
    }
}

/// As [`load`], over the connections that `connect` opens.
pub fn load_over<C: Connection>(
    connect: impl Fn(SocketAddr) -> Result<C> + Sync,
    addresses: &[SocketAddr],
    connections: usize,
    duration: Duration,
    make: impl Fn(u64) -> Vec<u8> + Sync,
) -> Result<Counted> {
    let end = Instant::now() + duration;
    let work = |number: usize| -> Result<Vec<Duration>> {
        let mut client = connect(addresses[number % addresses.len()])?;
        let mut latencies = Vec::new();
        let mut next = number as u64;
        while Instant::now() < end {
            let request = make(next);
            next += connections as u64;
            let began = Instant::now();
            client.send(&request)?;
            latencies.push(began.elapsed());
        }
        Ok(latencies)
    };
    let all = std::thread::scope(|scope| {
        let started: Vec<_> = (0..connections).map(|n| scope.spawn(move || work(n))).collect();
        let ended = started.into_iter().map(|one| one.join().expect("no client panics"));
        ended.collect::<Result<Vec<_>>>()
    })?;
    let mut latencies = all.concat();
    latencies.sort_unstable();
    Ok(Counted { requests: latencies.len() as u64, latencies })
}

/// Sends requests at a fixed rate, to each address in turn, and returns their number. Every request has its own
/// schedule, so a slow response delays only those on its connection.
pub fn paced(
    addresses: &[SocketAddr],
    rate: u32,
    duration: Duration,
    make: fn(u64) -> Vec<u8>,
) -> Result<u64> {
    let connections = 4 * addresses.len();
    let interval = Duration::from_secs(1) / rate;
    let began = Instant::now();
    let requests = rate * u32::try_from(duration.as_secs())?;
    let work = |first: u32| -> Result<()> {
        let mut client = Client::connect(addresses[first as usize % addresses.len()])?;
        for number in (first..requests).step_by(connections) {
            std::thread::sleep(
                (began + interval * number).saturating_duration_since(Instant::now()),
            );
            client.call(&make(number.into()))?;
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let threads = (0..).take(connections).map(|first| scope.spawn(move || work(first)));
        let started: Vec<_> = threads.collect();
        started.into_iter().try_for_each(|one| one.join().expect("no client panics"))
    })?;
    Ok(requests.into())
}
