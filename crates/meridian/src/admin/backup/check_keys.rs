//! `admin archive check-keys`: proves that the old master keys of the archive and the vaults can be removed.
//!
//! Each node has its own keys and stores, so the check fails unless every node of the cluster has responded.

use crate::admin::ask::Cluster;
use crate::output;
use anyhow::bail;
use meridian_admin::calls;
use meridian_admin::types::{KeyCheck, StoreKeys};
use meridian_drill::GlobalOptions;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(super) async fn run(cluster: &Cluster, globals: &GlobalOptions) -> anyhow::Result<Value> {
    let call = calls::check_keys();
    let mut checks = Vec::new();
    let mut problems = Vec::new();
    for (_, url) in cluster.named_nodes() {
        match cluster.client(&url, cluster.timeout()).send(&call).await {
            Ok(check) => checks.push(check),
            Err(error) => {
                problems.push(format!("{url} was not checked; it must be running: {error}"))
            }
        }
    }
    problems.extend(problems_of(&checks));
    let mut stores = Vec::new();
    for check in &checks {
        for store in &check.stores {
            stores.push(json!({
                "node": check.node,
                "region": check.region,
                "store": store_name(store.vault.as_deref()),
                "key": store.key,
                "data_keys": store.data_keys,
                "need_old_key": store.needed.iter().map(|it| it.data_keys).sum::<u64>(),
                "foreign": store.foreign.iter().map(|it| it.data_keys).sum::<u64>(),
            }));
        }
    }
    let result = json!({"stores": stores, "problems": problems});
    if !problems.is_empty() {
        output::print_result(globals.output, &result, crate::admin::show::text);
        bail!("keep the old keys: the check found {} problems", problems.len());
    }
    Ok(result)
}

fn store_name(vault: Option<&str>) -> String {
    vault.map_or("the archive".to_owned(), |name| format!("vault {name}"))
}

/// The reasons to keep the old keys. Nodes that share a store report the same ones.
fn problems_of(checks: &[KeyCheck]) -> BTreeSet<String> {
    let mut problems = BTreeSet::new();
    if checks.iter().all(|check| check.stores.is_empty()) {
        problems.insert("no node with an archive or a vault was checked".to_owned());
    }
    let members = checks.iter().flat_map(|check| &check.cluster_nodes);
    for node in members.filter(|node| checks.iter().all(|check| check.node != **node)) {
        problems.insert(format!(
            "node {node} was not checked, and may still write with an old key; it must be running, and the command \
             needs a --cluster FILE or an --endpoint for each node, without --in"
        ));
    }
    for check in checks {
        for store in &check.stores {
            problems.extend(differing_key_problem(checks, check, store));
            let name = store_name(store.vault.as_deref());
            for error in &store.errors {
                problems.insert(format!("node {} cannot check {name}: {error}", check.node));
            }
            let vault = store.vault.as_ref().map(|it| format!(" --vault {it}")).unwrap_or_default();
            for needed in &store.needed {
                problems.insert(format!(
                    "{} data keys in {name} need the key {}; once every node has the new key, run `meridian admin \
                     archive rewrap --from-cluster {} --from-region {}{vault} --in REGION`",
                    needed.data_keys, needed.key, needed.cluster, needed.region
                ));
            }
        }
    }
    problems
}

/// Names a node whose key for a store differs from that of the first node of its region.
fn differing_key_problem(
    checks: &[KeyCheck],
    check: &KeyCheck,
    store: &StoreKeys,
) -> Option<String> {
    let first = checks.iter().find(|it| it.region == check.region)?;
    let first_key = first.stores.iter().find(|it| it.vault == store.vault)?.key.as_ref()?;
    let key = store.key.as_ref().filter(|key| *key != first_key)?;
    Some(format!(
        "node {} writes to {} with the key {key}, but node {} with {first_key}; restart the one that lacks the new key",
        check.node,
        store_name(store.vault.as_deref()),
        first.node
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::KeysNeeded;

    /// The response of one of two nodes.
    fn check(node: u64, region: &str, store: StoreKeys) -> KeyCheck {
        KeyCheck { node, region: region.to_owned(), cluster_nodes: vec![1, 2], stores: vec![store] }
    }

    #[test]
    fn only_a_complete_check_without_old_keys_passes() {
        let empty = StoreKeys::default;
        let count = |store| problems_of(&[check(1, "a", store), check(2, "a", empty())]).len();
        let keys = || vec![KeysNeeded::default()];
        assert_eq!(count(StoreKeys { foreign: keys(), ..empty() }), 0);
        assert_eq!(count(StoreKeys { needed: keys(), ..empty() }), 1);
        assert_eq!(count(StoreKeys { errors: vec!["denied".to_owned()], ..empty() }), 1);
        assert_eq!(problems_of(&[]).len(), 1);
    }

    #[test]
    fn a_node_that_was_not_asked_is_named() {
        let problems = problems_of(&[check(1, "a", StoreKeys::default())]);
        assert_eq!(problems.len(), 1);
        assert!(problems.first().unwrap().starts_with("node 2 was not checked"));
    }

    #[test]
    fn the_nodes_of_one_region_must_write_with_the_same_key() {
        let with = |key: &str| StoreKeys { key: Some(key.to_owned()), ..StoreKeys::default() };
        let count = |region| {
            problems_of(&[check(1, "a", with("new")), check(2, region, with("old"))]).len()
        };
        assert_eq!(count("a"), 1);
        assert_eq!(count("b"), 0);
    }
}
