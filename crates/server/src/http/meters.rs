//! Operation counters and timers, which are looked up once instead of for each request.

use http::StatusCode;
use meridian_wire::Operation;
use metrics::{Counter, Histogram, counter, histogram};
use std::collections::BTreeMap;
use std::time::Duration;

/// Operations with metrics of their own; every other one counts as `other`.
const OPERATIONS: &[&str] = &[
    "BatchGetItem",
    "BatchWriteItem",
    "CreateTable",
    "DeleteItem",
    "DeleteTable",
    "DescribeTable",
    "GetItem",
    "ListTables",
    "PutItem",
    "Query",
    "Scan",
    "UpdateItem",
    "UpdateTable",
];

struct Meter {
    ok: Counter,
    refused: Counter,
    failed: Counter,
    seconds: Histogram,
}

impl Meter {
    fn new(operation: &'static str) -> Self {
        let count = |outcome: &'static str| counter!("meridian_requests_total", "operation" => operation, "outcome" => outcome);
        Meter {
            ok: count("ok"),
            refused: count("refused"),
            failed: count("failed"),
            seconds: histogram!("meridian_request_seconds", "operation" => operation),
        }
    }
}

/// The meters of all operations. The recorder must be installed before they are created.
pub(super) struct Meters {
    known: BTreeMap<&'static str, Meter>,
    other: Meter,
    unencrypted: Counter,
}

impl Meters {
    pub(super) fn new() -> Self {
        let known = OPERATIONS.iter().map(|name| (*name, Meter::new(name))).collect();
        let unencrypted = counter!("meridian_requests_unencrypted_total");
        Meters { known, other: Meter::new("other"), unencrypted }
    }

    /// Counts an unencrypted request.
    pub(super) fn record_unencrypted(&self) {
        self.unencrypted.increment(1);
    }

    /// Records a completed request. Table probes are not counted.
    pub(super) fn record(&self, target: &str, status: StatusCode, took: Duration) {
        let operation = target.rsplit_once('.').map_or("", |(_, operation)| operation);
        if operation == Operation::ProbeTable.name() {
            return;
        }
        let meter = self.known.get(operation).unwrap_or(&self.other);
        if status.is_success() {
            meter.ok.increment(1);
        } else if status.is_client_error() {
            meter.refused.increment(1);
        } else {
            meter.failed.increment(1);
        }
        meter.seconds.record(took.as_secs_f64());
    }
}
