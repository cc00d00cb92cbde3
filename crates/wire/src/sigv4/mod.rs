//! AWS Signature Version 4: parsing and verifying the signature of a request.
//!
//! `parse` reads the signature out of the `Authorization` header or a presigned query,
//! `check_claims` rejects requests that are invalid regardless of the body, and `verify` recomputes
//! it. Credentials and the time come from the caller.
//!
//! # Invariants
//!
//! - No part of a request is trusted before `verify` returns.
//! - Signatures are compared in constant time.
//!
//! Source: AWS General Reference, "Signature Version 4 signing process"; error texts as the service
//! gives them, collected from public test suites. Tested by `sigv4/tests.rs` with AWS's published
//! examples.

mod canonical;
mod credential;
mod parse;
#[cfg(test)]
mod tests;
mod time;
mod verify;

pub use canonical::canonical_request;
pub use credential::Credential;
pub use parse::parse;
pub use time::{format_time, parse_time};
pub use verify::{check_claims, sign, verify};

use std::borrow::Cow;

/// The name of a header in lower case, and its value.
pub type Header<'a> = (&'a str, Cow<'a, str>);

/// The parts of an HTTP request that a signature covers.
#[derive(Debug, Clone, Copy)]
pub struct SignedRequest<'a> {
    pub method: &'a str,
    /// The path, as sent.
    pub path: &'a str,
    /// The query without `?`, as sent; empty when there is none.
    pub query: &'a str,
    /// In the order of the request.
    pub headers: &'a [Header<'a>],
    pub body: &'a [u8],
}

impl SignedRequest<'_> {
    /// Returns the first header of a name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| *known == name).map(|(_, value)| &**value)
    }
}

/// What a request presents as its signature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestSignature {
    /// The access key id.
    pub access_key: String,
    /// Day, region, service and terminator of the credential scope.
    pub scope: Scope,
    /// The headers that are signed, in lower case.
    pub signed_headers: Vec<String>,
    /// The signature in hexadecimal.
    pub signature: String,
    /// The time in the request: `20150830T123600Z`.
    pub time: String,
    /// The session token, if there is one.
    pub token: Option<String>,
    /// The validity of a presigned query in seconds; `None` for a signature in a header.
    pub expires_seconds: Option<u64>,
}

/// The credential scope: the day, region and service for which a signing key is valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scope {
    /// `20150830`
    pub day: String,
    pub region: String,
    pub service: String,
    /// `aws4_request`
    pub terminator: String,
}

impl std::fmt::Display for Scope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}/{}/{}", self.day, self.region, self.service, self.terminator)
    }
}

/// What this server expects of a signature.
#[derive(Debug, Clone, Copy)]
pub struct Expected<'a> {
    /// The region that the scope must name.
    pub region: &'a str,
    /// The service that the scope must name.
    pub service: &'a str,
    /// The time, in milliseconds since the epoch.
    pub now_ms: u64,
}
