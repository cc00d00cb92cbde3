//! The recovery objectives of a whole cluster. A node knows the tables of its own region only.
//!
//! Tested below.

use crate::calls;
use crate::client::CallError;
use crate::members::signed_client;
use crate::types::{Objectives, UnmatchedSelector};
use futures_util::future::{BoxFuture, join_all, select_ok};
use meridian_client::cluster_file::{Cluster, Node};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Merges the regions that respond, and fails if none does.
pub async fn of_cluster(cluster: &Cluster) -> anyhow::Result<Objectives> {
    refreshed(cluster, None).await
}

/// Like [`of_cluster`], but the tables of a region that does not respond keep their limits from `earlier`.
pub async fn refreshed(
    cluster: &Cluster,
    earlier: Option<Objectives>,
) -> anyhow::Result<Objectives> {
    let mut regions = Vec::new();
    for region in &cluster.regions {
        if !region.nodes.is_empty() {
            regions.push(query_region(cluster, &region.nodes));
        }
    }
    combine(join_all(regions).await, earlier)
}

fn combine(
    results: Vec<Result<Objectives, CallError>>,
    earlier: Option<Objectives>,
) -> anyhow::Result<Objectives> {
    let mut responses = Vec::new();
    let mut failure = None;
    for result in results {
        match result {
            Ok(response) => responses.push(response),
            Err(error) => failure = Some(error),
        }
    }
    match failure {
        Some(error) if responses.is_empty() => {
            Err(anyhow::Error::new(error).context("cannot read the objectives of the cluster"))
        }
        Some(_) => Ok(merged(earlier.into_iter().chain(responses).collect())),
        None => Ok(merged(responses)),
    }
}

/// Uses the first successful response, so that a hung node causes no delay. `nodes` must not be empty.
async fn query_region(cluster: &Cluster, nodes: &[Node]) -> Result<Objectives, CallError> {
    let mut queries: Vec<BoxFuture<'_, Result<Objectives, CallError>>> = Vec::new();
    for node in nodes {
        queries.push(Box::pin(query_node(cluster, node)));
    }
    let (response, _) = select_ok(queries).await?;
    Ok(response)
}

async fn query_node(cluster: &Cluster, node: &Node) -> Result<Objectives, CallError> {
    let client = signed_client(cluster, &node.admin, TIMEOUT);
    client.send(&calls::objectives()).await
}

/// Tables of the same name get the strictest limits. A region that has missed a change of the objectives is ignored.
pub fn merged(mut responses: Vec<Objectives>) -> Objectives {
    responses.sort_by_key(|response| response.revision);
    let mut combined = responses.pop().unwrap_or_default();
    for other in responses {
        if other.objectives != combined.objectives {
            continue;
        }
        combined.unmatched.retain(|selector| other.unmatched.contains(selector));
        for (table, limits) in other.tables {
            let known = combined.tables.entry(table).or_default();
            *known = known.strictest(limits);
        }
    }
    combined
}

impl UnmatchedSelector {
    pub fn warning(&self) -> String {
        format!("`{}` in objective {} selects no table", self.selector, self.objective)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Objective, TableObjective};

    fn region(revision: u64, name: &str, tables: &[(&str, u64)], unmatched: &[&str]) -> Objectives {
        let limits = |ms: u64| TableObjective { rto_ms_max: Some(ms), rpo_ms_max: None };
        let selector = |it: &&str| UnmatchedSelector {
            objective: name.to_owned(),
            selector: (*it).to_owned(),
        };
        Objectives {
            objectives: vec![Objective { name: name.to_owned(), ..Objective::default() }],
            tables: tables.iter().map(|(table, ms)| ((*table).to_owned(), limits(*ms))).collect(),
            unmatched: unmatched.iter().map(selector).collect(),
            revision,
        }
    }

    #[test]
    fn the_tables_of_a_silent_region_keep_their_limits() {
        let earlier = region(8, "gold", &[("both", 5), ("there", 7)], &[]);
        let here = region(9, "gold", &[("both", 5)], &[]);
        let silent = Err(CallError::Broken { address: "there".to_owned() });
        let partial = combine(vec![Ok(here.clone()), silent], Some(earlier.clone())).unwrap();
        assert_eq!(partial.tables, earlier.tables);
        assert_eq!(combine(vec![Ok(here.clone())], Some(earlier)).unwrap(), here);
    }

    #[test]
    fn current_regions_are_merged_and_a_stale_one_is_ignored() {
        let combined = merged(vec![
            region(8, "gold", &[("both", 5), ("here", 7)], &["there", "typo"]),
            region(9, "gold", &[("both", 6), ("there", 8)], &["here", "typo"]),
            region(3, "removed", &[("both", 1), ("old", 1)], &[]),
        ]);
        assert_eq!(
            combined,
            region(9, "gold", &[("both", 5), ("here", 7), ("there", 8)], &["typo"])
        );
    }
}
