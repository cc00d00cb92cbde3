//! Compares the state hashes of a partition's voters at one log index, in all regions if the table is strong.

use super::serve::{UNEXPECTED, call, call_any};
use crate::state::Comparator;
use futures_util::future::{join_all, try_join_all};
use meridian_base::{GroupId, NodeId, PartitionId};
use meridian_replica::messages::comparison::{
    ComparisonRequest as Request, ComparisonResponse as Response, Difference,
};
use meridian_runtime as rt;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Reports a mismatch only if a second comparison has one too.
pub async fn compare(
    comparator: &Arc<Comparator>,
    partition: PartitionId,
) -> Result<Option<Difference>, String> {
    if group_by_hash(comparator, partition).await?.len() == 1 {
        return Ok(None);
    }
    let groups = group_by_hash(comparator, partition).await?;
    Ok((groups.len() > 1).then_some(Difference::Replicas(groups)))
}

async fn group_by_hash(
    comparator: &Arc<Comparator>,
    partition: PartitionId,
) -> Result<Vec<Vec<u64>>, String> {
    let status = comparator.node.hosting.status(GroupId::Partition(partition));
    let voters = status.map(|status| status.voters).unwrap_or_default();
    match voters[..] {
        [] => return Err(format!("the replica on node {} is not open", comparator.node.id())),
        [only] => return Ok(vec![vec![only.0]]),
        _ => {}
    }
    let session = open_views(comparator, partition.0, &voters).await?;
    let hashes = try_join_all(voters.iter().map(|voter| hash(comparator, *voter, session))).await?;
    if hashes.windows(2).any(|pair| pair[0].0 != pair[1].0) {
        return Err("the replicas were at different log indexes".to_owned());
    }
    let mut groups: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for (voter, (_, hash)) in voters.iter().zip(hashes) {
        groups.entry(hash).or_default().push(voter.0);
    }
    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_by_key(|group| (Reverse(group.len()), group.first().copied()));
    Ok(groups)
}

/// Opens a view on every voter at the same log index, and returns the session. Idle and sleeping replicas already share
/// a log index. Other replicas open the view when they apply a marker entry.
async fn open_views(
    comparator: &Arc<Comparator>,
    partition: u64,
    voters: &[NodeId],
) -> Result<u64, String> {
    let session = rt::random();
    let open = |awaits_marker| {
        let request = Request::Open { partition, session, awaits_marker };
        join_all(voters.iter().map(move |voter| call(comparator, *voter, request.clone())))
    };
    let opened = open(false).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    if !opened
        .windows(2)
        .all(|pair| matches!(pair, [Response::Opened(a), Response::Opened(b)] if a == b))
    {
        open(true).await.into_iter().try_for_each(|opened| opened.map(drop))?;
        call_any(comparator, &mut voters.to_vec(), Request::Mark { partition, session }).await?;
    }
    Ok(session)
}

/// Returns the log index and the hash.
async fn hash(
    comparator: &Arc<Comparator>,
    voter: NodeId,
    session: u64,
) -> Result<(u64, u64), String> {
    loop {
        match call(comparator, voter, Request::Hash { session }).await? {
            Response::Hashed { index, hash: Some(hash) } => return Ok((index, hash)),
            Response::Hashed { hash: None, .. } => {}
            _ => return Err(UNEXPECTED.to_owned()),
        }
    }
}
