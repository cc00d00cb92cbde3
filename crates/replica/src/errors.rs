//! Converts failed requests and proposals to errors for clients and operators.

use crate::control::control_client::ControlError;
use crate::refused::ItemError;
use meridian_admin::backend::AdminError;
use meridian_api::backend::{BackendError, ChangeError};

/// Converts the error of an item request for the API.
pub fn item_error(error: ItemError) -> BackendError {
    match error {
        ItemError::Unavailable | ItemError::Moved | ItemError::WriteRegion => {
            BackendError::Unavailable { maybe_applied: false }
        }
        ItemError::Unknown => BackendError::Timeout,
        ItemError::NoTable => BackendError::ResourceNotFound,
        ItemError::ShortOfDisk => BackendError::ShortOfDisk,
        ItemError::Overloaded => BackendError::Overloaded,
        ItemError::RpoLimit => BackendError::RpoLimit,
        ItemError::NoQuorum => BackendError::NoQuorum,
        ItemError::Incomplete => BackendError::Incomplete,
        ItemError::Hold(hold) => BackendError::Hold(hold),
        ItemError::Broken(_) => BackendError::Internal,
    }
}

pub fn control_error(error: ControlError) -> ChangeError {
    ChangeError::Backend(match error {
        ControlError::NoLeader(_) => BackendError::Unavailable { maybe_applied: false },
        ControlError::Unknown => BackendError::Unavailable { maybe_applied: true },
    })
}

pub fn unavailable_error(error: impl ToString) -> AdminError {
    AdminError::Unavailable(error.to_string())
}

/// Converts a refused or failed proposal to an error of the admin API.
pub fn admin_result<T, R: ToString>(
    done: Result<Result<T, R>, ControlError>,
) -> Result<T, AdminError> {
    match done {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(refusal)) => Err(AdminError::Refused(refusal.to_string())),
        Err(error) => Err(unavailable_error(error)),
    }
}
