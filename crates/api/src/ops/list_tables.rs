//! ListTables.

use meridian_wire::Fields;
use meridian_wire::json::{Array, Object, string};

use crate::backend::Backend;

/// The maximum number of names in a response (AWS: ListTables).
const NAMES_MAX: usize = 100;

pub fn run(backend: &dyn Backend, mut fields: Fields) -> Vec<u8> {
    let after = fields.take_text("ExclusiveStartTableName");
    let limit = fields.take_number("Limit").and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.unwrap_or(NAMES_MAX).min(NAMES_MAX);
    // One extra name shows whether there is a next page.
    let mut names = backend.table_names(after.as_deref(), limit + 1);
    let more = names.len() > limit;
    names.truncate(limit);
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    if let Some(last) = names.last().filter(|_| more) {
        response.text("LastEvaluatedTableName", last);
    }
    let mut list = Array::open(response.key("TableNames"));
    for name in &names {
        string(list.element(), name);
    }
    list.close();
    response.close();
    out
}
