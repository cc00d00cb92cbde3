//! The settings of AWS's tools: environment variables, and the profiles in `~/.aws`.
//!
//! # Invariants
//!
//! - No error quotes a line of a file, which may contain a secret.
//!
//! Tested below, and by `aws_credentials/tests.rs`.

use crate::{operator_file, variable};
use anyhow::bail;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

type Settings = BTreeMap<String, String>;
type Lookup = dyn Fn(&str) -> Option<String> + Send + Sync;

/// The environment variables, which tests replace.
#[derive(Clone)]
pub(crate) struct Environment(Arc<Lookup>);

impl Environment {
    pub fn of_process() -> Environment {
        Environment(Arc::new(variable))
    }

    #[cfg(test)]
    pub fn of(variables: &[(&str, &str)]) -> Environment {
        let owned = variables.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        let variables: Settings = owned.collect();
        Environment(Arc::new(move |name| variables.get(name).cloned()))
    }

    pub fn get(&self, name: &str) -> Option<String> {
        (self.0)(name)
    }

    /// The text of the file that a variable names, or else of one in the home directory. A missing file is empty.
    fn file(&self, variable: &str, default: &str) -> anyhow::Result<String> {
        // A service often has no access to its home directory.
        let in_home_directory =
            || Some(std::env::home_dir()?.join(default)).filter(|file| file.exists());
        let Some(file) = self.get(variable).map(PathBuf::from).or_else(in_home_directory) else {
            return Ok(String::new());
        };
        match operator_file::read(&file) {
            Ok(text) => Ok(text),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            Err(error) => bail!("cannot read {}: {error}", file.display()),
        }
    }
}

pub(crate) struct Profile {
    pub name: String,
    /// False for the default profile, unless the user named it.
    pub is_named: bool,
    pub environment: Environment,
    settings: Settings,
}

impl Profile {
    /// Reads the profile `name`, that of `AWS_PROFILE`, or the default one. The credentials file takes precedence over
    /// the configuration file.
    pub fn read(environment: &Environment, name: Option<&str>) -> anyhow::Result<Profile> {
        let named = name.map(str::to_owned).or_else(|| environment.get("AWS_PROFILE"));
        let is_named = named.is_some();
        let name = named.unwrap_or_else(|| "default".to_owned());
        let config = environment.file("AWS_CONFIG_FILE", ".aws/config")?;
        let credentials = environment.file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")?;
        let mut settings = section(&config, "profile ", &name);
        settings.extend(section(&credentials, "profile ", &name));
        if let Some(services) = settings.remove("services") {
            let services = section(&config, "services ", &services);
            settings.extend(services.into_iter().filter(|(key, _)| key.contains('.')));
        }
        Ok(Profile { name, is_named, environment: environment.clone(), settings })
    }

    pub fn exists(&self) -> bool {
        !self.settings.is_empty()
    }

    /// A setting of the files. A nested one is named like `sts.endpoint_url`.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.settings.get(key).map(String::as_str)
    }

    /// The variable `AWS_KEY`, or else the setting `key`.
    pub fn setting(&self, key: &str) -> Option<String> {
        let variable = self.environment.get(&format!("AWS_{}", key.to_ascii_uppercase()));
        variable.or_else(|| self.get(key).map(str::to_owned))
    }

    pub fn is_enabled(&self, key: &str) -> bool {
        self.setting(key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }
}

/// The settings of the sections `[NAME]` and `[KIND NAME]` that have a value.
fn section(text: &str, kind: &str, name: &str) -> Settings {
    let mut settings = Settings::new();
    let mut is_wanted = false;
    // The last key without a value, and its indentation. Lines that are indented further belong to it.
    let mut parent: Option<(String, usize)> = None;
    for line in text.lines() {
        let indentation = line.len() - line.trim_start().len();
        let line = line.trim();
        if line.starts_with(['#', ';']) {
            continue;
        }
        if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let header = header.trim();
            is_wanted = header.strip_prefix(kind).unwrap_or(header).trim() == name;
            parent = None;
        } else if let Some((key, value)) = line.split_once('=').filter(|_| is_wanted) {
            let key = key.trim().to_ascii_lowercase();
            let value = value.trim().to_owned();
            parent.take_if(|(_, outer)| indentation <= *outer);
            match &parent {
                Some((outer, _)) => drop(settings.insert(format!("{outer}.{key}"), value)),
                None if value.is_empty() => parent = Some((key, indentation)),
                None => drop(settings.insert(key, value)),
            }
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_section_ends_at_the_next_header() {
        let text = "[default]\nregion=a\n[ profile  two ] # note\n; region = c\nRegion = b\nx = y=z\n[twofold]\nregion=d";
        let two = section(text, "profile ", "two");
        assert_eq!((two["region"].as_str(), two["x"].as_str(), two.len()), ("b", "y=z", 2));
        assert_eq!(section(text, "profile ", "default").len(), 1);
    }

    #[test]
    fn the_settings_of_one_service_do_not_apply_to_others() {
        let settings = section("[a]\n s3 =\n  endpoint_url = b\n region = c", "profile ", "a");
        assert_eq!(Vec::from_iter(settings.keys()), ["region", "s3.endpoint_url"]);
    }
}
