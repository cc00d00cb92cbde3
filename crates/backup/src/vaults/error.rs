//! Why a node cannot use a vault.

use crate::objects::ObjectError;
use meridian_replica::control::control_client::ProposalError;

#[derive(Debug, thiserror::Error)]
pub enum VaultError {
    #[error(
        "node {node} has no vault {vault}; add [vaults.{vault}] to the configuration of every node"
    )]
    Unconfigured { node: u64, vault: String },
    #[error(
        "node {node} has no key for vault {vault}, because its key_command has not succeeded yet; see the log of the node"
    )]
    NoKey { node: u64, vault: String },
    #[error("this node has no archive: its configuration sets neither archive_dir nor archive_url")]
    NoArchive,
    #[error(transparent)]
    Object(#[from] ObjectError),
    #[error(transparent)]
    Proposal(#[from] ProposalError),
}
