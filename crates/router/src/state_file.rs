//! The state that a router persists across restarts: the regions that it has abandoned, the notices of its group, the
//! tables of each region, and the region in which it waits for a handover.
//!
//! All members except `abandoned` are optional, and unknown members are ignored.

use meridian_admin::notice::Notice;
use meridian_client::operator_file::{self, GENERATED_BYTES_MAX};
use meridian_routing::region_selector::{Abandoned, PendingReturn};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) abandoned: Vec<Abandoned>,
    pub(crate) notices: Vec<Notice>,
    pub(crate) waiting: Option<PendingReturn>,
    /// The table names of each region, by region name.
    pub(crate) tables: BTreeMap<String, BTreeSet<String>>,
    /// The tables that were deleted in each region and still exist in another.
    pub(crate) removed_tables: BTreeMap<String, BTreeSet<String>>,
}

/// Reads the file. A missing or invalid file yields the default state, and an invalid one is logged.
pub(crate) fn read(file: &Path) -> State {
    let text = match operator_file::read_within(file, GENERATED_BYTES_MAX) {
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

pub(crate) fn parse(text: &str) -> Option<State> {
    let value: Value = serde_json::from_str(text).ok()?;
    let abandoned = serde_json::from_value(value.get("abandoned")?.clone()).ok()?;
    let notices = serde_json::from_value(value["notices"].clone()).unwrap_or_default();
    let tables = serde_json::from_value(value["tables"].clone()).unwrap_or_default();
    let waiting = serde_json::from_value(value["waiting"].clone()).unwrap_or_default();
    let removed_tables =
        serde_json::from_value(value["removed_tables"].clone()).unwrap_or_default();
    Some(State { abandoned, notices, waiting, tables, removed_tables })
}

pub(crate) fn text(state: &State) -> String {
    let value = json!({
        "abandoned": state.abandoned,
        "notices": state.notices,
        "waiting": state.waiting,
        "tables": state.tables,
        "removed_tables": state.removed_tables,
    });
    value.to_string()
}

/// Replaces the file atomically, and creates its directory if necessary.
pub(crate) fn write(file: &Path, state: &State) -> io::Result<()> {
    if let Some(folder) = file.parent() {
        std::fs::create_dir_all(folder)?;
    }
    meridian_server::process::replace_file(file, text(state).as_bytes())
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
        let removed_tables = [("b".to_owned(), ["orders".to_owned()].into())].into();
        let abandoned = vec![old, new];
        let state = State { abandoned, notices, waiting, tables, removed_tables };
        write(&file, &state).unwrap();
        assert_eq!(read(&file), state);
        std::fs::write(&file, r#"{"abandoned":[{"region":"a","restored_ms":4}]}"#).unwrap();
        assert_eq!(
            read(&file).abandoned,
            state.abandoned[..1],
            "a file with only the required members"
        );
        std::fs::write(&file, "{").unwrap();
        assert_eq!(read(&file), State::default());
    }
}
