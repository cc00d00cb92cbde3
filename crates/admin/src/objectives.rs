//! The recovery objectives of a whole cluster. A node knows the tables of its own region only.
//!
//! Tested below.

use crate::calls;
use crate::client::CallError;
use crate::error::ErrorCode;
use crate::members::signed_client;
use crate::types::{Objectives, UnmatchedSelector};
use futures_util::future::{BoxFuture, join_all, select_ok};
use meridian_client::cluster_file::{Cluster, Node};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Merges the regions that respond, and fails if none does. Nodes before 0.5.0 have no objectives.
pub async fn of_cluster(cluster: &Cluster) -> anyhow::Result<Objectives> {
    let mut regions = Vec::new();
    for region in &cluster.regions {
        if !region.nodes.is_empty() {
            regions.push(of_region(cluster, &region.nodes));
        }
    }
    let (mut responses, mut failure) = (Vec::new(), None);
    for result in join_all(regions).await {
        match result {
            Ok(response) => responses.push(response),
            Err(error) => failure = Some(error),
        }
    }
    match failure {
        Some(error) if responses.is_empty() => {
            Err(anyhow::Error::new(error).context("cannot read the objectives of the cluster"))
        }
        _ => Ok(merged(responses)),
    }
}

/// The first response counts, so that a node that hangs delays nothing. `nodes` is not empty.
async fn of_region(cluster: &Cluster, nodes: &[Node]) -> Result<Objectives, CallError> {
    let mut asked: Vec<BoxFuture<'_, Result<Objectives, CallError>>> = Vec::new();
    for node in nodes {
        asked.push(Box::pin(of_node(cluster, node)));
    }
    let (response, _) = select_ok(asked).await?;
    Ok(response)
}

async fn of_node(cluster: &Cluster, node: &Node) -> Result<Objectives, CallError> {
    let (client, call) = (signed_client(cluster, &node.admin, TIMEOUT), calls::objectives());
    match client.send(&call).await {
        Err(CallError::Refused { code: ErrorCode::UnknownRoute, .. }) => Ok(Objectives::default()),
        result => result,
    }
}

/// Tables of the same name get the strictest limits. A region that has missed a change of the objectives is ignored.
pub fn merged(mut responses: Vec<Objectives>) -> Objectives {
    responses.sort_by_key(|response| response.revision);
    let mut whole = responses.pop().unwrap_or_default();
    for other in responses {
        if other.objectives != whole.objectives {
            continue;
        }
        whole.unmatched.retain(|selector| other.unmatched.contains(selector));
        for (table, limits) in other.tables {
            let known = whole.tables.entry(table).or_default();
            *known = known.strictest(limits);
        }
    }
    whole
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
    fn current_regions_are_merged_and_a_stale_one_is_ignored() {
        let whole = merged(vec![
            region(8, "gold", &[("both", 5), ("here", 7)], &["there", "typo"]),
            region(9, "gold", &[("both", 6), ("there", 8)], &["here", "typo"]),
            region(3, "removed", &[("both", 1), ("old", 1)], &[]),
        ]);
        assert_eq!(whole, region(9, "gold", &[("both", 5), ("here", 7), ("there", 8)], &["typo"]));
    }
}
