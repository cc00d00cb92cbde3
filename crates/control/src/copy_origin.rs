//! What a copy in a vault records about its backup, so that copies can be compared after the cluster is lost.
//!
//! It is an additional member of the regional settings in the copy's meta object, which readers of those settings ignore.
//!
//! Tested by `tests/vault_recovery.rs`.

use crate::feature_level::{Feature, FeatureLevel};
use crate::region::BackupRecord;
use crate::stored;
use meridian_base::TableId;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

const MEMBER: &str = "copy_origin";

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

    /// Adds the origin to encoded regional settings, if the feature level allows it.
    pub fn added_to(self, settings: Vec<u8>, level: FeatureLevel) -> Vec<u8> {
        let members = match settings.as_slice() {
            [] => Ok(Map::new()),
            settings => stored::decode::<Map<String, Value>>(settings),
        };
        match members {
            Ok(mut members) if level.allows(Feature::VaultRecovery) => {
                members.insert(MEMBER.to_owned(), json!(self));
                stored::encode(&members)
            }
            _ => settings,
        }
    }

    /// `None` for a copy that was made below feature level 4.
    pub fn in_settings(settings: &[u8]) -> Option<Self> {
        let mut members: Map<String, Value> = stored::decode(settings).ok()?;
        serde_json::from_value(members.remove(MEMBER)?).ok()
    }
}
