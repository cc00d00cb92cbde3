//! The settings of AWS's tools: environment variables, and the profiles in `~/.aws`, which `aws-config` parses.
//!
//! # Invariants
//!
//! - A profile that `aws-config` and the AWS CLI would read differently is refused, because it may select another key.
//! - No error or log line quotes a line of a file, which may contain a secret.
//!
//! Tested by `aws_credentials/tests.rs`.

use crate::{AccessKey, operator_file};
use anyhow::{Context, anyhow, bail, ensure};
use aws_config::profile::{ProfileFileLoadError, ProfileSet};
use aws_runtime::env_config::EnvConfigValue;
use aws_runtime::env_config::file::{EnvConfigFileKind as FileKind, EnvConfigFiles};
use aws_types::os_shim_internal::{Env, Fs};
use futures_util::FutureExt;
use std::io::ErrorKind;
use std::path::PathBuf;
use tracing::Dispatch;
use tracing::instrument::WithSubscriber;

/// `aws-config` ignores a section whose name has other characters than these, ASCII letters and digits.
const NAME_PUNCTUATION: &str = "_-/.%@:+";

/// The environment variables, which tests replace.
#[derive(Clone)]
pub(crate) struct Environment(Env);

impl Environment {
    pub fn of_process() -> Environment {
        Environment(Env::real())
    }

    #[cfg(test)]
    pub fn of(variables: &[(&str, &str)]) -> Environment {
        Environment(Env::from_slice(variables))
    }

    /// An empty variable counts as unset.
    pub fn get(&self, name: &str) -> Option<String> {
        self.0.get(name).ok().filter(|value| !value.is_empty())
    }
}

pub(crate) struct Profile {
    pub name: String,
    /// False for the default profile, unless the user named it.
    pub is_named: bool,
    pub environment: Environment,
    /// Both files. The credentials file takes precedence.
    merged: ProfileSet,
    config: ProfileSet,
    credentials: ProfileSet,
}

impl Profile {
    /// Reads the profile `name`, that of `AWS_PROFILE` or `AWS_DEFAULT_PROFILE`, or the default one.
    pub fn read(environment: &Environment, name: Option<&str>) -> anyhow::Result<Profile> {
        let named = name.map(str::to_owned).or_else(|| environment.get("AWS_PROFILE"));
        let named = named.or_else(|| environment.get("AWS_DEFAULT_PROFILE"));
        let is_named = named.is_some();
        let name = named.unwrap_or_else(|| "default".to_owned());
        ensure!(
            name.chars().all(|it| it.is_ascii_alphanumeric() || NAME_PUNCTUATION.contains(it)),
            "the profile name `{name}` is not supported; rename the profile, using only letters, \
             digits and {NAME_PUNCTUATION}"
        );
        let config = ProfileFile::read(environment, FileKind::Config)?;
        let credentials = ProfileFile::read(environment, FileKind::Credentials)?;
        Ok(Profile {
            config: config.parse(&name)?,
            credentials: credentials.parse(&name)?,
            merged: parse(&[&config, &credentials], &name)?,
            name,
            is_named,
            environment: environment.clone(),
        })
    }

    pub fn exists(&self) -> bool {
        self.merged.get_profile(&self.name).is_some()
    }

    /// A setting of the files.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.merged.get(key).filter(|value| !value.is_empty())
    }

    /// The variable `AWS_KEY`, or else the setting `key`.
    pub fn setting(&self, key: &str) -> Option<String> {
        let variable = self.environment.get(&format!("AWS_{}", key.to_ascii_uppercase()));
        variable.or_else(|| self.get(key).map(str::to_owned))
    }

    pub fn is_enabled(&self, key: &str) -> bool {
        self.setting(key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// The URL that a variable or a setting gives for this service, or for all services.
    pub fn endpoint_url(&self, service_id: &str) -> Option<String> {
        let setting = EnvConfigValue::new().env("AWS_ENDPOINT_URL").profile("endpoint_url");
        let setting = setting.service_id(service_id);
        let (url, _) = setting.load(&self.environment.0, Some(&self.merged))?;
        Some(url.into_owned())
    }

    /// The access key in one file. The AWS CLI does not combine the parts of a key from both files.
    pub fn key_in(&self, kind: FileKind) -> anyhow::Result<Option<AccessKey>> {
        let file = match kind {
            FileKind::Config => &self.config,
            FileKind::Credentials => &self.credentials,
        };
        let get = |key: &str| file.get(key).filter(|value| !value.is_empty()).map(str::to_owned);
        let Some(id) = get("aws_access_key_id") else {
            return Ok(None);
        };
        let secret = get("aws_secret_access_key")
            .context("`aws_access_key_id` needs `aws_secret_access_key` in the same file")?;
        let token = get("aws_security_token").or_else(|| get("aws_session_token"));
        Ok(Some(AccessKey { id, secret, token }))
    }
}

struct ProfileFile {
    kind: FileKind,
    path: PathBuf,
    text: String,
}

impl ProfileFile {
    /// Reads the file that a variable names, or else the one in the home directory. A missing file is empty.
    fn read(environment: &Environment, kind: FileKind) -> anyhow::Result<ProfileFile> {
        let (variable, default) = match kind {
            FileKind::Config => ("AWS_CONFIG_FILE", "~/.aws/config"),
            FileKind::Credentials => ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
        };
        let named = environment.get(variable);
        let mut path = PathBuf::from(named.as_deref().unwrap_or(default));
        if let Ok(relative) = path.strip_prefix("~")
            && let Some(home) = std::env::home_dir()
        {
            path = home.join(relative);
        }
        let text = match operator_file::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            // A service often has no access to its home directory.
            Err(_) if named.is_none() && !path.exists() => String::new(),
            Err(error) => bail!("cannot read {}: {error}", path.display()),
        };
        Ok(ProfileFile { kind, path, text })
    }

    fn parse(&self, name: &str) -> anyhow::Result<ProfileSet> {
        let profiles = self.check(name).and_then(|()| parse(&[self], name));
        profiles.with_context(|| format!("cannot read profile {name} in {}", self.path.display()))
    }

    /// Refuses the forms of the profile `name` that `aws-config` would accept with another meaning than the AWS CLI.
    fn check(&self, name: &str) -> anyhow::Result<()> {
        let mut was_found = false;
        let mut is_inside = false;
        let mut may_nest = false;
        for (number, line) in (1_usize..).zip(self.text.lines()) {
            if line.trim().is_empty() || line.starts_with(['#', ';']) {
                continue;
            }
            if let Some((header, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
                ensure!(
                    header != "DEFAULT" || name == "DEFAULT",
                    "line {number} begins [DEFAULT], which is not supported; move its settings into the profiles"
                );
                is_inside = self.may_name(header, name);
                may_nest = false;
                if is_inside {
                    let usual = self.header_of(name);
                    ensure!(
                        header == usual || header == "default",
                        "the header in line {number} has quotes or extra spaces; write it as [{usual}]"
                    );
                    ensure!(
                        !was_found,
                        "line {number} begins the profile again; merge its sections"
                    );
                    was_found = true;
                }
            } else if is_inside && line.starts_with(char::is_whitespace) {
                ensure!(may_nest, "line {number} is indented; remove the indentation");
            } else if is_inside {
                let Some((key, value)) = line.split_once('=').filter(|(key, _)| !key.contains(':'))
                else {
                    bail!("line {number} is not supported; write it as `name = value`");
                };
                // `aws-config` would cut off the rest of the command as a comment.
                ensure!(
                    !key.trim().eq_ignore_ascii_case("credential_process")
                        || !value.split_whitespace().any(|word| word.starts_with(['#', ';'])),
                    "the command in line {number} has `#` or `;` after a space; remove it, or use a script"
                );
                may_nest = value.trim().is_empty();
            }
        }
        Ok(())
    }

    fn header_of(&self, name: &str) -> String {
        match self.kind {
            FileKind::Config => format!("profile {name}"),
            FileKind::Credentials => name.to_owned(),
        }
    }

    /// Whether the AWS CLI or `aws-config` may take a section with this header for the profile `name`.
    fn may_name(&self, header: &str, name: &str) -> bool {
        let unquoted = header.replace(['"', '\'', '\\'], "");
        let words = Vec::from_iter(unquoted.split_whitespace());
        match (self.kind, words.as_slice()) {
            (FileKind::Config, [prefix, word]) => prefix.starts_with("profile") && *word == name,
            (FileKind::Config, ["default"]) => name == "default",
            (FileKind::Config, _) => false,
            (FileKind::Credentials, _) => header.trim() == name,
        }
    }
}

fn parse(files: &[&ProfileFile], name: &str) -> anyhow::Result<ProfileSet> {
    let mut contents = EnvConfigFiles::builder();
    for file in files {
        contents = contents.with_contents(file.kind, file.text.as_str());
    }
    let contents = contents.build();
    let no_files = Fs::from_slice(&[]);
    let no_variables = Env::from_slice(&[]);
    let selected = Some(name.to_owned().into());
    let loading = aws_config::profile::load(&no_files, &no_variables, &contents, selected);
    // The library's warnings quote the lines that it ignores.
    let loaded = loading.with_subscriber(Dispatch::none()).now_or_never();
    match loaded.expect("parsing text in memory does not wait") {
        Ok(profiles) => Ok(profiles),
        Err(ProfileFileLoadError::ParseError { 0: error, .. }) => {
            // The message has two lines, and an empty path.
            let message = error.to_string();
            let message = Vec::from_iter(message.split_whitespace()).join(" ");
            Err(anyhow!("{message}; write each setting as `name = value`, without indentation"))
        }
        Err(error) => Err(error.into()),
    }
}
