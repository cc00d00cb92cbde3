//! Follows one client request, and enters its outcome in the ledger.
//!
//! # Invariants
//!
//! - A request is counted once, also if its handler is dropped.
//! - A successful request for one table is not parsed again if the router has parsed it for a leader hint.
//!
//! Tested by `tests/traffic.rs`.

use super::ledger::{Kind, Outcome, Request, Sender};
use super::names::{Named, single_table};
use super::responses::{Ending, PartialBatch};
use super::search;
use crate::Shared;
use crate::requests::forward::{ForwardError, Forwarded, Journey};
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderValue, Method};
use meridian_routing::forwarding::Route;
use meridian_server::credentials::parse_signature;
use meridian_server::http::Protocol;
use meridian_wire::Operation;
use meridian_wire::arn::table_name;
use std::borrow::Cow;
use std::net::IpAddr;
use std::time::Duration;

/// How the SDKs begin the `Authorization` header. The id of the access key follows.
const CREDENTIAL_PREFIX: &[u8] = b"AWS4-HMAC-SHA256 Credential=";

/// The access key that a request claims.
enum ClaimedKey {
    /// It begins with [`CREDENTIAL_PREFIX`].
    Header(HeaderValue),
    Parsed(String),
}

impl ClaimedKey {
    fn of(head: &Parts) -> Self {
        match head.headers.get(AUTHORIZATION) {
            Some(header) if header.as_bytes().starts_with(CREDENTIAL_PREFIX) => {
                ClaimedKey::Header(header.clone())
            }
            None if head.uri.query().is_none() => ClaimedKey::Parsed(String::new()),
            _ => ClaimedKey::Parsed(
                parse_signature(head).map(|it| it.access_key).unwrap_or_default(),
            ),
        }
    }

    fn id(&self) -> &[u8] {
        match self {
            ClaimedKey::Header(header) => {
                let credential =
                    header.as_bytes().get(CREDENTIAL_PREFIX.len()..).unwrap_or_default();
                credential.split(|byte| *byte == b'/').next().unwrap_or_default()
            }
            ClaimedKey::Parsed(id) => id.as_bytes(),
        }
    }
}

pub(crate) struct Tally<'r> {
    shared: &'r Shared,
    body: &'r Bytes,
    key: ClaimedKey,
    address: IpAddr,
    pinned: Option<usize>,
    arrived: Duration,
    /// False once the request is counted, and for a request that a node would not treat as an operation.
    is_pending: bool,
    pub(crate) journey: Journey,
}

impl<'r> Tally<'r> {
    pub(crate) fn begin(
        shared: &'r Shared,
        route: Route,
        protocol: Protocol,
        head: &Parts,
        body: &'r Bytes,
        address: IpAddr,
    ) -> Self {
        Tally {
            shared,
            body,
            key: ClaimedKey::of(head),
            address,
            pinned: if let Route::Pinned(region) = route { Some(region) } else { None },
            arrived: shared.uptime(),
            is_pending: head.method == Method::POST && protocol != Protocol::Sts,
            journey: Journey::default(),
        }
    }

    pub(crate) fn end(&mut self, result: &Result<Forwarded, ForwardError>) {
        if !std::mem::take(&mut self.is_pending) {
            return;
        }
        match result {
            Ok(forwarded) => {
                if let Some(ending) = Ending::of_response(&forwarded.response) {
                    self.count(ending, Some(forwarded));
                }
            }
            Err(error) => self.count(Ending::of_error(error), None),
        }
    }

    fn count(&self, ending: Ending, forwarded: Option<&Forwarded>) {
        let Some(operation) = self.journey.operation else { return };
        let Some(shape) = Shape::of(operation) else { return };
        let mut request = self.request(operation, shape, forwarded);
        let sender = Sender {
            key: self.key.id(),
            address: self.address,
            is_authenticated: ending.is_authenticated,
        };
        if shape.has_one_table {
            if let Some(table) = self.single_table(ending.outcome) {
                self.record(&table, &sender, &request, ending.outcome);
            }
            return;
        }
        let success = forwarded.filter(|_| ending.outcome == Outcome::Succeeded);
        let partial =
            success.and_then(|it| PartialBatch::of(operation, self.body, it.response.body()));
        let is_valid = success.is_some() && partial.is_none();
        let found = if is_valid { search::named(operation, self.body) } else { None };
        let Some(named) = found.or_else(|| Named::of(operation, self.body)) else { return };
        request.kind.is_write |= named.has_writing_statement;
        request.kind.has_several_tables = named.tables.len() > 1;
        for table in &named.tables {
            let outcome = partial.as_ref().map_or(ending.outcome, |batch| batch.outcome(table));
            self.record(table, &sender, &request, outcome);
        }
    }

    fn request(
        &self,
        operation: Operation,
        shape: Shape,
        forwarded: Option<&Forwarded>,
    ) -> Request {
        let journey = &self.journey;
        Request {
            kind: Kind {
                operation: operation as u16,
                is_write: shape.is_write,
                needs_leader: journey.leader_table.is_some(),
                has_several_tables: false,
                pinned: self.pinned,
            },
            arrived: self.arrived,
            completed: self.shared.uptime(),
            region: forwarded.filter(|_| !journey.is_shared_read).map(|it| it.region),
            waited_for: journey.waited_for,
            was_held: journey.was_held,
        }
    }

    fn single_table(&self, outcome: Outcome) -> Option<Cow<'_, str>> {
        match &self.journey.leader_table {
            Some(table) => str::from_utf8(table).ok().map(Cow::Borrowed),
            None if outcome == Outcome::Succeeded => {
                search::single_table(self.body).or_else(|| single_table(self.body))
            }
            None => single_table(self.body),
        }
    }

    fn record(&self, name_or_arn: &str, sender: &Sender<'_>, request: &Request, outcome: Outcome) {
        let exists = |table: &str| self.shared.tables().exists(table);
        self.shared.ledger().record(table_name(name_or_arn), sender, request, outcome, exists);
    }
}

impl Drop for Tally<'_> {
    fn drop(&mut self) {
        if self.is_pending && !std::thread::panicking() {
            self.count(Ending::ABANDONED, None);
        }
    }
}

/// What the operation alone says about a request.
#[derive(Clone, Copy)]
struct Shape {
    has_one_table: bool,
    is_write: bool,
}

impl Shape {
    /// `None` for an operation that is not counted: management, streams, and the probes of drills and monitors.
    fn of(operation: Operation) -> Option<Self> {
        match operation {
            Operation::GetItem | Operation::Query | Operation::Scan | Operation::SearchVectors => {
                Some(Shape { has_one_table: true, is_write: false })
            }
            Operation::PutItem | Operation::UpdateItem | Operation::DeleteItem => {
                Some(Shape { has_one_table: true, is_write: true })
            }
            Operation::BatchWriteItem | Operation::TransactWriteItems => {
                Some(Shape { has_one_table: false, is_write: true })
            }
            Operation::BatchGetItem
            | Operation::TransactGetItems
            | Operation::ExecuteStatement
            | Operation::BatchExecuteStatement
            | Operation::ExecuteTransaction => {
                Some(Shape { has_one_table: false, is_write: false })
            }
            _ => None,
        }
    }
}
