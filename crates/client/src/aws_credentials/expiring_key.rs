//! An access key with the time at which it expires.

use crate::AccessKey;
use anyhow::Context;

pub(super) struct ExpiringKey {
    pub key: AccessKey,
    pub expires_ms: u64,
}

impl ExpiringKey {
    /// All sources use the same names for the fields, except for the token.
    pub fn parse<'a>(field: impl Fn(&str) -> Option<&'a str>) -> anyhow::Result<ExpiringKey> {
        let owned = |name: &str| field(name).map(str::to_owned);
        let key = owned("AccessKeyId").zip(owned("SecretAccessKey"));
        let (id, secret) = key.context("it has no AccessKeyId or no SecretAccessKey")?;
        let token = owned("SessionToken").or_else(|| owned("Token"));
        let expires = field("Expiration").map(chrono::DateTime::parse_from_rfc3339).transpose();
        let expires = expires.ok().context("its Expiration is not RFC 3339")?;
        let expires_ms =
            expires.map_or(u64::MAX, |time| time.timestamp_millis().try_into().unwrap_or(0));
        Ok(ExpiringKey { key: AccessKey { id, secret, token }, expires_ms })
    }
}
