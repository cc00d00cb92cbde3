//! The clients of a bench, all on one thread.
//!
//! They write prepared bytes to their own sockets instead of using the HTTP client of the other
//! tools, which needs an extra task per connection and rebuilds every request. The load generator
//! shares the machine with the system it measures.
//!
//! # Invariants
//!
//! - A connection has at most one request in flight, and is replaced after an I/O error.
//!
//! Tested below, and by `bench/tests.rs`.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use hdrhistogram::Histogram;
use meridian_client::http::{self, authority};
use meridian_client::tls::MaybeTls;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep, sleep_until};

use meridian_client::dynamo::{Signer, error_code};

use super::request::{Parsed, Sender, Template, parse};
use super::{BenchArgs, Measurements, Operation, intended_rate, table_name};

/// The highest latency that the histogram distinguishes, in microseconds.
const LATENCY_US_MAX: u64 = 60_000_000;
/// Significant digits of a latency.
const LATENCY_DIGITS: u8 = 3;
/// How long the benchmark waits for outstanding responses after its end.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Backoff between connection attempts.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(50);
/// The initial size of a receive buffer, which grows with the responses.
const BUFFER_BYTES: usize = 16 * 1024;
/// The error codes of a request that was refused because of load.
const THROTTLING: [&str; 2] = ["ThrottlingException", "ProvisionedThroughputExceededException"];

type Shared = Rc<RefCell<Measurements>>;

/// Runs all clients on the calling thread until the benchmark ends.
pub(super) fn run(args: &BenchArgs) -> anyhow::Result<Measurements> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let measured = Measurements {
        latencies: Histogram::new_with_bounds(1, LATENCY_US_MAX, LATENCY_DIGITS)?,
        errors: 0,
        throttled: 0,
        first_error: None,
        span: Duration::ZERO,
    };
    let shared: Shared = Rc::new(RefCell::new(measured));
    let authority = authority(&args.endpoint)?;
    let local = LocalSet::new();
    let began = Instant::now();
    for number in 0..args.clients {
        let client = BenchClient::new(args, &authority, shared.clone());
        local.spawn_local(client.run(Schedule::new(args, began, number)));
    }
    runtime.block_on(async {
        // The clients stop by themselves. The timeout cancels those that still wait for a response.
        let _ = tokio::time::timeout(args.duration + DRAIN_TIMEOUT, local).await;
    });
    let mut measured = shared.replace(Measurements {
        latencies: Histogram::new(LATENCY_DIGITS)?,
        errors: 0,
        throttled: 0,
        first_error: None,
        span: Duration::ZERO,
    });
    measured.span = measured.span.max(Duration::from_millis(1));
    Ok(measured)
}

/// A failed request.
struct RequestError {
    /// The whole response, or the reason why there was none.
    message: String,
    is_throttled: bool,
}

impl RequestError {
    fn transport(error: impl ToString) -> RequestError {
        RequestError { message: error.to_string(), is_throttled: false }
    }
}

/// When a client begins its requests.
struct Schedule {
    began: Instant,
    end: Instant,
    /// Absent in the closed loop.
    period: Option<Duration>,
    shift: Duration,
}

impl Schedule {
    fn new(args: &BenchArgs, began: Instant, number: u32) -> Schedule {
        let clients = f64::from(args.clients);
        let period = Duration::from_secs_f64(clients / intended_rate(args));
        let shift = period.mul_f64(f64::from(number) / clients);
        let period = (!args.closed).then_some(period);
        Schedule { began, end: began + args.duration, period, shift }
    }

    /// The intended start of a request; absent when the bench is over.
    fn next(&self, call: u32) -> Option<Instant> {
        let next = match self.period {
            Some(period) => self.began + self.shift + period.mul_f64(f64::from(call)),
            None => Instant::now(),
        };
        (next < self.end).then_some(next)
    }
}

struct BenchClient {
    authority: String,
    templates: Vec<Template>,
    keys: u32,
    random: SmallRng,
    shared: Shared,
    began: Instant,
}

impl BenchClient {
    fn new(args: &BenchArgs, authority: &str, shared: Shared) -> BenchClient {
        let table = table_name(args);
        let host = http::address(authority).to_owned();
        let sender = Sender { host, signer: Signer::from_environment() };
        let put = || Template::put(&sender, &table, args.item_bytes);
        let get = || Template::get(&sender, &table, !args.eventual);
        let templates = match args.op {
            Operation::Put => vec![put()],
            Operation::Get => vec![get()],
            Operation::Mixed => vec![put(), get()],
            Operation::Query => vec![Template::query(&sender, &table, !args.eventual)],
        };
        BenchClient {
            authority: authority.to_owned(),
            templates,
            keys: args.keys,
            // With fixed seeds, a second run would put the stored values again, which needs no write.
            random: SmallRng::seed_from_u64(rand::random()),
            shared,
            began: Instant::now(),
        }
    }

    async fn run(mut self, schedule: Schedule) {
        let mut connection = None;
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        let mut call = 0;
        while let Some(intended) = schedule.next(call) {
            if schedule.period.is_some() {
                sleep_until(intended).await;
            }
            let outcome = self.call(&mut connection, &mut buffer, call).await;
            self.record(intended, outcome);
            if connection.is_none() {
                sleep(RECONNECT_BACKOFF).await;
            }
            call += 1;
        }
    }

    fn record(&self, intended: Instant, outcome: Result<(), RequestError>) {
        let now = Instant::now();
        let mut shared = self.shared.borrow_mut();
        shared.span = shared.span.max(now - self.began);
        match outcome {
            Ok(()) => {
                let micros = u64::try_from((now - intended).as_micros()).unwrap_or(LATENCY_US_MAX);
                shared.latencies.saturating_record(micros.max(1));
            }
            Err(error) => {
                shared.errors += 1;
                shared.throttled += u64::from(error.is_throttled);
                shared.first_error.get_or_insert(error.message);
            }
        }
    }

    /// Sends one request and reads its response. After an I/O or parse error, the connection is dropped.
    async fn call(
        &mut self,
        idle_connection: &mut Option<MaybeTls<TcpStream>>,
        buffer: &mut Vec<u8>,
        call: u32,
    ) -> Result<(), RequestError> {
        let mut connection = match idle_connection.take() {
            Some(connection) => connection,
            None => http::connect(&self.authority, None).await.map_err(RequestError::transport)?,
        };
        let key = self.random.random_range(0..self.keys);
        let index = usize::try_from(call).unwrap_or(0) % self.templates.len();
        let request = self.templates[index].with_key(key, self.random.random());
        connection.write_all(request).await.map_err(RequestError::transport)?;
        connection.flush().await.map_err(RequestError::transport)?;
        buffer.clear();
        let status = loop {
            let count = connection.read_buf(buffer).await.map_err(RequestError::transport)?;
            if count == 0 {
                return Err(RequestError::transport("the connection was closed"));
            }
            match parse(buffer) {
                Parsed::Head { status, bytes } if buffer.len() >= bytes => break status,
                Parsed::Head { .. } | Parsed::Incomplete => {}
                Parsed::Invalid => {
                    return Err(RequestError::transport(
                        "the response is not HTTP with a Content-Length",
                    ));
                }
            }
        };
        *idle_connection = Some(connection);
        if status == 200 {
            return Ok(());
        }
        let message = String::from_utf8_lossy(buffer).into_owned();
        Err(RequestError { is_throttled: is_throttled(&message), message })
    }
}

/// Whether the error code in the body of a whole HTTP response is one of [`THROTTLING`].
fn is_throttled(response: &str) -> bool {
    let Some((_, body)) = response.split_once("\r\n\r\n") else { return false };
    let Ok(body) = serde_json::from_str::<serde_json::Value>(body) else { return false };
    error_code(&body).is_some_and(|code| THROTTLING.contains(&code))
}

#[cfg(test)]
mod tests {
    use super::is_throttled;

    #[test]
    fn only_the_error_code_marks_a_response_as_throttled() {
        for (body, expected) in [
            (r#"{"__type":"com.x#ThrottlingException"}"#, true),
            (r#"{"__type":"com.x#ProvisionedThroughputExceededException"}"#, true),
            (r#"{"__type":"ThrottlingException"}"#, true),
            (r#"{"__type":"x#ValidationException","message":"x#ThrottlingException"}"#, false),
            ("x#ThrottlingException", false),
            ("", false),
        ] {
            let length = body.len();
            let response = format!("HTTP/1.1 400 Bad\r\ncontent-length: {length}\r\n\r\n{body}");
            assert_eq!(is_throttled(&response), expected, "{body}");
        }
    }
}
