//! ListGlobalTables.
//!
//! Tested by `global_tables.txt`.

use meridian_wire::Fields;
use meridian_wire::json::{Array, Object};

use crate::backend::Backend;

/// The maximum number of tables in a response (AWS: ListGlobalTables).
const TABLES_MAX: usize = 100;

pub fn run(backend: &dyn Backend, mut fields: Fields) -> Vec<u8> {
    let after = fields.take_text("ExclusiveStartGlobalTableName");
    let region = fields.take_text("RegionName");
    let limit = fields.take_number("Limit").and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.unwrap_or(TABLES_MAX).min(TABLES_MAX);
    let names = backend.table_names(after.as_deref(), usize::MAX);
    let tables = names.iter().filter_map(|name| backend.table(name));
    let tables = tables.filter_map(|table| Some((table.name.clone(), table.global.clone()?)));
    let has_region = |replicas: &std::collections::BTreeMap<String, _>| {
        region.as_ref().is_none_or(|region| replicas.contains_key(region))
    };
    // One extra table shows whether there is a next page.
    let mut found: Vec<_> =
        tables.filter(|(_, global)| has_region(&global.replicas)).take(limit + 1).collect();
    let more = found.len() > limit;
    found.truncate(limit);
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    let mut list = Array::open(response.key("GlobalTables"));
    for (name, global) in &found {
        let mut entry = Object::open(list.element());
        entry.text("GlobalTableName", name);
        let mut group = Array::open(entry.key("ReplicationGroup"));
        for region in global.replicas.keys() {
            let mut replica = Object::open(group.element());
            replica.text("RegionName", region);
            replica.close();
        }
        group.close();
        entry.close();
    }
    list.close();
    if let Some((last, _)) = found.last().filter(|_| more) {
        response.text("LastEvaluatedGlobalTableName", last);
    }
    response.close();
    out
}
