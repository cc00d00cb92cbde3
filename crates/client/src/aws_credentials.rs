//! The access key for an AWS endpoint, from the environment, a profile or a profile's `credential_process`.
//!
//! # Invariants
//!
//! - No error quotes a line of a file or the output of a process, which may contain a secret.
//!
//! Tested below, and by `tests/operations/migration/test_migrate.py`.

use crate::{AccessKey, now_ms, operator_file, variable};
use anyhow::{Context, bail, ensure};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::sync::Mutex;

/// A key is renewed this long before it expires, or after half of its lifetime if that is later.
const RENEWAL_MARGIN_MS: u64 = 5 * 60 * 1000;
const PROCESS_TIMEOUT: Duration = Duration::from_secs(120);
/// Settings of a profile that only AWS's own tools can resolve.
const UNSUPPORTED: [&str; 5] =
    ["role_arn", "sso_session", "sso_start_url", "web_identity_token_file", "login_session"];
/// The errors after which a key should be discarded.
pub const REJECTED_KEY: [&str; 2] = ["ExpiredTokenException", "UnrecognizedClientException"];

type Settings = BTreeMap<String, String>;

enum Provider {
    Fixed(AccessKey),
    Profile(String),
}

pub struct Credentials {
    provider: Provider,
    /// The region of the profile.
    pub region: Option<String>,
    /// The key, and when to renew it, in ms since the epoch.
    cached: Mutex<Option<(AccessKey, u64)>>,
}

impl Credentials {
    /// Uses the first of: `profile`, the AWS variables with `prefix`, the plain ones, `AWS_PROFILE`, the default
    /// profile, and a placeholder for endpoints that check no signatures.
    pub fn find(profile: Option<&str>, prefix: &str) -> anyhow::Result<Credentials> {
        let new = |provider, region| Credentials { provider, region, cached: Mutex::default() };
        if profile.is_none()
            && let Some(key) = key_of_variables(prefix)?.or_else(AccessKey::of_environment)
        {
            return Ok(new(Provider::Fixed(key), None));
        }
        let named = profile.map(str::to_owned).or_else(|| variable("AWS_PROFILE"));
        let name = named.clone().unwrap_or_else(|| "default".to_owned());
        let mut settings = read_profile(&name)?;
        let region = settings.remove("region");
        let keys = UNSUPPORTED.into_iter().chain(["aws_access_key_id", "credential_process"]);
        if named.is_some() || keys.into_iter().any(|key| settings.contains_key(key)) {
            return Ok(new(Provider::Profile(name), region));
        }
        Ok(Credentials { region, ..Credentials::of_prefix(prefix)? })
    }

    /// Uses the AWS variables with `prefix`, or else the placeholder.
    pub fn of_prefix(prefix: &str) -> anyhow::Result<Credentials> {
        let placeholder =
            AccessKey { id: "unsigned".to_owned(), secret: "none".to_owned(), token: None };
        let provider = Provider::Fixed(key_of_variables(prefix)?.unwrap_or(placeholder));
        Ok(Credentials { provider, region: None, cached: Mutex::default() })
    }

    pub async fn key(&self) -> anyhow::Result<AccessKey> {
        let name = match &self.provider {
            Provider::Fixed(key) => return Ok(key.clone()),
            Provider::Profile(name) => name,
        };
        let mut cached = self.cached.lock().await;
        if let Some((key, _)) = cached.as_ref().filter(|(_, renew_ms)| now_ms() < *renew_ms) {
            return Ok(key.clone());
        }
        let (key, expires_ms) = load(name).await.with_context(|| format!("profile {name}"))?;
        let margin_ms = RENEWAL_MARGIN_MS.min(expires_ms.saturating_sub(now_ms()) / 2);
        *cached = Some((key.clone(), expires_ms - margin_ms));
        Ok(key)
    }

    /// Discards a key that the endpoint rejected. Returns false if there cannot be another one.
    pub async fn discard(&self, rejected: &AccessKey) -> bool {
        let is_rejected = |key: &AccessKey| key.id == rejected.id && key.token == rejected.token;
        self.cached.lock().await.take_if(|(key, _)| is_rejected(key));
        matches!(self.provider, Provider::Profile(_))
    }
}

fn key_of_variables(prefix: &str) -> anyhow::Result<Option<AccessKey>> {
    let get = |name: &str| variable(&format!("{prefix}_AWS_{name}"));
    match (get("ACCESS_KEY_ID"), get("SECRET_ACCESS_KEY")) {
        (Some(id), Some(secret)) => Ok(Some(AccessKey { id, secret, token: get("SESSION_TOKEN") })),
        (None, None) => Ok(None),
        _ => bail!("set both {prefix}_AWS_ACCESS_KEY_ID and {prefix}_AWS_SECRET_ACCESS_KEY"),
    }
}

/// The settings of a profile. The credentials file takes precedence over the configuration file.
fn read_profile(name: &str) -> anyhow::Result<Settings> {
    let mut settings = Settings::new();
    for (variable_name, default) in
        [("AWS_CONFIG_FILE", ".aws/config"), ("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")]
    {
        let at_home = || Some(std::env::home_dir()?.join(default));
        let Some(file) = variable(variable_name).map(PathBuf::from).or_else(at_home) else {
            continue;
        };
        match operator_file::read(&file) {
            Ok(text) => settings.extend(section(&text, name)),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => bail!("cannot read {}: {error}", file.display()),
        }
    }
    Ok(settings)
}

/// The settings of the sections `[NAME]` and `[profile NAME]`.
fn section(text: &str, name: &str) -> Settings {
    let (mut settings, mut is_wanted) = (Settings::new(), false);
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let header = header.trim();
            is_wanted = header.strip_prefix("profile ").unwrap_or(header).trim() == name;
        } else if let Some((key, value)) = line.split_once('=').filter(|_| is_wanted) {
            settings.insert(key.trim().to_ascii_lowercase(), value.trim().to_owned());
        }
    }
    settings
}

/// The current key of a profile, and when it expires.
async fn load(name: &str) -> anyhow::Result<(AccessKey, u64)> {
    let mut settings = read_profile(name)?;
    if let Some(setting) = UNSUPPORTED.iter().find(|setting| settings.contains_key(**setting)) {
        bail!(
            "`{setting}` is not supported; use a second profile with \
             `credential_process = aws configure export-credentials --profile {name}`"
        );
    }
    let (id, secret) =
        (settings.remove("aws_access_key_id"), settings.remove("aws_secret_access_key"));
    if let Some((id, secret)) = id.zip(secret) {
        let token = settings.remove("aws_session_token");
        return Ok((AccessKey { id, secret, token }, u64::MAX));
    }
    let command = settings.get("credential_process").context(
        "it does not exist, or has neither an access key nor a `credential_process`; \
         check ~/.aws/config and ~/.aws/credentials",
    )?;
    let mut process = tokio::process::Command::new("sh");
    process.args(["-c", command]).stdout(Stdio::piped()).kill_on_drop(true);
    let running = process.spawn().context("cannot start `credential_process`")?;
    let output = tokio::time::timeout(PROCESS_TIMEOUT, running.wait_with_output()).await;
    let output = output.context("`credential_process` did not end")??;
    ensure!(output.status.success(), "`credential_process` failed ({})", output.status);
    parse_output(&output.stdout)
}

fn parse_output(output: &[u8]) -> anyhow::Result<(AccessKey, u64)> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Output {
        version: u32,
        access_key_id: String,
        secret_access_key: String,
        session_token: Option<String>,
        expiration: Option<String>,
    }
    let parsed = serde_json::from_slice(output).ok().filter(|it: &Output| it.version == 1);
    let Output { access_key_id, secret_access_key, session_token, expiration, .. } = parsed
        .context(
            "`credential_process` must print JSON with Version 1, AccessKeyId and SecretAccessKey",
        )?;
    let expires = expiration.map(|text| chrono::DateTime::parse_from_rfc3339(&text)).transpose();
    let expires = expires.ok().context("the Expiration of `credential_process` is not RFC 3339")?;
    let expires_ms = expires.map_or(u64::MAX, |at| at.timestamp_millis().try_into().unwrap_or(0));
    let key = AccessKey { id: access_key_id, secret: secret_access_key, token: session_token };
    Ok((key, expires_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_section_ends_at_the_next_header() {
        let text = "[default]\nregion=a\n[ profile  two ] # note\n; region = c\nRegion = b\nx = y=z\n[twofold]\nregion=d";
        let two = section(text, "two");
        assert_eq!((two["region"].as_str(), two["x"].as_str(), two.len()), ("b", "y=z", 2));
        assert_eq!(section(text, "default").len(), 1);
    }

    #[test]
    fn the_output_of_a_process_is_checked_and_never_quoted() {
        let output = |more: &str| {
            parse_output(
                format!(r#"{{"AccessKeyId":"a","SecretAccessKey":"s3cr3t",{more}}}"#).as_bytes(),
            )
        };
        assert_eq!(output(r#""Version":1"#).unwrap().1, u64::MAX);
        assert_eq!(
            output(r#""Version":1,"Expiration":"1970-01-01T01:00:02+01:00""#).unwrap().1,
            2000
        );
        for wrong in
            [r#""Version":2"#, r#""Version":"s3cr3t""#, r#""Version":1,"Expiration":"s3cr3t""#]
        {
            assert!(!format!("{:#}", output(wrong).unwrap_err()).contains("s3cr3t"));
        }
    }
}
