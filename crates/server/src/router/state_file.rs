//! What a router remembers across its restarts: the regions that it has abandoned, the notices of its group, the
//! tables of each region, and where it waits for a handover.
//!
//! The members `tables`, `notices` and `waiting` are optional, and releases that do not know them ignore them.

use super::region_selector::{Abandoned, Waiting};
use meridian_admin::notice::Notice;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) abandoned: Vec<Abandoned>,
    pub(super) notices: Vec<Notice>,
    pub(super) waiting: Option<Waiting>,
    /// By the name of the region.
    pub(super) tables: BTreeMap<String, BTreeSet<String>>,
}

/// Reads the file. One that is missing or makes no sense names no region; the latter is logged.
pub(super) fn read(file: &Path) -> State {
    let text = match meridian_client::operator_file::read(file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return State::default(),
        Err(error) => {
            tracing::warn!(file = %file.display(), %error, "cannot read the router's state file");
            return State::default();
        }
    };
    let parsed = parse(&text);
    if parsed.is_none() {
        tracing::warn!(file = %file.display(), "the router's state file is invalid");
    }
    parsed.unwrap_or_default()
}

pub(super) fn parse(text: &str) -> Option<State> {
    let value: Value = serde_json::from_str(text).ok()?;
    let abandoned = serde_json::from_value(value.get("abandoned")?.clone()).ok()?;
    let notices = serde_json::from_value(value["notices"].clone()).unwrap_or_default();
    let tables = serde_json::from_value(value["tables"].clone()).unwrap_or_default();
    let waiting = serde_json::from_value(value["waiting"].clone()).unwrap_or_default();
    Some(State { abandoned, notices, waiting, tables })
}

pub(super) fn text(State { abandoned, notices, waiting, tables }: &State) -> String {
    json!({ "abandoned": abandoned, "notices": notices, "waiting": waiting, "tables": tables })
        .to_string()
}

/// Replaces the file at once; makes its folder where there is none.
pub(super) fn write(file: &Path, state: &State) -> io::Result<()> {
    if let Some(folder) = file.parent() {
        std::fs::create_dir_all(folder)?;
    }
    crate::process::replace_file(file, text(state).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_reads_back() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("not-there-yet/state.json");
        assert_eq!(read(&file), State::default());
        let old =
            Abandoned { region: "a".to_owned(), restored_ms: Some(4), ..Abandoned::default() };
        let reason = Some("degraded".to_owned());
        let new = Abandoned { incarnation: Some(1), reason, rebuilt: true, ..old.clone() };
        let notices = vec![Notice {
            group: vec!["a".to_owned()],
            region: "a".to_owned(),
            incarnation: 1,
            restored_ms: 4,
            sequence: 2,
            withdrawn: false,
            reason: "degraded".to_owned(),
        }];
        let tables = [("a".to_owned(), ["orders".to_owned()].into())].into();
        let waiting = serde_json::from_value(json!({"region": "b", "tokens": {"a": 7}})).unwrap();
        let state = State { abandoned: vec![old, new], notices, waiting, tables };
        write(&file, &state).unwrap();
        assert_eq!(read(&file), state);
        std::fs::write(&file, r#"{"abandoned":[{"region":"a","restored_ms":4}]}"#).unwrap();
        assert_eq!(read(&file).abandoned, state.abandoned[..1], "a file of release 0.2.0");
        std::fs::write(&file, "{").unwrap();
        assert_eq!(read(&file), State::default());
    }
}
