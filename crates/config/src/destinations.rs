//! The sections `[destinations.NAME]` of nodes: the addresses that triggers and Kinesis destinations may call.
//!
//! Tested below.

use super::field::{Field, Validator};
use meridian_client::aws_endpoint::named_region;
use meridian_client::http::authority;
use meridian_client::operator_file::{FILE_BYTES_MAX, read_bytes};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

const SECTION: &str = "destinations";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DestinationKind {
    #[default]
    Http,
    Lambda,
    Kinesis,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DestinationConfig {
    pub kind: DestinationKind,
    /// For Lambda and Kinesis, it may also be `aws:REGION`.
    pub url: String,
    /// The name or ARN of a Lambda function.
    pub function: Option<String>,
    /// The ARNs of the Kinesis streams that clients may name. Each may end with `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub streams: Vec<String>,
    /// Whether Kinesis records encode binary values in Base64 twice.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub double_base64: bool,
    /// The region and the AWS profile for signatures.
    pub region: Option<String>,
    pub profile: Option<String>,
    /// A bearer token for an HTTP endpoint.
    pub token_file: Option<PathBuf>,
    pub ca_file: Option<PathBuf>,
    pub timeout_s: Option<u64>,
    /// The maximum number of concurrent calls from this node.
    pub concurrency: usize,
}

impl Default for DestinationConfig {
    fn default() -> Self {
        DestinationConfig {
            kind: DestinationKind::Http,
            url: String::new(),
            function: None,
            streams: Vec::new(),
            double_base64: false,
            region: None,
            profile: None,
            token_file: None,
            ca_file: None,
            timeout_s: None,
            concurrency: 16,
        }
    }
}

impl DestinationConfig {
    /// The timeout of one call. The default for Lambda allows for a function that runs for up to 900 s.
    pub fn timeout_s(&self) -> u64 {
        self.timeout_s.unwrap_or(if self.kind == DestinationKind::Lambda { 910 } else { 60 })
    }

    /// The settings that are not valid, each with its rule.
    pub fn problems(&self) -> impl Iterator<Item = (&'static str, &'static str)> + use<> {
        let is = |kind| self.kind == kind;
        let is_http = is(DestinationKind::Http);
        let uri = self.url.parse::<http::Uri>().unwrap_or_default();
        let is_aws = !is_http && named_region(&self.url).is_some();
        let has_user = uri.authority().is_some_and(|it| it.as_str().contains('@'));
        let is_function = |name: &String| {
            !name.is_empty()
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.:$".contains(c))
        };
        let is_stream = |arn: &String| {
            arn == "*" || arn.starts_with("arn:") && !arn.trim_end_matches('*').contains('*')
        };
        let is_readable = |file: &Option<PathBuf>| {
            file.as_ref().is_none_or(|it| read_bytes(it, FILE_BYTES_MAX).is_ok())
        };
        let rules = [
            (
                "url",
                is_aws || authority(&self.url).is_ok() && !has_user,
                "must be an http:// or https:// URL without a user, or aws:REGION for Lambda and Kinesis",
            ),
            (
                "url",
                is_http || is_aws || uri.path() == "/" && uri.query().is_none(),
                "must be the endpoint of the service, without a path",
            ),
            (
                "function",
                self.function.is_some() == is(DestinationKind::Lambda),
                "is required for the kind `lambda`, and only for it",
            ),
            (
                "function",
                self.function.iter().all(is_function),
                "must be the name or the ARN of a function",
            ),
            (
                "streams",
                self.streams.is_empty() != is(DestinationKind::Kinesis),
                "is required for the kind `kinesis`, and only for it",
            ),
            ("streams", self.streams.iter().all(is_stream), "must be ARNs, which may end with `*`"),
            (
                "kind",
                !is_http || self.region.is_none() && self.profile.is_none(),
                "must be `lambda` or `kinesis` with a region or a profile",
            ),
            (
                "double_base64",
                !self.double_base64 || is(DestinationKind::Kinesis),
                "is only for the kind `kinesis`",
            ),
            ("token_file", is_http || self.token_file.is_none(), "is only for the kind `http`"),
            ("token_file", is_readable(&self.token_file), "cannot be read"),
            ("ca_file", is_readable(&self.ca_file), "cannot be read"),
            ("timeout_s", (1..=3600).contains(&self.timeout_s()), "must be from 1 to 3600"),
            ("concurrency", (1..=1000).contains(&self.concurrency), "must be from 1 to 1000"),
        ];
        rules.into_iter().filter(|(_, holds, _)| !holds).map(|(setting, _, rule)| (setting, rule))
    }
}

pub(super) fn destinations(
    validator: &mut Validator,
    sections: Field<BTreeMap<String, toml::Table>>,
) -> BTreeMap<String, DestinationConfig> {
    let mut all = BTreeMap::new();
    for (name, table) in validator.optional(SECTION, sections).unwrap_or_default() {
        match table.try_into::<DestinationConfig>() {
            Ok(config) => {
                config.problems().for_each(|(setting, rule)| {
                    validator.problem(&format!("{SECTION}.{name}.{setting}"), rule)
                });
                all.insert(name, config);
            }
            Err(error) => validator
                .problem(&format!("{SECTION}.{name}"), error.to_string().trim().replace('\n', " ")),
        }
    }
    all
}

/// Renders the sections as TOML.
pub(super) fn lines(
    all: &BTreeMap<String, DestinationConfig>,
    quoted: fn(&str) -> String,
) -> Vec<String> {
    let section = |(name, config): (&String, &DestinationConfig)| {
        format!(
            "\n[{SECTION}.{}]\n{}",
            quoted(name),
            toml::to_string(config).unwrap_or_default().trim_end()
        )
    };
    all.iter().map(section).collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{PLAIN, node};

    #[test]
    fn destinations_are_read_and_their_mistakes_are_named() {
        let with = |lines: &str| node(&format!("{PLAIN}[destinations.d]\n{lines}"));
        for valid in [
            "url = 'https://a/SECRET?key=SECRET'",
            "url = 'http://a'\nkind = 'lambda'\nfunction = 'f:live'",
            "url = 'http://a'\nkind = 'kinesis'\nstreams = ['arn:*']",
            "url = 'aws:eu-west-1'\nkind = 'kinesis'\nstreams = ['*']\ndouble_base64 = true",
            "url = 'aws:eu-west-1'\nkind = 'lambda'\nfunction = 'f'\ntimeout_s = 1810",
        ] {
            let config = with(valid).unwrap();
            assert_eq!(node(&config.to_toml()).unwrap(), config);
            assert!(!config.redacted().to_string().contains("SECRET"));
        }
        for (lines, expected) in [
            ("", "destinations.d.url: must be"),
            ("url = 'http://user:SECRET@a'", "without a user"),
            ("url = 'http://a'\nkind = 'lambda'", "d.function: is required"),
            ("url = 'http://a'\nkind = 'kinesis'", "d.streams: is required"),
            ("url = 'aws:eu-west-1'", "destinations.d.url: must be"),
            ("url = 'http://a'\ndouble_base64 = true", "d.double_base64: is only"),
            ("url = 'http://a'\nconcurrency = 0", "d.concurrency: must be"),
            ("url = 'http://a'\ntoken = 'SECRET'", "unknown field `token`"),
        ] {
            let error = with(lines).unwrap_err();
            assert!(error.contains(expected) && !error.contains("SECRET"), "{error}");
        }
    }
}
