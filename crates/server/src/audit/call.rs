//! A call in progress. It is logged when it ends, even if the client has disconnected without
//! waiting for the response.

use super::AuditLog;
use serde::Serialize;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The listener through which a call arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    Api,
    Admin,
}

/// The audit record of a call.
#[derive(Debug, Clone, Serialize)]
pub struct Entry {
    pub source: Source,
    pub request_id: String,
    /// The caller; `None` if the caller is not authenticated.
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access_key_id: Option<String>,
    pub address: IpAddr,
    pub tls: bool,
    /// `None` for an unknown operation.
    pub operation: Option<String>,
    /// The tables, backups and other resources that the call named.
    pub resources: BTreeSet<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parameters: Option<serde_json::Value>,
    /// `ok` or the name of the error; `unknown` until the call has a result.
    pub result: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
}

impl Entry {
    pub fn new(source: Source, request_id: &str, address: IpAddr, tls: bool) -> Entry {
        Entry {
            source,
            request_id: request_id.to_owned(),
            user: None,
            access_key_id: None,
            address,
            tls,
            operation: None,
            resources: BTreeSet::new(),
            parameters: None,
            result: "unknown",
            status: None,
        }
    }

    pub fn set_result(&mut self, status: u16, result: &'static str) {
        self.status = Some(status);
        self.result = result;
    }
}

/// A call in progress.
pub struct Call {
    log: AuditLog,
    pub entry: Entry,
    /// Whether the call is logged regardless of its resources. Otherwise it is logged only if it names a table in
    /// `audit.tables`.
    pub is_logged: bool,
}

impl Call {
    pub fn begin(log: &AuditLog, entry: Entry) -> Call {
        Call { log: log.clone(), entry, is_logged: false }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if self.is_logged || self.log.logs_items_of(&self.entry.resources) {
            self.log.record(&self.entry);
        }
    }
}
