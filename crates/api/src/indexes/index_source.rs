//! What a Query or Scan reads: the table, or one of its indexes.
//!
//! # Invariants
//!
//! - A global index is read only while it is ACTIVE, and returns only its projected attributes.
//!
//! Tested by the golden transcripts. The error messages are DynamoDB's.

use meridian_control::region::TableRecord;
use meridian_control::table::{IndexStatus, TableDefinition};
use meridian_expression::Condition;
use meridian_model::{
    DecodeError, GlobalIndex, Item, KeyAttributes, KeyError, LocalIndex, SecondaryIndex,
};
use meridian_partition::IndexRead;
use meridian_wire::{ApiError, Fields};

use crate::backend::Consistency;
use crate::errors::{invalid_parameter_error, validation_error};
use crate::items::reads::Select;

const UNKNOWN_INDEX: &str = "The table does not have the specified index";
const BACKFILLING_INDEX: &str = "Cannot read from backfilling global secondary index";

pub fn unknown_index_error(name: &str) -> ApiError {
    ApiError::IndexNotReadable(format!("{UNKNOWN_INDEX}: {name}"))
}

#[derive(Debug, Clone, Copy)]
enum Read<'a> {
    Table,
    Local(u8, &'a LocalIndex),
    Global(&'a GlobalIndex),
}

/// What a Query or Scan reads: the table, or one of its indexes.
#[derive(Debug, Clone, Copy)]
pub struct Source<'a> {
    definition: &'a TableDefinition,
    read: Read<'a>,
}

impl<'a> Source<'a> {
    /// Takes `IndexName`.
    pub fn take(
        fields: &mut Fields,
        table: &'a TableRecord,
        consistency: Consistency,
    ) -> Result<Self, ApiError> {
        Source::of(table, fields.take_text("IndexName").as_deref(), consistency)
    }

    /// Finds the named index, or the table itself if `name` is `None`.
    pub fn of(
        table: &'a TableRecord,
        name: Option<&str>,
        consistency: Consistency,
    ) -> Result<Self, ApiError> {
        let definition = &table.definition;
        let Some(name) = name else { return Ok(Source { definition, read: Read::Table }) };
        let local = (0u8..).zip(&definition.local_indexes).find(|(_, index)| index.name == name);
        if let Some((number, index)) = local {
            return Ok(Source { definition, read: Read::Local(number, index) });
        }
        let unknown = || unknown_index_error(name);
        let index = table.index(name).ok_or_else(unknown)?;
        match index.status {
            _ if index.definition.index.is_vector() => Err(validation_error(format!(
                "A vector index can be read only with SearchVectors: {name}"
            ))),
            _ if consistency == Consistency::Strong => Err(validation_error(
                "Consistent reads are not supported on global secondary indexes",
            )),
            IndexStatus::Creating => {
                Err(ApiError::IndexNotReadable(format!("{BACKFILLING_INDEX}: {name}")))
            }
            IndexStatus::Deleting => Err(unknown()),
            IndexStatus::Active | IndexStatus::Updating => {
                Ok(Source { definition, read: Read::Global(&index.definition.index) })
            }
        }
    }

    /// The key attributes of the table or index.
    pub fn keys(&self) -> KeyAttributes {
        let table = &self.definition.key;
        match self.read {
            Read::Table => table.into(),
            Read::Local(_, index) => (&index.schema(table)).into(),
            Read::Global(index) => index.keys.clone(),
        }
    }

    pub fn index_name(&self) -> Option<&'a str> {
        match self.read {
            Read::Table => None,
            Read::Local(_, index) => Some(&index.name),
            Read::Global(index) => Some(&index.name),
        }
    }

    /// The name of the index, if it is a global one.
    pub fn global_name(&self) -> Option<&'a str> {
        match self.read {
            Read::Table | Read::Local(..) => None,
            Read::Global(index) => Some(&index.name),
        }
    }

    /// The attribute names of an `ExclusiveStartKey`: the key attributes of the table and of the index.
    pub fn start_names(&self) -> Vec<&'a str> {
        let table = self.definition.key.attributes();
        let index_keys: Vec<_> = match self.read {
            Read::Table => Vec::new(),
            Read::Local(_, index) => vec![&index.sort],
            Read::Global(index) => index.keys.all().collect(),
        };
        let mut names: Vec<&str> = Vec::new();
        for key in table.chain(index_keys) {
            if !names.contains(&key.name.as_str()) {
                names.push(&key.name);
            }
        }
        names
    }

    /// Validates an `ExclusiveStartKey`, and encodes it like the keys of the range.
    pub fn start(&self, start: &Item) -> Result<Vec<u8>, KeyError> {
        let table = &self.definition.key;
        let index: &dyn SecondaryIndex = match self.read {
            Read::Table => return Ok(table.parse_key(start)?.encode().into_bytes()),
            Read::Local(_, index) => index,
            Read::Global(index) => index,
        };
        let names = self.start_names();
        let mismatch = KeyError::SchemaMismatch;
        if start.len() != names.len() || !names.iter().all(|name| start.contains_key(*name)) {
            return Err(mismatch);
        }
        let table_key = table.attributes().filter_map(|key| start.get_key_value(&key.name));
        let table_key: Item =
            table_key.map(|(name, value)| (name.clone(), value.clone())).collect();
        let encoded = table.parse_key(&table_key)?.encode().into_bytes();
        index.entry(&encoded, start).ok_or(mismatch)
    }

    /// The key of the last entry or item that was read, as a `LastEvaluatedKey`.
    pub fn key_of(&self, resume: &[u8]) -> Result<Item, DecodeError> {
        let table = &self.definition.key;
        match self.read {
            Read::Table => Ok(table.decode_key(resume)?.to_item(table)),
            Read::Local(_, index) => index.key_of_entry(table, resume),
            Read::Global(index) => index.key_of_entry(table, resume),
        }
    }

    /// Returns the attributes among `names` that the index does not project, in order.
    fn unprojected<'n>(&self, names: impl Iterator<Item = &'n str>) -> Vec<&'n str> {
        let projected = match self.read {
            Read::Table => None,
            Read::Local(_, index) => index.projected_attributes(&self.definition.key),
            Read::Global(index) => index.projected_attributes(&self.definition.key),
        };
        let Some(projected) = projected else { return Vec::new() };
        let mut unprojected: Vec<&str> = Vec::new();
        for name in names.filter(|name| !projected.iter().any(|attribute| attribute == name)) {
            if !unprojected.contains(&name) {
                unprojected.push(name);
            }
        }
        unprojected
    }

    /// Refuses a read of attributes that a global index does not project.
    pub fn check_projected<'n>(
        &self,
        select: Select,
        requested: impl Iterator<Item = &'n str>,
    ) -> Result<(), ApiError> {
        let Read::Global(index) = self.read else { return Ok(()) };
        if select == Select::All && index.projected_attributes(&self.definition.key).is_some() {
            return Err(invalid_parameter_error(format!(
                "Select type ALL_ATTRIBUTES is not supported for global secondary index {} because \
                 its projection type is not ALL",
                index.name
            )));
        }
        match self.unprojected(requested).as_slice() {
            [] => Ok(()),
            unprojected => Err(invalid_parameter_error(format!(
                "Global secondary index {} does not project [{}]",
                index.name,
                unprojected.join(", ")
            ))),
        }
    }

    /// Refuses a Query filter on attributes that the index does not project.
    pub fn check_filter(&self, filter: &Condition) -> Result<(), ApiError> {
        let used = filter.attributes();
        match (self.index_name(), self.unprojected(used.iter().map(String::as_str)).as_slice()) {
            (None, _) | (_, []) => Ok(()),
            (Some(index), unprojected) => Err(invalid_parameter_error(format!(
                "Secondary index {index} does not project one or more filter attributes: [{}]",
                unprojected.join(", ")
            ))),
        }
    }

    /// Adapts a filter for a Scan, which treats unprojected attributes as missing even if it fetches the whole items.
    pub fn filter(&self, filter: Condition) -> Condition {
        let used = filter.attributes();
        let unprojected = self.unprojected(used.iter().map(String::as_str));
        filter.with_hidden_attributes(|name| unprojected.contains(&name))
    }

    /// Whether a read of a local index must fetch the whole items from the table.
    pub fn needs_items<'n>(
        &self,
        select: Select,
        requested: impl Iterator<Item = &'n str>,
    ) -> bool {
        match self.read {
            Read::Table | Read::Global(_) => false,
            Read::Local(..) => select == Select::All || !self.unprojected(requested).is_empty(),
        }
    }

    /// The parameters with which the table's partitions read a local index.
    pub fn local_read(&self, whole: bool) -> Option<IndexRead> {
        match self.read {
            Read::Table | Read::Global(_) => None,
            Read::Local(number, index) => Some(IndexRead {
                number,
                projection: index.projected_attributes(&self.definition.key),
                whole,
            }),
        }
    }
}
