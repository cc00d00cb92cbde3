//! Combines the admin responses of several regions.

use anyhow::bail;
use serde_json::{Map, Value, json};
use std::cmp::Reverse;

/// Puts answers of several regions together: lists are joined, of two records of one thing the
/// one with the higher epoch, or the one of who heard of it last, stays; of other fields the first.
pub fn joined(answers: Vec<Value>) -> anyhow::Result<Value> {
    let mut whole = Map::new();
    for answer in answers {
        let Value::Object(fields) = answer else { bail!("a node answered {answer}") };
        for (name, value) in fields {
            match (whole.get_mut(&name), value) {
                (None, value) => {
                    whole.insert(name, value);
                }
                (Some(Value::Array(list)), Value::Array(more)) => {
                    more.into_iter().for_each(|entry| add(list, entry));
                }
                (Some(_), _) => {}
            }
        }
    }
    Ok(Value::Object(whole))
}

fn add(list: &mut Vec<Value>, entry: Value) {
    let number = |v: &Value, name: &str| v.get(name).and_then(Value::as_u64);
    let newness = |v: &Value| (number(v, "epoch"), number(v, "silent_ms").map(Reverse));
    let known = match identity(&entry) {
        Some(name) => list.iter_mut().find(|known| identity(known) == Some(name)),
        None => list.iter_mut().find(|known| **known == entry),
    };
    let Some(known) = known else { return list.push(entry) };
    // Only a node's own region knows of these.
    let mut faults = vec!["short_of_disk", "wrong_clock"];
    faults.retain(|fault| known[*fault] == true || entry[*fault] == true);
    if newness(&entry) > newness(known) {
        *known = entry;
    }
    faults.into_iter().for_each(|fault| known[fault] = json!(true));
}

/// What a record is of, where it is a record that several nodes keep.
fn identity(entry: &Value) -> Option<&Value> {
    let kept = entry.get("epoch").is_some() || entry.get("silent_ms").is_some();
    entry.get("name").or_else(|| entry.get("id")).filter(|_| kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_joined() {
        let region = |state: &str, epoch: u64| json!({"name": "a", "state": state, "epoch": epoch});
        let answers = vec![
            json!({"cluster_id": "c", "regions": [region("Active", 1)], "partitions": [1]}),
            json!({"cluster_id": "c", "regions": [region("Lost", 2)], "partitions": [1, 2]}),
            json!({"regions": [region("Active", 1)], "other": 3}),
        ];
        let whole = joined(answers).unwrap();
        assert_eq!(
            whole,
            json!({"cluster_id": "c", "regions": [region("Lost", 2)], "partitions": [1, 2], "other": 3})
        );
        assert!(joined(vec![json!(1)]).is_err());
        let node = |silent: u64| json!({"id": 1, "silent_ms": silent});
        let answers = [30, 0, 200].map(|silent| json!({"nodes": [node(silent)]}));
        assert_eq!(joined(answers.to_vec()).unwrap(), json!({"nodes": [node(0)]}));
    }
}
