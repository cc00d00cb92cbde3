//! The client side of an access key. It signs API requests, and admin calls in place of the cluster
//! secret.
//!
//! # Invariants
//!
//! - No secret is printed.
//!
//! Tested by `crates/server/src/admin/tests.rs` against the listener itself, and by `tests/operations/cluster/test_first_cluster.py`.

use anyhow::Context as _;
use meridian_wire::sigv4::{Header, Scope, SignedRequest, canonical_request, format_time, sign};
use serde_json::Value;
use std::fmt;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// The service name in the signatures of admin calls. It keeps a signed DynamoDB request from being valid as an admin
/// call.
pub const SERVICE: &str = "meridian";
/// The scope of the signatures of admin calls. A node in any region accepts it.
pub const ADMIN_CALLS: SigningScope<'static> = SigningScope { service: SERVICE, region: "any" };

/// The service and the region for which a signature is valid.
#[derive(Debug, Clone, Copy)]
pub struct SigningScope<'a> {
    pub service: &'a str,
    pub region: &'a str,
}

#[derive(Clone)]
pub struct AccessKey {
    pub id: String,
    pub secret: String,
    /// The session token of a temporary key.
    pub token: Option<String>,
}

impl fmt::Debug for AccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AccessKey({}, <hidden>)", self.id)
    }
}

impl AccessKey {
    /// Reads a file with the JSON that `meridian admin key add` prints.
    pub fn read(file: &Path) -> anyhow::Result<AccessKey> {
        let text = crate::operator_file::read(file)
            .with_context(|| format!("cannot read the access key {}", file.display()))?;
        let value: Option<Value> = serde_json::from_str(&text).ok();
        let field = |name: &str| Some(value.as_ref()?.get(name)?.as_str()?.to_owned());
        let id = field("access_key_id");
        let secret = field("secret_access_key");
        let (id, secret) = id.zip(secret).with_context(|| {
            format!(
                "{} contains no access key; it must be the output of `meridian admin key add --output json`",
                file.display()
            )
        })?;
        Ok(AccessKey { id, secret, token: field("session_token") })
    }

    /// The access key in AWS's standard environment variables, or `None` unless both the id and the secret are set.
    pub fn from_environment() -> Option<AccessKey> {
        let id = variable("AWS_ACCESS_KEY_ID")?;
        let secret = variable("AWS_SECRET_ACCESS_KEY")?;
        Some(AccessKey { id, secret, token: variable("AWS_SESSION_TOKEN") })
    }

    /// The headers that authenticate a request. `uri` is the path and the query.
    ///
    /// The signature covers `request_headers`, whose names are in lower case. They must include `host`, `content-type`
    /// and every `x-amz-*` header of the request.
    pub fn headers(
        &self,
        scope: SigningScope<'_>,
        request_headers: &[(&str, impl AsRef<str>)],
        method: &str,
        uri: &str,
        body: &[u8],
    ) -> Vec<(String, String)> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let time = format_time(now.as_secs());
        let token = self.token.iter().map(|token| ("x-amz-security-token", token.as_str()));
        let signed = request_headers.iter().map(|(name, value)| (*name, value.as_ref()));
        let signed = signed.chain([("x-amz-date", time.as_str())]).chain(token);
        let headers: Vec<Header<'_>> = signed.map(|(name, value)| (name, value.into())).collect();
        let mut names: Vec<String> = headers.iter().map(|(name, _)| (*name).to_owned()).collect();
        names.sort_unstable();
        let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
        let canonical = canonical_request(
            &SignedRequest { method, path, query, headers: &headers, body },
            &names,
        );
        let scope = Scope {
            day: time.chars().take(8).collect(),
            region: scope.region.to_owned(),
            service: scope.service.to_owned(),
            terminator: "aws4_request".to_owned(),
        };
        let signature = sign(&canonical, &self.secret, &time, &scope);
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={}, Signature={signature}",
            self.id,
            names.join(";")
        );
        let added = headers.into_iter().skip(request_headers.len());
        let added = added.map(|(name, value)| (name.to_owned(), value.into_owned()));
        added.chain([("authorization".to_owned(), authorization)]).collect()
    }
}

/// The region in AWS's standard environment variables.
pub fn region_from_environment() -> Option<String> {
    variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"))
}

/// An environment variable that is set and not empty.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
