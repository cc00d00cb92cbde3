//! The file that keeps a router's observations across restarts.

use meridian_client::operator_file::{self, GENERATED_BYTES_MAX};
use meridian_control::outages::Observation;
use serde_json::{Value, json};
use std::io;
use std::path::{Path, PathBuf};

const FORMAT: u64 = 1;

#[derive(Clone)]
pub(super) struct ObservationFile(PathBuf);

impl ObservationFile {
    pub(super) fn beside(state_file: &Path) -> Self {
        let mut path = state_file.as_os_str().to_owned();
        path.push(".outages");
        ObservationFile(path.into())
    }

    /// A missing or invalid file has no observations, and an invalid one is logged.
    pub(super) fn read(&self) -> Vec<Observation> {
        let text = operator_file::read_within(&self.0, GENERATED_BYTES_MAX);
        text.and_then(|text| parse(&text)).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(file = %self.0.display(), %error, "cannot read the observations of outages");
            }
            Vec::new()
        })
    }

    pub(super) fn write(&self, observations: &[Observation]) {
        let text = json!({"format": FORMAT, "observations": observations}).to_string();
        if let Err(error) = meridian_server::process::replace_file(&self.0, text.as_bytes()) {
            tracing::warn!(file = %self.0.display(), %error, "cannot persist the observations of outages");
        }
    }
}

fn parse(text: &str) -> io::Result<Vec<Observation>> {
    let value: Value = serde_json::from_str(text)?;
    if value["format"] != FORMAT {
        return Err(io::Error::other("this release does not know its format"));
    }
    Ok(serde_json::from_value(value["observations"].clone())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn observations_read_back_and_leave_the_state_file_alone() {
        let folder = tempfile::tempdir().unwrap();
        let state_file = folder.path().join("state.json");
        let file = ObservationFile::beside(&state_file);
        assert_eq!(file.read(), []);
        let observations = [Observation { id: "7f-1".to_owned(), ..Observation::default() }];
        file.write(&observations);
        assert_eq!(file.read(), observations);
        assert!(!state_file.exists());
        std::fs::write(&file.0, r#"{"format":1,"observations":[{"id":"7f-1"}]}"#).unwrap();
        assert_eq!(file.read(), observations);
        std::fs::write(&file.0, r#"{"format":2,"observations":[{"id":"7f-1"}]}"#).unwrap();
        assert_eq!(file.read(), []);
    }
}
