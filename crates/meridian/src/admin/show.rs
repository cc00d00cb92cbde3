//! Formats the nodes' JSON responses as readable tables.
//!
//! Each list of objects becomes a table with one column per field. Other fields are printed as name and value.

use meridian_drill::cli::page::{Cell, Page};
use serde_json::{Map, Value};

/// Combines several objects. Lists are concatenated without duplicates, and other fields keep their first value.
pub(super) fn merge_objects(objects: Vec<Value>) -> anyhow::Result<Value> {
    let mut combined = Map::new();
    for object in objects {
        let Value::Object(fields) = object else {
            anyhow::bail!("a node returned an unexpected response: {object}")
        };
        for (name, value) in fields {
            match (combined.get_mut(&name), value) {
                (None, value) => drop(combined.insert(name, value)),
                (Some(Value::Array(list)), Value::Array(mut more)) => {
                    more.retain(|entry| !list.contains(entry));
                    list.extend(more);
                }
                (Some(_), _) => {}
            }
        }
    }
    Ok(Value::Object(combined))
}

/// The rows of one of an object's lists, for adding or removing columns.
pub(super) fn rows<'v>(object: &'v mut Value, list: &str) -> impl Iterator<Item = &'v mut Value> {
    object.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten()
}

/// Formats a whole response as text.
pub(super) fn text(value: &Value) -> String {
    let Value::Object(fields) = value else { return cell(value) };
    let (lists, plain): (Vec<_>, Vec<_>) = fields.iter().partition(|(_, v)| is_table(v));
    let width = plain.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let mut blocks = Vec::new();
    if !plain.is_empty() {
        let lines = plain.iter().map(|(name, v)| format!("{name:<width$}  {}", cell(v)));
        blocks.push(lines.collect::<Vec<_>>().join("\n"));
    }
    for (name, list) in lists {
        let rows = list.as_array().map(Vec::as_slice).unwrap_or_default();
        blocks.push(format!("{name}\n{}", table(rows)));
    }
    blocks.join("\n\n")
}

/// True for a list of objects, an empty one included.
fn is_table(value: &Value) -> bool {
    value.as_array().is_some_and(|list| list.iter().all(Value::is_object))
}

fn table(rows: &[Value]) -> String {
    if rows.is_empty() {
        return "  none".to_owned();
    }
    let rows: Vec<&Map<String, Value>> = rows.iter().filter_map(Value::as_object).collect();
    let mut columns: Vec<&String> = Vec::new();
    for name in rows.iter().flat_map(|row| row.keys()) {
        if !columns.contains(&name) {
            columns.push(name);
        }
    }
    let mut cells =
        vec![Vec::from_iter(columns.iter().map(|name| Cell::plain(name.replace('_', " "))))];
    for row in rows {
        let texts = columns.iter().map(|name| row.get(*name).map(cell).unwrap_or_default());
        cells.push(texts.map(Cell::plain).collect());
    }
    let table = Page::default().wide_table(&cells).render(false);
    Vec::from_iter(table.lines().map(|line| format!("  {line}"))).join("\n")
}

/// Formats a value as the content of one table cell.
fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(list) => list.iter().map(cell).collect::<Vec<_>>().join(","),
        Value::Object(fields) => {
            let field = |(name, v): (&String, &Value)| format!("{name}={}", cell(v));
            fields.iter().map(field).collect::<Vec<_>>().join(" ")
        }
        Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn objects_are_joined() {
        let objects =
            vec![json!({"own": "a", "list": [1]}), json!({"own": "b", "list": [1, 2], "other": 3})];
        assert_eq!(
            merge_objects(objects).unwrap(),
            json!({"own": "a", "list": [1, 2], "other": 3})
        );
        assert!(merge_objects(vec![json!(1)]).is_err());
    }

    #[test]
    fn lists_become_tables() {
        let response = json!({
            "cluster_id": "c",
            "regions": [
                {"name": "us-east-1", "state": "Active", "epoch": 1},
                {"name": "eu", "state": "Lost", "epoch": 12, "since_ms": 5},
            ],
            "nodes": [],
            "partitions": [{"partition": 16, "leader": null, "replicas": [1, 2]}],
        });
        let expected = "\
cluster_id  c

regions
  name       state   epoch  since ms
  us-east-1  Active  1
  eu         Lost    12     5

nodes
  none

partitions
  partition  leader  replicas
  16         -       1,2";
        assert_eq!(text(&response), expected);
    }
}
