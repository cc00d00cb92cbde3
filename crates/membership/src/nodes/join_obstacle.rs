//! The reasons why a process with `auto_join` has not joined its cluster yet.

use meridian_base::NodeId;
use meridian_replica::messages::control::ExpectingMember;
use meridian_transport::CallError;

/// What the process waits for. It retries after each of these, and reports the last in its readiness.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinObstacle {
    #[error(
        "its data directory holds a Raft log, but node.json names no cluster: restore node.json, or empty the directory"
    )]
    LogWithoutCluster,
    #[error(
        "node {node} is a member, and this data directory is empty: it rejoins once the previous process has been \
         silent for {silence_s} s"
    )]
    AwaitingSilence { node: NodeId, silence_s: u64 },
    #[error("its seeds belong to the clusters {}: correct `seeds`", .0.join(", "))]
    SeveralClusters(Vec<String>),
    #[error(
        "it is an initial member, and the bootstrap is not complete: if `meridian admin cluster init` was \
         interrupted, run it again"
    )]
    BootstrapIncomplete,
    #[error("{}", describe_no_member(*expected_by, failures))]
    NoMember { expected_by: Option<ExpectingMember>, failures: Vec<String> },
    /// A member's reason for its refusal.
    #[error("{0}")]
    Refused(String),
    #[error("{address}: an unexpected response")]
    UnexpectedResponse { address: String },
    #[error("{address}: {source}")]
    Call { address: String, source: CallError },
    #[error("{0}")]
    StoreIdentity(String),
}

fn describe_no_member(expected_by: Option<ExpectingMember>, failures: &[String]) -> String {
    let advice = match expected_by {
        Some(ExpectingMember { node, cluster }) => format!(
            "node {node} of cluster {cluster:016x} counts it as a member, but no seed belongs to that cluster: add a \
             running member to `seeds`"
        ),
        None => "no seed belongs to one. For a new cluster, run `meridian admin cluster init`"
            .to_owned(),
    };
    failures.iter().fold(advice, |text, failure| format!("{text}; {failure}"))
}
