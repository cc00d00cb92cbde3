//! The configuration as `GET /admin/config` returns it.
//!
//! # Invariants
//!
//! - The response is meant to leave the host, so it hides more than `--print-config` does: key commands, which may
//!   contain a token, credentials in URLs, and every object store option that is not known to be harmless.
//!
//! Tested below and by `tests/operations/cluster/test_debug_bundle.py`.

use super::{NodeConfig, RouterConfig};
use serde_json::{Value, json};

const HIDDEN: &str = "<hidden>";
/// The endings of the names of object store options whose values are shown.
const HARMLESS_OPTIONS: [&str; 7] =
    ["_file", "region", "endpoint", "endpoint_url", "allow_http", "timeout", "style_request"];

impl NodeConfig {
    /// The version of this binary and the settings, without secrets.
    pub fn redacted(&self) -> Value {
        let mut redacted_config = self.clone();
        for destination in redacted_config.destinations.values_mut() {
            // The path of a webhook is often its secret.
            if meridian_client::aws_endpoint::named_region(&destination.url).is_none() {
                destination.url =
                    meridian_client::http::authority(&destination.url).unwrap_or_default();
            }
        }
        redacted(&redacted_config.to_toml())
    }
}

impl RouterConfig {
    /// The version of this binary and the settings, without secrets.
    pub fn redacted(&self) -> Value {
        redacted(&self.to_toml())
    }
}

fn redacted(file: &str) -> Value {
    let mut settings: Value = toml::from_str(file).unwrap_or_default();
    redact(&mut settings, false);
    json!({"version": env!("CARGO_PKG_VERSION"), "settings": settings})
}

fn redact(value: &mut Value, is_store_options: bool) {
    match value {
        Value::Object(settings) => {
            for (name, value) in settings {
                let is_harmless = HARMLESS_OPTIONS.iter().any(|ending| name.ends_with(ending));
                let is_command = name.ends_with("command") && value.is_string();
                if is_command || (is_store_options && !is_harmless) {
                    *value = json!(HIDDEN);
                } else {
                    redact(value, is_store_options || name.ends_with("options"));
                }
            }
        }
        Value::Array(list) => list.iter_mut().for_each(|value| redact(value, false)),
        Value::String(text) if is_store_options || text.contains("://") => {
            *text = without_credentials(text);
        }
        _ => {}
    }
}

/// Hides the user information and the query of a URL, whose scheme may be absent.
fn without_credentials(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |index| index + "://".len()));
    let (location, query) = match rest.split_once(['?', '#']) {
        // The delimiter may be a part of a password.
        Some((_, query)) if query.contains('@') => return format!("{scheme}{HIDDEN}"),
        Some((location, _)) => (location, format!("?{HIDDEN}")),
        None => (rest, String::new()),
    };
    match location.rsplit_once('@') {
        Some((_, host)) => format!("{scheme}{HIDDEN}@{host}{query}"),
        None => format!("{scheme}{location}{query}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_and_credentials_of_stores_are_hidden() {
        let file = r#"
            node_id = 1
            archive_url = "s3://SECRET@bucket/path"
            archive_key_command = "vault read -token SECRET"
            encryption_key_file = "/etc/meridian/data.key"
            [archive_options]
            aws_region = "us-east-1"
            aws_endpoint = "https://user:SECRET@store.example/?signature=SECRET"
            aws_secret_access_key_file = "/etc/meridian/s3.key"
            proxy_url = "SECRET"
            [bucket_options]
            endpoint = "user:SECRET?SECRET@store.example"
            google_service_account = "SECRET"
            [named_keys.orders]
            command = "echo SECRET"
        "#;
        let expected = json!({
            "node_id": 1,
            "archive_url": "s3://<hidden>@bucket/path",
            "archive_key_command": HIDDEN,
            "encryption_key_file": "/etc/meridian/data.key",
            "archive_options": {
                "aws_region": "us-east-1",
                "aws_endpoint": "https://<hidden>@store.example/?<hidden>",
                "aws_secret_access_key_file": "/etc/meridian/s3.key",
                "proxy_url": HIDDEN,
            },
            "bucket_options": {"endpoint": HIDDEN, "google_service_account": HIDDEN},
            "named_keys": {"orders": {"command": HIDDEN}},
        });
        assert_eq!(redacted(file)["settings"], expected);
    }
}
