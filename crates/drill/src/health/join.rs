//! Combines the admin responses of several regions.

use super::report::list;
use anyhow::bail;
use serde_json::{Map, Value, json};
use std::cmp::Reverse;

/// Merges responses to `/admin/status`, using the first of each region. A region's own account of its health replaces
/// what it reported to the others.
pub fn merged(mut statuses: Vec<Value>) -> anyhow::Result<Value> {
    let mut regions = Vec::new();
    // A node that has not joined the cluster does not speak for its region.
    if statuses.iter().any(|status| !status["cluster_id"].is_null()) {
        statuses.retain(|status| !status["cluster_id"].is_null());
    }
    statuses.retain(|status| {
        let is_first = !regions.contains(&status["region"]);
        regions.push(status["region"].clone());
        is_first
    });
    let mut health: Vec<Value> = Vec::new();
    for status in &statuses {
        for entry in list(status, "health") {
            let is_own = entry["region"] == status["region"];
            match health.iter_mut().find(|known| known["region"] == entry["region"]) {
                Some(known) if is_own => *known = entry.clone(),
                Some(_) => {}
                None => health.push(entry.clone()),
            }
        }
    }
    let mut whole = joined(statuses)?;
    if !health.is_empty() {
        whole["health"] = health.into();
    }
    Ok(whole)
}

/// Combines the responses of several regions. Lists are concatenated. Of two records of the same thing, the one with
/// the higher epoch or the more recent contact is kept. Other fields keep their first value.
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
    fn each_region_speaks_once_and_for_its_own_health() {
        let health =
            |region: &str, condition: &str| json!({"region": region, "condition": condition});
        let status = |region: &str, partition: u64, health: Value| json!({"cluster_id": "c", "region": region, "partitions": [partition], "health": health});
        let whole = merged(vec![
            json!({"cluster_id": null, "region": "eu"}),
            status("eu", 1, json!([health("us", "healthy"), health("ap", "damaged")])),
            status("eu", 2, json!([])),
            status("us", 3, json!([health("us", "degraded")])),
        ]);
        let expected = json!([health("us", "degraded"), health("ap", "damaged")]);
        let whole = whole.unwrap();
        assert_eq!((&whole["partitions"], &whole["health"]), (&json!([1, 3]), &expected));
    }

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
