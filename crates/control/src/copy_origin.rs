//! What a backup, and its copy in a vault, record about themselves for the time when their region's state is lost.
//!
//! Each is an additional member of the regional settings in the meta object, which readers of those settings ignore.
//!
//! Tested by `tests/vault_recovery.rs`.

use crate::region::{BackupRecord, ScheduledRun};
use crate::stored;
use meridian_base::TableId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

const ORIGIN_MEMBER: &str = "copy_origin";
const FACTS_MEMBER: &str = "backup_facts";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyOrigin {
    /// The same in every region of a global table, and under every name that the table has had.
    #[serde(with = "stored::id")]
    pub table: TableId,
    /// See [`BackupRecord::complete_ms`].
    pub complete_ms: u64,
}

impl CopyOrigin {
    pub fn of(backup: &BackupRecord) -> Self {
        CopyOrigin { table: backup.table, complete_ms: backup.complete_ms() }
    }

    /// Adds the origin to encoded regional settings.
    pub fn add_to_settings(self, settings: Vec<u8>) -> Vec<u8> {
        with_member(settings, ORIGIN_MEMBER, json!(self))
    }

    /// `None` for a copy that does not record its origin.
    pub fn in_settings(settings: &[u8]) -> Option<Self> {
        member(settings, ORIGIN_MEMBER)
    }
}

/// The fields of a [`BackupRecord`] that the backup's objects would otherwise lack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFacts {
    pub name: String,
    pub created_ms: u64,
    #[serde(with = "stored::id")]
    pub table: TableId,
    pub table_created_ms: u64,
    pub items: u64,
    pub bytes: u64,
    pub run: Option<ScheduledRun>,
    pub received_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaited_region: Option<String>,
}

impl BackupFacts {
    pub fn of(backup: &BackupRecord) -> Self {
        BackupFacts {
            name: backup.name.clone(),
            created_ms: backup.created_ms,
            table: backup.table,
            table_created_ms: backup.table_created_ms,
            items: backup.items,
            bytes: backup.bytes,
            run: backup.run,
            received_ms: backup.received_ms,
            awaited_region: backup.awaited_region.clone(),
        }
    }

    /// Adds the facts to encoded regional settings.
    pub fn add_to_settings(&self, settings: Vec<u8>) -> Vec<u8> {
        with_member(settings, FACTS_MEMBER, json!(self))
    }

    /// `None` for a backup that does not record its facts.
    pub fn in_settings(settings: &[u8]) -> Option<Self> {
        member(settings, FACTS_MEMBER)
    }
}

/// The table that a backup or a copy records in its regional settings.
pub fn table_in_settings(settings: &[u8]) -> Option<TableId> {
    let of_backup = BackupFacts::in_settings(settings).map(|facts| facts.table);
    of_backup.or_else(|| Some(CopyOrigin::in_settings(settings)?.table))
}

fn with_member(settings: Vec<u8>, name: &str, value: Value) -> Vec<u8> {
    let members = match settings.as_slice() {
        [] => Ok(Map::new()),
        settings => stored::decode::<Map<String, Value>>(settings),
    };
    let Ok(mut members) = members else { return settings };
    members.insert(name.to_owned(), value);
    stored::encode(&members)
}

fn member<T: DeserializeOwned>(settings: &[u8], name: &str) -> Option<T> {
    let mut members: Map<String, Value> = stored::decode(settings).ok()?;
    serde_json::from_value(members.remove(name)?).ok()
}
