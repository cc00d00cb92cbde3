//! Why a table cannot be restored or compared.

use crate::objects::ObjectError;
use crate::store::{is_denied, is_in_cold_storage};
use crate::vaults::error::VaultError;
use meridian_admin::backend::AdminError;
use meridian_replica::control::control_client::ProposalError;

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Object(#[from] ObjectError),
    #[error(transparent)]
    Proposal(#[from] ProposalError),
    /// A group has no leader, or a resource is in use.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    SourceNotFound(String),
    #[error("there is no table {0}")]
    TableNotFound(String),
    #[error("{0}")]
    TimeNotArchived(String),
}

impl RestoreError {
    /// Whether the same step may succeed later.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            RestoreError::Object(
                ObjectError::Store(_) | ObjectError::Unresponsive | ObjectError::Spill(_)
            ) | RestoreError::Proposal(ProposalError::NotApplied | ProposalError::Unknown)
                | RestoreError::Unavailable(_)
        )
    }

    /// Whether an object store fails or does not respond, as opposed to refusing the request.
    pub(crate) fn is_store_outage(&self) -> bool {
        match self {
            RestoreError::Object(ObjectError::Store(error)) => {
                !is_denied(error) && !is_in_cold_storage(error)
            }
            error => matches!(error, RestoreError::Object(ObjectError::Unresponsive)),
        }
    }
}

pub fn unavailable_error(error: impl ToString) -> RestoreError {
    RestoreError::Unavailable(error.to_string())
}

impl From<VaultError> for RestoreError {
    fn from(error: VaultError) -> Self {
        match error {
            VaultError::Object(error) => RestoreError::Object(error),
            VaultError::Proposal(error) => RestoreError::Proposal(error),
            VaultError::NoKey { .. } => unavailable_error(error),
            VaultError::Unconfigured { .. } | VaultError::NoArchive => {
                RestoreError::Refused(error.to_string())
            }
        }
    }
}

impl From<VaultError> for AdminError {
    fn from(error: VaultError) -> Self {
        RestoreError::from(error).into()
    }
}

impl From<RestoreError> for AdminError {
    fn from(error: RestoreError) -> Self {
        match error {
            error if error.is_transient() => AdminError::Unavailable(error.to_string()),
            RestoreError::Invalid(text) => AdminError::Invalid(text),
            RestoreError::SourceNotFound(text) => AdminError::NotFound(text),
            RestoreError::TableNotFound(name) => AdminError::table_not_found(&name),
            RestoreError::TimeNotArchived(text) => AdminError::TimeNotArchived(text),
            error => AdminError::Refused(error.to_string()),
        }
    }
}
