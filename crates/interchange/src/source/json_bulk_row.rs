//! Reads the row of a bulk put from DynamoDB JSON.

use crate::bulk_row::{BulkRow, Field};
use crate::rows::{RowError, RowResult};
use meridian_model::Item;
use meridian_wire::Wording;
use meridian_wire::json::{Kind, Reader};
use meridian_wire::shape::{Place, ReadError};
use meridian_wire::value::read_item;
use std::collections::BTreeMap;

pub fn read(line: &[u8]) -> RowResult {
    let malformed = |_| RowError::Malformed("The line is not a single JSON object".to_owned());
    let mut reader = Reader::new(line).map_err(malformed)?;
    let mut row = BulkRow::new();
    let mut first = true;
    reader.enter_object().map_err(malformed)?;
    while let Some(name) = reader.next_key(&mut first).map_err(malformed)? {
        row.set(&name, reader.clone())?;
        reader.skip().map_err(malformed)?;
    }
    reader.end().map_err(malformed)?;
    row.finish()
}

impl Field for Reader<'_> {
    fn is_null(&self) -> bool {
        self.clone().kind() == Ok(Kind::Null)
    }

    fn into_text(mut self) -> Option<String> {
        self.string().ok().map(String::from)
    }

    fn into_texts(mut self) -> Option<BTreeMap<String, String>> {
        let mut texts = BTreeMap::new();
        let mut first = true;
        self.enter_object().ok()?;
        while let Some(name) = self.next_key(&mut first).ok()? {
            texts.insert(name.into(), self.string().ok()?.into());
        }
        Some(texts)
    }

    fn into_item(mut self) -> Option<Result<Item, String>> {
        match read_item(&mut self, Place::Field) {
            Ok(item) => Some(item.into_value().map_err(|fault| fault.text(Wording::Current))),
            Err(ReadError::Type(text)) => Some(Err(text)),
            Err(ReadError::Malformed) => None,
        }
    }
}
