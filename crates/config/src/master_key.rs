//! The source of a master key, either a file or a command's output, and the previous keys.
//!
//! # Invariants
//!
//! - No key appears in an error or a log. Only a command's stderr is ever quoted.
//!
//! Tested below.

use super::field::{Field, Validator};
use meridian_archive::{KeyId, MasterKey};
use meridian_client::operator_file::{self, FILE_BYTES_MAX};
use meridian_client::readable::excerpt;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;

/// The timeout of the key command, so that an unresponsive key service causes an error instead of a hang.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// Where a master key comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeySource {
    /// The content of a file.
    File(PathBuf),
    /// The output of a command, which runs with `sh -c` at each start of the node.
    Command(String),
}

/// The settings that name the keys of one purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeySettings {
    pub(super) file: &'static str,
    pub(super) command: &'static str,
    pub(super) old_files: &'static str,
}

/// The settings for the archive's keys.
pub const ARCHIVE: KeySettings = KeySettings {
    file: "archive_key_file",
    command: "archive_key_command",
    old_files: "archive_old_key_files",
};

/// The settings for the keys of a node's data.
pub const ENCRYPTION: KeySettings = KeySettings {
    file: "encryption_key_file",
    command: "encryption_key_command",
    old_files: "encryption_old_key_files",
};

/// A master key and its predecessors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MasterKeys {
    /// The key that encrypts data keys.
    pub current: KeySource,
    /// The files of previous keys, which are used only for decryption.
    pub old_files: Vec<PathBuf>,
    /// The settings that name these keys.
    pub settings: KeySettings,
}

impl MasterKeys {
    /// A key in a file, without previous keys.
    pub fn in_file(file: PathBuf, settings: KeySettings) -> Self {
        MasterKeys { current: KeySource::File(file), old_files: Vec::new(), settings }
    }

    /// Reads all keys. An error names the setting and the cause.
    pub async fn read(&self) -> Result<MasterKey, String> {
        let current = match &self.current {
            KeySource::File(file) => {
                read_key(file).map_err(|reason| format!("{} {reason}", self.settings.file))?
            }
            KeySource::Command(command) => {
                let key = run_key_command(command, COMMAND_TIMEOUT).await;
                key.map_err(|reason| format!("{} {reason}", self.settings.command))?
            }
        };
        let old: Result<Vec<MasterKey>, String> =
            self.old_files.iter().map(|file| read_key(file)).collect();
        let old = old.map_err(|reason| format!("{} {reason}", self.settings.old_files))?;
        Ok(current.with_previous_keys(old))
    }

    /// The ids of the keys that are in files now.
    pub(super) fn ids_in_files(&self) -> Vec<Option<KeyId>> {
        let current = match &self.current {
            KeySource::File(file) => Some(file),
            KeySource::Command(_) => None,
        };
        current
            .into_iter()
            .chain(&self.old_files)
            .map(|file| Some(read_key(file).ok()?.id()))
            .collect()
    }
}

/// The settings before validation.
pub(super) struct RawKeys {
    pub(super) file: Field<PathBuf>,
    pub(super) command: Field<String>,
    pub(super) old_files: Field<Vec<PathBuf>>,
}

/// Validates the key settings, and checks that the key files can be read. Returns `None` if no key is configured. The
/// key command is not run.
pub(super) fn keys(
    validator: &mut Validator,
    settings: KeySettings,
    raw: RawKeys,
) -> Option<MasterKeys> {
    let KeySettings { file: file_name, command: command_name, old_files: old_name } = settings;
    let file = validator.optional(file_name, raw.file);
    let command = validator.optional(command_name, raw.command);
    let old_files = validator.optional(old_name, raw.old_files).unwrap_or_default();
    for file in &old_files {
        if let Err(reason) = read_key(file) {
            validator.file_problem(old_name, file, reason);
        }
    }
    let current = match (file, command) {
        (Some(_), Some(_)) => {
            let reason = format!("conflicts with {file_name}; set only one of them");
            validator.problem(command_name, reason);
            return None;
        }
        (Some(file), None) => {
            if let Err(reason) = read_key(&file) {
                validator.file_problem(file_name, &file, reason);
            }
            KeySource::File(file)
        }
        (None, Some(command)) if command.trim().is_empty() => {
            validator.problem(command_name, "is empty");
            return None;
        }
        (None, Some(command)) => KeySource::Command(command),
        (None, None) => {
            if !old_files.is_empty() {
                validator.problem(old_name, format!("requires {file_name} or {command_name}"));
            }
            return None;
        }
    };
    Some(MasterKeys { current, old_files, settings })
}

/// Renders the settings as TOML lines.
pub(super) fn lines(keys: &MasterKeys, quoted: impl Fn(&str) -> String) -> Vec<String> {
    let path = |file: &PathBuf| quoted(&file.display().to_string());
    let mut lines = vec![match &keys.current {
        KeySource::File(file) => format!("{} = {}", keys.settings.file, path(file)),
        KeySource::Command(command) => format!("{} = {}", keys.settings.command, quoted(command)),
    }];
    if !keys.old_files.is_empty() {
        let files: Vec<String> = keys.old_files.iter().map(path).collect();
        lines.push(format!("{} = [{}]", keys.settings.old_files, files.join(", ")));
    }
    lines
}

/// Reads a key from a file.
fn read_key(file: &Path) -> Result<MasterKey, String> {
    let text = operator_file::read(file)
        .map_err(|error| format!("{} cannot be read: {error}", file.display()))?;
    MasterKey::parse(&text).map_err(|error| format!("{}: {error}", file.display()))
}

/// Runs a command with a timeout, and parses its output as a key.
async fn run_key_command(command: &str, timeout: Duration) -> Result<MasterKey, String> {
    let run = tokio::time::timeout(timeout, run_shell(command)).await;
    let run = run.map_err(|_| format!("`{command}` timed out after {} s", timeout.as_secs()))?;
    let run = run.map_err(|error| format!("`{command}` cannot be run: {error}"))?;
    if !run.status.success() {
        let stderr = String::from_utf8_lossy(&run.stderr);
        return Err(format!("`{command}` failed, {}: {}", run.status, excerpt(stderr.trim())));
    }
    let text = operator_file::decode(&run.stdout);
    let text = text.map_err(|_| format!("`{command}` does not print text"))?;
    MasterKey::parse(&text).map_err(|error| format!("`{command}`: {error}"))
}

async fn run_shell(command: &str) -> io::Result<Output> {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(command).kill_on_drop(true);
    shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = shell.spawn()?;
    let stdout = read_output(child.stdout.take().expect("stdout is piped"));
    let stderr = read_output(child.stderr.take().expect("stderr is piped"));
    let (stdout, stderr) = tokio::try_join!(stdout, stderr)?;
    Ok(Output { status: child.wait().await?, stdout, stderr })
}

async fn read_output(pipe: impl AsyncRead + Unpin) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if pipe.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).await? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it prints more than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{FewKinds, PLAIN, node, table};
    use super::super::{ConfigErrors, NodeConfig};
    use super::*;

    fn key_file(folder: &Path, name: &str, byte: u8) -> PathBuf {
        let file = folder.join(name);
        std::fs::write(&file, format!("{byte:02x}").repeat(32)).unwrap();
        file
    }

    #[tokio::test]
    async fn a_key_comes_from_a_file_or_a_command_with_those_before_it() {
        let folder = tempfile::tempdir().unwrap();
        let old = key_file(folder.path(), "old", 1);
        let new = key_file(folder.path(), "new", 2);
        let command = format!("cat '{}'", new.display());
        for of in [
            format!("archive_key_file = {new:?}\n"),
            format!("archive_key_command = \"{command}\"\n"),
        ] {
            let text =
                format!("{PLAIN}archive_dir = \"/a\"\n{of}archive_old_key_files = [{old:?}]\n");
            let config = node(&text).unwrap();
            assert_eq!(
                NodeConfig::from_table(table(&config.to_toml()), &FewKinds).unwrap(),
                config
            );
            let key = config.archive.unwrap().keys.read().await.unwrap();
            assert_eq!(key.id(), MasterKey::new([2; 32]).id());
            let data = meridian_archive::DataKey::new(1, [9; 32]);
            let wrapped = MasterKey::new([1; 32]).wrap(&data, [0; 12]);
            assert!(key.unwrap("k", &wrapped).is_ok(), "the old key still opens");
        }
    }

    #[tokio::test]
    async fn errors_in_keys_are_reported_without_the_keys() {
        let problems = |text: &str| {
            let read = NodeConfig::from_table(table(&format!("{PLAIN}{text}")), &FewKinds);
            let ConfigErrors(problems) = read.unwrap_err();
            problems.iter().map(|p| format!("{}: {}\n", p.field, p.text)).collect::<String>()
        };
        let folder = tempfile::tempdir().unwrap();
        let file = key_file(folder.path(), "key", 1);
        let at = "archive_dir = \"/a\"\n";
        let both = format!("{at}archive_key_file = {file:?}\narchive_key_command = \"x\"\n");
        assert!(problems(&both).starts_with("archive_key_command: conflicts with"));
        assert!(problems(&format!("{at}archive_key_command = \" \"\n")).contains("is empty"));
        let old =
            format!("{at}archive_key_file = {file:?}\narchive_old_key_files = [\"/nowhere\"]\n");
        assert!(problems(&old).starts_with("archive_old_key_files: /nowhere cannot be read"));
        for (command, stderr) in [
            ("echo no key", "found 6 characters"),
            ("echo locked >&2; exit 3", "locked"),
            ("printf '\\377'", "does not print text"),
            ("exec head -c 5000000 /dev/zero", "it prints more than 4 MiB"),
        ] {
            let current = KeySource::Command(command.to_owned());
            let keys = MasterKeys { current, old_files: Vec::new(), settings: ARCHIVE };
            let reason = keys.read().await.unwrap_err();
            assert!(
                reason.starts_with("archive_key_command `") && reason.contains(stderr),
                "{reason}"
            );
        }
        // Without `exec` the shell would be killed and what it started go on, with all that it inherited.
        let reason = run_key_command("exec sleep 600", Duration::from_secs(1)).await.unwrap_err();
        assert_eq!(reason, "`exec sleep 600` timed out after 1 s");
    }
}
