//! The credential provider chain: the order in which a profile and the machine's roles are tried for a key.
//!
//! Within a profile, the order is that of the AWS CLI. The chain of `aws-config` differs: it prefers `credential_process`
//! to a key in the credentials file, and ignores `mfa_serial` and `duration_seconds`.
//!
//! # Invariants
//!
//! - The failure of a configured source is an error, because the next source would yield a different identity.
//!
//! Tested by `tests.rs`.

use super::expiring_key::ExpiringKey;
use super::roles;
use super::sts::Sts;
use super::transport::OwnClient;
use crate::AccessKey;
use crate::aws_endpoint::{self, AwsService};
use crate::aws_profile::{Environment, Profile};
use crate::tls::Trust;
use anyhow::{Context, bail, ensure};
use aws_runtime::env_config::file::EnvConfigFileKind as FileKind;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

const PROCESS_TIMEOUT: Duration = Duration::from_secs(120);
/// The most profiles that may follow each other through `source_profile`.
const SOURCE_PROFILES_MAX: usize = 8;
const KEY_ID: &str = "aws_access_key_id";
const TOKEN_FILE: &str = "web_identity_token_file";
const TOKEN_FILE_VARIABLE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const SOURCES: [&str; 4] = [KEY_ID, "credential_process", "role_arn", TOKEN_FILE];
/// With one of these settings, the AWS CLI prefers single sign-on to the profile's key and process.
const SIGN_ON_ROLE: [&str; 2] = ["sso_account_id", "sso_role_name"];
const LOGIN_SESSION: &str = "login_session";
/// Other settings of a profile that only AWS's own tools can resolve.
const SIGN_ON: [&str; 3] = ["sso_session", "sso_start_url", LOGIN_SESSION];

#[derive(Clone)]
pub(super) struct Chain {
    environment: Environment,
    /// `None` for the default profile, unless the user named it.
    profile: Option<String>,
    has_profile_source: bool,
    /// Whether a setting names a role of the machine, or the address of the instance metadata.
    has_role_setting: bool,
    /// The region of the endpoint, if the endpoint belongs to AWS.
    pub aws_region: Option<String>,
    /// The CAs for an AWS endpoint. The process's default CAs are often those of a cluster.
    pub aws_trust: Option<Trust>,
}

impl Chain {
    pub fn of(profile: &Profile) -> Chain {
        let environment = profile.environment.clone();
        let has_role_setting = environment.get(TOKEN_FILE_VARIABLE).is_some()
            || roles::container_url(&environment).is_some()
            || profile.setting(roles::METADATA_ENDPOINT).is_some();
        Chain {
            environment,
            profile: profile.is_named.then(|| profile.name.clone()),
            has_profile_source: has_source(profile),
            has_role_setting,
            aws_region: None,
            aws_trust: None,
        }
    }

    /// Whether the endpoint may work without a key.
    pub fn is_optional(&self) -> bool {
        self.profile.is_none() && !self.has_profile_source && self.aws_region.is_none()
    }

    /// Whether no source of keys is configured.
    pub fn is_empty(&self) -> bool {
        self.is_optional() && !self.has_role_setting
    }

    /// Reads the files again, so that a replaced key or token is found.
    pub async fn load(&self) -> anyhow::Result<ExpiringKey> {
        let profile = Profile::read(&self.environment, self.profile.as_deref())?;
        let sts = self.sts(&profile);
        let variable = |name: &str| self.environment.get(name);
        if has_source(&profile) || profile.is_named && !profile.exists() {
            load_profile(&profile, &sts, 0)
                .await
                .with_context(|| format!("profile {}", profile.name))
        } else if let Some(file) = variable(TOKEN_FILE_VARIABLE) {
            let role = variable("AWS_ROLE_ARN");
            let role = role.with_context(|| format!("{TOKEN_FILE_VARIABLE} needs AWS_ROLE_ARN"))?;
            sts.web_identity(&role, variable("AWS_ROLE_SESSION_NAME").as_deref(), &file).await
        } else if roles::container_url(&self.environment).is_some() {
            roles::load_container_key(&self.environment).await
        } else {
            let hint =
                "no access key is set; set AWS_ACCESS_KEY_ID, name a profile, or attach a role";
            roles::load_instance_key(&profile).await.context(hint)
        }
    }

    fn sts(&self, profile: &Profile) -> Sts {
        let region = self.aws_region.clone().or_else(|| self.environment.get("AWS_REGION"));
        let region = region.or_else(|| self.environment.get("AWS_DEFAULT_REGION"));
        let region = region.as_deref().or(profile.get("region")).unwrap_or("us-east-1").to_owned();
        let url = aws_endpoint::configured(profile, AwsService::Sts, &region);
        let transport = Arc::new(OwnClient::External { trust: self.aws_trust.clone() });
        Sts { url, region, transport }
    }
}

/// The key in `PREFIX_ACCESS_KEY_ID`, `PREFIX_SECRET_ACCESS_KEY` and `PREFIX_SESSION_TOKEN`.
pub(super) fn key_of(environment: &Environment, prefix: &str) -> Option<AccessKey> {
    let get = |name: &str| environment.get(&format!("{prefix}_{name}"));
    let id = get("ACCESS_KEY_ID")?;
    let secret = get("SECRET_ACCESS_KEY")?;
    Some(AccessKey { id, secret, token: get("SESSION_TOKEN") })
}

fn has_source(profile: &Profile) -> bool {
    SOURCES.iter().chain(&SIGN_ON_ROLE).chain(&SIGN_ON).any(|key| profile.get(key).is_some())
}

/// `depth` counts the profiles that led to this one.
async fn load_profile(profile: &Profile, sts: &Sts, depth: usize) -> anyhow::Result<ExpiringKey> {
    // A source profile prefers its key to its role, so that a profile can be its own source.
    let role = profile.get("role_arn").filter(|_| depth == 0 || profile.get(KEY_ID).is_none());
    match (role, profile.get(TOKEN_FILE)) {
        (Some(role), Some(file)) => {
            sts.web_identity(role, profile.get("role_session_name"), file).await
        }
        (Some(_), None) if profile.get("mfa_serial").is_some() => {
            Err(unsupported_setting_error(profile, "mfa_serial"))
        }
        (Some(role), None) => {
            sts.assume_role(role, profile, source_key(profile, sts, depth).await?).await
        }
        (None, _) => key_without_role(profile).await,
    }
}

/// The key with which a profile assumes its role.
async fn source_key(profile: &Profile, sts: &Sts, depth: usize) -> anyhow::Result<AccessKey> {
    let environment = &profile.environment;
    match (profile.get("source_profile"), profile.get("credential_source")) {
        (Some(name), None) => {
            ensure!(depth < SOURCE_PROFILES_MAX, "the `source_profile` settings form a loop");
            let source = Profile::read(environment, Some(name))?;
            let lease = Box::pin(load_profile(&source, sts, depth + 1)).await;
            Ok(lease.with_context(|| format!("source profile {name}"))?.key)
        }
        (None, Some("Environment")) => key_of(environment, "AWS")
            .context("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY for its `credential_source`"),
        (None, Some("EcsContainer")) => Ok(roles::load_container_key(environment).await?.key),
        (None, Some("Ec2InstanceMetadata")) => Ok(roles::load_instance_key(profile).await?.key),
        _ => bail!(
            "`role_arn` needs one of `source_profile`, `{TOKEN_FILE}` and `credential_source`, \
             which is Environment, EcsContainer or Ec2InstanceMetadata"
        ),
    }
}

async fn key_without_role(profile: &Profile) -> anyhow::Result<ExpiringKey> {
    if let Some(setting) = SIGN_ON_ROLE.iter().find(|key| profile.get(key).is_some()) {
        return Err(unsupported_setting_error(profile, setting));
    }
    if let Some(key) = profile.key_in(FileKind::Credentials)? {
        return Ok(ExpiringKey { key, expires_ms: u64::MAX });
    }
    if profile.get(LOGIN_SESSION).is_some() {
        return Err(unsupported_setting_error(profile, LOGIN_SESSION));
    }
    if let Some(command) = profile.get("credential_process") {
        return run_credential_process(command).await;
    }
    if let Some(key) = profile.key_in(FileKind::Config)? {
        return Ok(ExpiringKey { key, expires_ms: u64::MAX });
    }
    if let Some(setting) = SIGN_ON.iter().find(|key| profile.get(key).is_some()) {
        return Err(unsupported_setting_error(profile, setting));
    }
    bail!(
        "it does not exist, or has no access key, `role_arn` or `credential_process`; \
         check [profile {0}] in ~/.aws/config and [{0}] in ~/.aws/credentials",
        profile.name
    )
}

fn unsupported_setting_error(profile: &Profile, setting: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "`{setting}` is not supported; use a second profile with \
         `credential_process = aws configure export-credentials --profile {}`",
        profile.name
    )
}

async fn run_credential_process(command: &str) -> anyhow::Result<ExpiringKey> {
    let mut process = tokio::process::Command::new("sh");
    process.args(["-c", command]).stdout(Stdio::piped()).kill_on_drop(true);
    let running = process.spawn().context("cannot start `credential_process`")?;
    let output = tokio::time::timeout(PROCESS_TIMEOUT, running.wait_with_output()).await;
    let output = output.context("`credential_process` did not end")??;
    ensure!(output.status.success(), "`credential_process` failed ({})", output.status);
    let value: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    ensure!(value["Version"] == 1, "`credential_process` must print JSON with Version 1");
    ExpiringKey::parse(|name| value[name].as_str()).context("the output of `credential_process`")
}
