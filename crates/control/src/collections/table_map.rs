//! The tables of a control group's state: by name, and by id.
//!
//! # Invariants
//!
//! - Each table can be found by name and by id. The id index is updated when tables are inserted or
//!   removed, and rebuilt when a stored state is read.

use crate::collections::shared_map::SharedMap;
use meridian_base::TableId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::ops::Deref;

/// A record that a [`TableMap`] can hold.
pub trait HasTableId: Clone {
    /// The id must not change while the record is in a map.
    fn table_id(&self) -> TableId;
}

/// Tables that can be looked up by id and, through [`Deref`], by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableMap<T> {
    by_name: SharedMap<String, T>,
    names: SharedMap<TableId, String>,
}

impl<T: HasTableId> TableMap<T> {
    pub fn by_id(&self, id: TableId) -> Option<&T> {
        self.by_name.get(self.names.get(&id)?)
    }

    pub fn by_id_mut(&mut self, id: TableId) -> Option<&mut T> {
        self.by_name.get_mut(self.names.get(&id)?)
    }

    pub fn get_mut(&mut self, name: &str) -> Option<&mut T> {
        self.by_name.get_mut(name)
    }

    pub fn insert(&mut self, name: String, table: T) {
        self.remove(&name);
        self.names.insert(table.table_id(), name.clone());
        self.by_name.insert(name, table);
    }

    pub fn remove(&mut self, name: &str) -> Option<T> {
        let table = self.by_name.remove(name)?;
        self.names.remove(&table.table_id());
        Some(table)
    }
}

impl<T> Default for TableMap<T> {
    fn default() -> Self {
        TableMap { by_name: SharedMap::new(), names: SharedMap::new() }
    }
}

impl<T> Deref for TableMap<T> {
    type Target = SharedMap<String, T>;

    fn deref(&self) -> &SharedMap<String, T> {
        &self.by_name
    }
}

impl<T: Serialize> Serialize for TableMap<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_name.serialize(serializer)
    }
}

impl<'de, T: HasTableId + Deserialize<'de>> Deserialize<'de> for TableMap<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let by_name = SharedMap::<String, T>::deserialize(deserializer)?;
        let names = by_name.iter().map(|(name, table)| (table.table_id(), name.clone())).collect();
        Ok(TableMap { by_name, names })
    }
}
